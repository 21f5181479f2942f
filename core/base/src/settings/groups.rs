//! Groups of settings that few users change.

use super::TIMEOUT_MS_MAX;
use super::table::define_settings;

define_settings! {
    /// The port for Redis clients. In Rust, open the node with `ringkeep_gateway::open`.
    pub struct RedisSettings {
        /// Listen address for Redis clients, such as `127.0.0.1:6379`.
        listen: Option<String> = None;
        /// The only, strong bucket that they use. Without it, their databases are the colocated buckets `redis0` to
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
        /// tries the next owner sooner. Connecting may take half as long, but at least a second.
        peer_ms: u64 = 2_000, 1..=TIMEOUT_MS_MAX;
        /// How long `close` waits for running operations. Longer ones fail. The default is 25 s with an archive, with
        /// `RINGKEEP_EPHEMERAL`, and while a worker runs.
        close_ms: u64 = 5_000, 0..=TIMEOUT_MS_MAX;
    }
}

define_settings! {
    /// Limits of data and connections. A node refuses requests that exceed them.
    pub struct LimitSettings {
        /// Maximum size of a value. Large values delay other requests on the same connection.
        value_bytes: u32 = 8 << 20, 1..=8 << 20;
        /// Maximum age of a record that another node sends, by the clock of the receiver. Older ones are
        /// rejected and read again, so tombstones can be removed after this time. Must exceed all time limits
        /// between nodes plus the usual clock error.
        record_age_ms: u64 = 30_000, 1_000..=TIMEOUT_MS_MAX;
        /// Maximum number of connections that a node accepts. Each needs a file descriptor and some memory.
        /// One address gets half of them, at least 2,048.
        connections: u32 = 4_096, 1..=1 << 20;
    }
}

define_settings! {
    /// How a node stores data on disk.
    pub struct StorageSettings {
        /// Size at which the memtable, and the log behind it, are flushed to disk; at least 64 KiB are used. 0
        /// means a sixteenth of `memory_bytes`. Other shares do not shrink for a larger one.
        memtable_bytes: u64 = 0, 0..=4 << 30;
    }
}
