//! The topology, as it is agreed on, stored and sent.

use bytes::Bytes;

use super::Bucket;

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct Epoch {
    #[prost(uint32, tag = "1")]
    pub era: u32,
    #[prost(uint64, tag = "2")]
    pub number: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Topology {
    /// 16 bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub cluster: Bytes,
    /// 16 bytes.
    #[prost(bytes = "bytes", tag = "2")]
    pub context_key: Bytes,
    #[prost(message, optional, tag = "3")]
    pub epoch: Option<Epoch>,
    #[prost(uint32, tag = "4")]
    pub partitions: u32,
    /// Ordered by number.
    #[prost(message, repeated, tag = "5")]
    pub members: Vec<Member>,
    /// Ordered by name.
    #[prost(message, repeated, tag = "6")]
    pub data_centres: Vec<DataCentre>,
    /// For each partition, indexes into `data_centres` in order of preference, padded with 65535. Empty if
    /// there is only one data centre.
    #[prost(uint32, repeated, tag = "7")]
    pub order: Vec<u32>,
    /// One era per partition. Empty if all are 0.
    #[prost(uint32, repeated, tag = "8")]
    pub changed_eras: Vec<u32>,
    /// One epoch number per partition.
    #[prost(uint64, repeated, tag = "9")]
    pub changed_numbers: Vec<u64>,
    /// Ordered by number.
    #[prost(message, repeated, tag = "10")]
    pub buckets: Vec<Bucket>,
    #[prost(uint32, repeated, tag = "11")]
    pub voters: Vec<u32>,
    #[prost(uint32, tag = "12")]
    pub next_node: u32,
    #[prost(uint32, tag = "13")]
    pub next_bucket: u32,
    #[prost(bool, tag = "14")]
    pub sealed: bool,
    /// The placement that the current moves lead to. Empty if nothing moves.
    #[prost(message, repeated, tag = "15")]
    pub target_centres: Vec<DataCentre>,
    #[prost(uint32, repeated, tag = "16")]
    pub target_order: Vec<u32>,
    /// Ordered by partition.
    #[prost(message, repeated, tag = "17")]
    pub moves: Vec<Move>,
    /// Ordered by number.
    #[prost(message, repeated, tag = "18")]
    pub departing: Vec<Departing>,
    /// Ordered by number.
    #[prost(message, repeated, tag = "22")]
    pub relocating: Vec<Relocating>,
    /// XXH3-64 hashes of the ids of former members, in order.
    #[prost(fixed64, repeated, tag = "19")]
    pub departed: Vec<u64>,
    /// Whether the preference lists have changed since the cluster was sealed.
    #[prost(bool, tag = "20")]
    pub moved: bool,
    /// Partitions that lost all owners, and with them their data.
    #[prost(uint32, repeated, tag = "31")]
    pub lost: Vec<u32>,
    /// Identifies the backups of a restore that has begun but not ended.
    #[prost(fixed64, optional, tag = "32")]
    pub restoring: Option<u64>,
    /// Members issue versions above this one.
    #[prost(uint64, tag = "33")]
    pub version_floor: u64,
    /// Whether a member has ever opened a Redis port.
    #[prost(bool, tag = "34")]
    pub uses_redis: bool,
    /// The version in use, which every member supports.
    #[prost(uint32, tag = "30")]
    pub version: u32,
    /// The epoch from which `ringkeep recover` started the current era. `None` in the first era.
    #[prost(message, optional, tag = "21")]
    pub rebuilt_from: Option<Epoch>,
}

/// A partition whose owners are changing.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Move {
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    /// Former owners that still have a copy. Empty in the joint stage.
    #[prost(uint32, repeated, tag = "2")]
    pub leavers: Vec<u32>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct Departing {
    #[prost(uint32, tag = "1")]
    pub number: u32,
    /// Whether the member was declared dead. Otherwise it hands over its data.
    #[prost(bool, tag = "2")]
    pub removed: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Relocating {
    #[prost(uint32, tag = "1")]
    pub number: u32,
    /// The new location in another data centre. It takes effect once the member holds no data.
    #[prost(string, tag = "2")]
    pub location: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Member {
    #[prost(uint32, tag = "1")]
    pub number: u32,
    #[prost(string, tag = "2")]
    pub id: String,
    #[prost(string, tag = "3")]
    pub location: String,
    #[prost(double, tag = "4")]
    pub capacity: f64,
    #[prost(bool, tag = "5")]
    pub durable: bool,
    /// The oldest supported version.
    #[prost(uint32, tag = "6")]
    pub version_least: u32,
    #[prost(uint32, tag = "7")]
    pub version_most: u32,
    #[prost(bool, tag = "8")]
    pub ephemeral: bool,
    /// The last epoch in which it became an owner without copying.
    #[prost(message, optional, tag = "9")]
    pub skipped: Option<Epoch>,
    /// Whether it was built without the commands of Redis.
    #[prost(bool, tag = "10")]
    pub lacks_redis: bool,
    #[prost(bool, tag = "11")]
    pub on_probation: bool,
    /// The hash of its boot id, or 0.
    #[prost(fixed64, tag = "12")]
    pub machine: u64,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct DataCentre {
    #[prost(string, tag = "1")]
    pub name: String,
    /// Number of nodes per partition.
    #[prost(uint32, tag = "2")]
    pub positions: u32,
    /// For each partition, the nodes in order of preference, padded with 0.
    #[prost(uint32, repeated, tag = "3")]
    pub nodes: Vec<u32>,
}
