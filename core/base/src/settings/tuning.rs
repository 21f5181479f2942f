//! The constants of a node. No file, variable or option sets them.

/// Constants that tests in Rust change, to reach a limit or a time sooner. Applications leave them alone: nothing checks
/// their values, and any release may change them.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize)]
pub struct Tuning {
    /// Time between two rounds of gossip. A shorter time detects failed nodes sooner, and costs messages.
    pub gossip_interval_ms: u64,
    /// Maximum size of a key. Nodes keep keys with pending hints in memory, so long keys cost more than
    /// long values.
    pub key_bytes: u32,
    /// Maximum size of a key's record with all siblings. Larger writes fail until the siblings are
    /// merged.
    pub record_bytes: u32,
    /// Maximum number of live siblings of a key. Further writes fail until they are merged, because each
    /// read returns all of them.
    pub siblings: u32,
    /// Maximum number of entries in a version vector. A write that exceeds it removes the oldest ones,
    /// which saves space but can bring a replaced value back as a sibling.
    pub version_vector_entries: u32,
    /// How far a member's clock may be from the others' before it counts as wrong. A lower limit finds
    /// wrong clocks sooner, but needs clocks that are well synchronised.
    pub clock_skew_ms: u64,
    /// Maximum number of requests of one connection that a node handles at once.
    /// Further requests fail as `Overloaded`, and clients retry them. The
    /// default keeps every core busy. A higher limit costs memory, but does not increase throughput.
    pub client_requests: u32,
    /// Maximum number of requests in flight on one connection. Further ones fail as `Overloaded`.
    pub requests_in_flight: u32,
    /// Maximum size of a message between nodes. Checked before memory is allocated for it.
    pub frame_bytes: u32,
    /// Maximum number of shards on each node. A strong bucket has one for each partition, or one in all if it is
    /// colocated. Each takes about 3 kB once it is used, so this node creates no bucket beyond the limit. 0 means
    /// as many as fit into an eighth of `memory_bytes`, and no limit if that is 0, too.
    pub shards: u32,
    /// Maximum size of the data that this node stores for unavailable owners. Beyond it, the node rejects
    /// new sloppy writes. Enough for hours of writes to a node that is down.
    pub fallback_bytes: u64,
    /// Maximum number of hinted records in flight to one owner. Records of one partition travel in
    /// batches of up to 128, and a batch above this limit travels alone.
    pub handoff_in_flight_max: u32,
    /// Interval in which each replica is compared with every other owner's, in the background. It limits
    /// how long a replica can lack a write unnoticed. Equal replicas cost 20 bytes. 0 turns this off.
    pub anti_entropy_interval_ms: u64,
    /// Maximum rate of hinted handoff to each other data centre, after compression. Comparing replicas
    /// there may use the same again. The default leaves room for other traffic on a gigabit link.
    pub cross_dc_bytes_per_second_max: u64,
    /// Time between two calls of fdatasync with `durability = "interval"`. A longer time means fewer disk
    /// writes, and more that a power failure can lose.
    pub sync_interval_ms: u64,
    /// Size of the block cache, which all tables share. 0 means an eighth of `memory_bytes`. Other shares do
    /// not shrink for a larger one.
    pub block_cache_bytes: u64,
    /// How far ahead clock times are reserved on disk, so that a restart never uses one twice. A longer
    /// time means fewer disk writes, and a clock that is further ahead after a crash.
    pub clock_lease_ms: u64,
    /// The cluster reads all segments of its archive once within this time, and uploads damaged ones again.
    pub archive_scrub_ms: u64,
    /// Operations that take at least this long are logged. 0 turns this off.
    pub slow_log_ms: u64,
    /// Time limit for connecting, in place of half of `timeouts.peer_ms`.
    pub connect_ms: Option<u64>,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            gossip_interval_ms: 500,
            key_bytes: 4_096,
            record_bytes: (16 << 20) - (64 << 10),
            siblings: 100,
            version_vector_entries: 128,
            clock_skew_ms: 60_000,
            client_requests: 1_024,
            requests_in_flight: 65_536,
            frame_bytes: 16 << 20,
            shards: 0,
            fallback_bytes: 1 << 30,
            handoff_in_flight_max: 16,
            anti_entropy_interval_ms: 60_000,
            cross_dc_bytes_per_second_max: 64 << 20,
            sync_interval_ms: 1_000,
            block_cache_bytes: 0,
            clock_lease_ms: 10_000,
            archive_scrub_ms: 86_400_000,
            slow_log_ms: 1_000,
            connect_ms: None,
        }
    }
}
