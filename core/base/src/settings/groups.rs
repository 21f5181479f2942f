//! Groups of settings that few users change.

use super::TIMEOUT_MS_MAX;
use super::table::define_settings;

define_settings! {
    /// The port for Redis clients. In Rust, open the node with `ringkeep_gateway::open`.
    pub struct RedisSettings {
        /// Listen address for Redis clients, such as `127.0.0.1:6379`.
        listen: Option<String> = None;
        /// The only bucket that they use. Without it, their databases are the colocated buckets `redis0` to
        /// `redis15`, which are created on first use.
        bucket: Option<String> = None;
        /// Encrypts their connections with the certificates in `tls`.
        tls: bool = false;
    }
}

define_settings! {
    /// How long a node waits for others, and how often it contacts them.
    pub struct TimeoutSettings {
        /// Time limit for the answer of another node. Long enough for a few slow disk reads. A shorter limit
        /// tries the next owner sooner.
        peer_ms: u64 = 2_000, 1..=TIMEOUT_MS_MAX;
        /// Time limit for connecting to another node. Links within a data centre need far less.
        connect_ms: u64 = 1_000, 1..=TIMEOUT_MS_MAX;
        /// How long `close` waits for running operations. Longer ones fail. With an archive, the default is 25 s.
        close_ms: u64 = 5_000, 0..=TIMEOUT_MS_MAX;
        /// Time between two rounds of gossip. A shorter time detects failed nodes sooner, and costs messages.
        gossip_interval_ms: u64 = 500, 10..=60_000;
    }
}

define_settings! {
    /// Limits of data, requests and clocks. A node refuses requests that exceed them.
    pub struct LimitSettings {
        /// Maximum size of a key. Nodes keep keys with pending hints in memory, so long keys cost more than
        /// long values.
        key_bytes: u32 = 4_096, 1..=4_096;
        /// Maximum size of a value. Large values delay other requests on the same connection.
        value_bytes: u32 = 8 << 20, 1..=8 << 20;
        /// Maximum size of a key's record with all siblings. Larger writes fail until the siblings are
        /// merged.
        record_bytes: u32 = (16 << 20) - (64 << 10), 1_024..=(16 << 20) - (64 << 10);
        /// Maximum number of live siblings of a key. Further writes fail until they are merged, because each
        /// read returns all of them.
        siblings: u32 = 100, 1..=10_000;
        /// Maximum number of entries in a version vector. A write that exceeds it removes the oldest ones,
        /// which saves space but can bring a replaced value back as a sibling.
        version_vector_entries: u32 = 128, 16..=4_096;
        /// How far a member's clock may be from the others' before it counts as wrong. A lower limit finds
        /// wrong clocks sooner, but needs clocks that are well synchronised.
        clock_skew_ms: u64 = 60_000, 1..=TIMEOUT_MS_MAX;
        /// Maximum age of a record that another node sends, by the clock of the receiver. Older ones are
        /// rejected and read again, so tombstones can be removed after this time. Must exceed all time limits
        /// between nodes plus the usual clock error.
        record_age_ms: u64 = 30_000, 1_000..=TIMEOUT_MS_MAX;
        /// Maximum number of requests of one connection that a node handles at once.
        /// Further requests fail as `Overloaded`, and clients retry them. The
        /// default keeps every core busy. A higher limit costs memory, but does not increase throughput.
        client_requests: u32 = 1_024, 1..=1 << 20;
        /// Maximum number of requests in flight on one connection. Further ones fail as `Overloaded`.
        requests_in_flight: u32 = 65_536, 1..=1 << 20;
        /// Maximum size of a message between nodes. Checked before memory is allocated for it.
        frame_bytes: u32 = 16 << 20, 1 << 20..=16 << 20;
        /// Maximum number of connections that a node accepts. Each needs a file descriptor and some memory.
        connections: u32 = 4_096, 1..=1 << 20;
        /// Maximum number of connections from one address, so that one client cannot
        /// use up all of them.
        connections_per_address: u32 = 2_048, 1..=1 << 20;
        /// Maximum number of shards on each node. A strong bucket has one for each partition, or one in all if it is
        /// colocated. Each takes about 3 kB once it is used, so this node creates no bucket beyond the limit. 0 means
        /// as many as fit into an eighth of `memory_bytes`, and no limit if that is 0, too.
        shards: u32 = 0, 0..=1 << 30;
        /// Maximum size of the data that this node stores for unavailable owners. Beyond it, the node rejects
        /// new sloppy writes. Enough for hours of writes to a node that is down.
        fallback_bytes: u64 = 1 << 30, 0..=1 << 50;
    }
}

define_settings! {
    /// How nodes repair replicas that lack writes. Within a data centre, repair needs no rate limit:
    /// it slows down by itself while a node has requests.
    pub struct RepairSettings {
        /// Maximum number of hinted records in flight to one owner. Records of one partition travel in
        /// batches of up to 128, and a batch above this limit travels alone.
        handoff_in_flight_max: u32 = 16, 1..=4_096;
        /// Interval in which each replica is compared with every other owner's, in the background. It limits
        /// how long a replica can lack a write unnoticed. Equal replicas cost 20 bytes. 0 turns this off.
        anti_entropy_interval_ms: u64 = 60_000, 0..=30 * TIMEOUT_MS_MAX;
        /// Maximum rate of hinted handoff to each other data centre, after compression. Comparing replicas
        /// there may use the same again. The default leaves room for other traffic on a gigabit link.
        cross_dc_bytes_per_second_max: u64 = 64 << 20, 1 << 10..=1 << 40;
    }
}

define_settings! {
    /// How a node stores data on disk.
    pub struct StorageSettings {
        /// Time between two calls of fdatasync with `durability = "interval"`. A longer time means fewer disk
        /// writes, and more that a power failure can lose.
        sync_interval_ms: u64 = 1_000, 1..=3_600_000;
        /// Size at which the memtable, and the log behind it, are flushed to disk; at least 64 KiB are used. 0
        /// means a sixteenth of `memory_bytes`. Other shares do not shrink for a larger one.
        memtable_bytes: u64 = 0, 0..=4 << 30;
        /// Size of the block cache, which all tables share. 0 means an eighth of `memory_bytes`. Other shares do
        /// not shrink for a larger one.
        block_cache_bytes: u64 = 0, 0..=1 << 40;
        /// How far ahead clock times are reserved on disk, so that a restart never uses one twice. A longer
        /// time means fewer disk writes, and a clock that is further ahead after a crash.
        clock_lease_ms: u64 = 10_000, 1_000..=TIMEOUT_MS_MAX;
    }
}
