//! The settings of a node, with the trade-off of each. They are read from `key=value` pairs, TOML or
//! JSON, and validated once at the start. All errors are reported together.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::error::{Error, Result};
use super::secrets::check_public;
use super::settings_builder::SettingsBuilder;
pub use address::{check_bound, is_loopback, parse_address};
pub use archive::check_archive_url;
pub use groups::{LimitSettings, RedisSettings, StorageSettings, TimeoutSettings};
pub use memory::MemoryShares;
pub use path::{absolute_path, check_path};
pub use secret::Secret;
use table::define_settings;
pub use table::{Group, Setting};
pub use tls::{TlsSettings, pem_text};
pub use tuning::Tuning;

mod address;
mod archive;
#[cfg(test)]
mod fuzz;
mod groups;
mod memory;
mod path;
mod secret;
mod table;
mod tls;
mod tuning;

/// When a write is acknowledged. The operating system always has it by then.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// After fdatasync, which concurrent writers share (group commit).
    Sync,
    /// At once. An fdatasync follows every `tuning.sync_interval_ms`.
    #[default]
    Interval,
}

/// The consistency of a bucket. It cannot change later.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// Linearizable: each operation takes effect at one moment. It fails if no majority of the key's owners
    /// answers.
    #[default]
    Strong,
    /// Keeps concurrent writes, and resolves them with the bucket's resolver. With low consistency levels or
    /// `sloppy`, it accepts writes while most replicas are unreachable.
    Eventual,
}

impl Kind {
    /// The name, which is the same in every language.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Strong => "strong",
            Self::Eventual => "eventual",
        }
    }
}

impl std::str::FromStr for Kind {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self> {
        match name {
            "strong" => Ok(Self::Strong),
            "eventual" => Ok(Self::Eventual),
            _ => Err(Error::invalid(format!(
                "kind {name:?} is neither strong nor eventual: set kind=strong or kind=eventual"
            ))),
        }
    }
}

define_settings! {
    /// The settings of a node. Most applications need only the first eight.
    /// Sizes are in bytes, and times in milliseconds.
    pub struct Settings {
        /// Data directory. Without it, all data is kept in memory.
        path: Option<PathBuf> = None;
        /// Addresses of members. Give all nodes the same list, including their own address, or one name for
        /// all of them: the first nodes create the cluster, and later ones join it.
        seeds: Vec<String> = Vec::new();
        /// Encrypts and authenticates all connections, in place of the certificates in `tls`. `ringkeep secret`
        /// prints a new one. Everyone who has it has all rights. For a rotation, separate several by commas: the
        /// first is used, and all are accepted.
        secret: Option<Secret> = None;
        /// This node may be replaced at any time by one with another address and an empty disk. It hands over
        /// its data when it closes, is removed when it stays away, and joins again by itself.
        ephemeral: bool = false;
        /// Keeps all data in object storage, so that it outlives all replicas: `s3://bucket/prefix`, `gs://`, `az://`
        /// or `file:///directory`. A new cluster loads it before it is ready. Each cluster needs its own prefix.
        archive: Option<String> = None;
        /// Listen address, `host:port`. Port 0 selects a free port. Without it, `open` makes a cluster of one.
        listen: Option<String> = None;
        /// Memory of the node, for its cache, write buffers and requests. A node without a `path` also keeps its
        /// data in it, and refuses writes when it is full. 0 means a quarter of the memory of the machine or
        /// container, and with a `path` at most 512 MiB. Give it at least 64 MiB, and 16 times the largest value.
        memory_bytes: u64 = 0, 0..=1 << 50;
        /// Address of the web page, metrics and JSON API, as `host:port`. In Rust, open the node with
        /// `ringkeep_admin::open`.
        admin: Option<String> = None;
        /// Address that other nodes use to reach this one, if it differs from `listen`. A node that listens on
        /// all addresses takes the one from which it reaches its seeds.
        advertise: Option<String> = None;
        /// How many nodes create a cluster together, if one name in `seeds` stands for all of them. Nodes that
        /// find a cluster join it without waiting for others. Failures never shrink a cluster of ephemeral members
        /// below this number or three, whichever is smaller.
        expect: u32 = 3, 1..=1_000;
        /// How long a majority of the voters must miss an ephemeral member before it is removed. A shorter time
        /// restores the replicas sooner, but copies data after each long pause.
        remove_after_ms: u64 = 30_000, 1_000..=TIMEOUT_MS_MAX;
        /// How long a new ephemeral member runs before it owns data and votes. A release that crashes within this
        /// time does no harm. A longer time also delays the replacement of a dead member.
        probation_ms: u64 = 10_000, 0..=TIMEOUT_MS_MAX;
        /// Lets `from_env` wait until an ephemeral member is ready, which holds a deployment back until an old
        /// replica may stop. Without it, a probe must wait for `ready`.
        wait_for_ready: bool = true;
        /// Name of the cluster. Nodes and clients with another name are rejected, so that a wrong address
        /// does not mix two clusters. Without it, none are.
        cluster_name: Option<String> = None;
        /// Creates a new cluster in an empty directory.
        create: bool = false;
        /// Shares the node of this directory with other processes. The first process
        /// runs the node, and the others are its clients. If it ends, another one takes over.
        attach: bool = false;
        /// Id of a dead member. When this node joins, it takes over that member's partitions. Ignored once it
        /// is a member.
        replace: Option<String> = None;
        /// `cloud/region/zone`. The next-to-last part is the data centre, the whole path is the zone. The
        /// replicas of a key are spread over data centres and zones.
        location: String = String::new();
        /// Share of partitions relative to other members: a node with 2 stores twice as much as one with 1.
        /// Above 0, at most 1,000.
        capacity: f64 = 1.0;
        /// When a write is acknowledged. `sync`: once it is on disk, so it survives a power failure.
        /// `interval`: at once, which is faster. A power failure of all owners can then lose the last second
        /// of writes.
        durability: Durability = Durability::default();
        /// Number of partitions, a power of two. Fixed when the cluster is created. Plan 16 to 64 for each
        /// node: more of them balance the data better, and cost memory and messages.
        partitions: u32 = 256, 1..=16_384;
        /// Replicas of the default bucket. With three, a majority survives the loss of one. More replicas
        /// survive more failures, and need more disk space and traffic.
        n: u32 = 3, 1..=7;
        /// Kind of the default bucket: `strong` or `eventual`. Only used when the cluster is created. Strong
        /// buckets never return old values; eventual ones can accept writes without a majority of the owners.
        kind: Kind = Kind::default();
        /// Encrypts the archive, in place of `secret`. Without the secret, nobody can read the archive.
        archive_secret: Option<Secret> = None;
        /// How often the changes of strong buckets are archived. Eventual buckets follow every sixth time. A shorter
        /// time loses less if all replicas are killed, and costs more requests.
        archive_interval_ms: u64 = 5_000, 20..=TIMEOUT_MS_MAX;
        /// How far back in time the archive reaches. It stores all changes of this time, about three times.
        archive_keep_ms: u64 = 604_800_000, 0..=3_650 * TIMEOUT_MS_MAX;
        /// Scales the waits before missing members are declared dead: 4/9 of it with evidence that their processes are
        /// gone, and 40/3 of it without. A shorter time recovers sooner, but may replace members that only pause.
        archive_silence_ms: u64 = 45_000, 300..=TIMEOUT_MS_MAX;
        /// Archives the values of buckets that evict, too. Otherwise they come back empty.
        archive_caches: bool = false;
        /// How long all members must run a new release before the cluster uses its formats. Until then, the release
        /// can be rolled back. 0 waits for `ringkeep cluster finish-upgrade`. Give all members the same value.
        finish_upgrade_after_ms: u64 = 604_800_000, 0..=3_650 * TIMEOUT_MS_MAX;
        /// Allows unencrypted connections from other machines. Everyone on the network can then read and
        /// change the data.
        insecure: bool = false;
        /// Default time limit of an operation. Long enough for a failover, but still bearable for a person.
        timeout_ms: u64 = 5_000, 1..=TIMEOUT_MS_MAX;
        /// Number of threads that serve requests. 0 means one per core; nodes in applications use at most
        /// four.
        threads: u32 = 0, 0..=1_024;
        /// TLS certificates.
        tls: TlsSettings = TlsSettings::default();
        /// Time limits between nodes.
        timeouts: TimeoutSettings = TimeoutSettings::default();
        /// Limits of data and connections.
        limits: LimitSettings = LimitSettings::default();
        /// Data on disk.
        storage: StorageSettings = StorageSettings::default();
        /// The port for Redis clients.
        redis: RedisSettings = RedisSettings::default();
        /// Constants that tests in Rust change.
        #[serde(skip)]
        tuning: Tuning = Tuning::default();
    }
}

/// Maximum length of a cluster name in bytes.
pub const CLUSTER_NAME_BYTES_MAX: usize = 64;
/// The longest accepted timeout: one day. A longer one is probably a mistake in the unit.
pub const TIMEOUT_MS_MAX: u64 = 86_400_000;

impl Settings {
    /// Whether `close` brings data to safety: by a handover, or into the archive.
    #[must_use]
    pub fn saves_at_close(&self) -> bool {
        self.ephemeral || self.archive.is_some()
    }

    /// The default of `listen` for `from_env` and the program, if there are seeds.
    pub const LISTEN_WITH_SEEDS: &str = "0.0.0.0:7400";

    /// Describes all settings with their values. The first group has no name.
    #[must_use]
    pub fn groups(&self) -> Vec<Group> {
        let mut general = self.describe("");
        // The groups describe themselves.
        general
            .settings
            .retain(|setting| !setting.value.is_object());
        vec![
            general,
            self.tls.describe("tls"),
            self.timeouts.describe("timeouts"),
            self.limits.describe("limits"),
            self.storage.describe("storage"),
            self.redis.describe("redis"),
        ]
    }

    /// Parses percent-encoded `key=value` pairs joined by `&`, as in the options of the C API.
    ///
    /// # Errors
    /// The same as for [`Settings::from_json`].
    pub fn from_pairs(text: &str) -> Result<Self> {
        let mut builder = SettingsBuilder::default();
        for (name, text) in parse_pairs(text)? {
            builder.set_text("", &name, &text);
        }
        builder.settings()
    }

    /// Parses the text of a TOML file.
    ///
    /// # Errors
    /// As [`Settings::from_json`]. For a syntax error, it contains the line.
    pub fn from_toml(text: &str) -> Result<Self> {
        let mut builder = SettingsBuilder::default();
        builder.set_toml("settings", text);
        builder.settings()
    }

    /// Parses a JSON object, as passed by the bindings.
    ///
    /// # Errors
    /// `InvalidArgument` with all unknown names, all values of the wrong type, and the errors that
    /// [`Settings::validate`] finds in the rest. Without unknown names or wrong types, nothing is validated.
    pub fn from_json(text: &str) -> Result<Self> {
        let mut builder = SettingsBuilder::default();
        builder.set_json(text);
        builder.settings()
    }

    /// Checks every value and every combination.
    ///
    /// # Errors
    /// `InvalidArgument` with all errors.
    pub fn validate(&self) -> Result<()> {
        let faults = self.faults();
        if faults.is_empty() {
            Ok(())
        } else {
            Err(Error::invalid(faults.join("; ")))
        }
    }

    /// All errors in the values and their combinations.
    pub(super) fn faults(&self) -> Vec<String> {
        let mut faults = Vec::new();
        self.check_ranges(&mut faults);
        self.check_network(&mut faults);
        self.check_encryption(&mut faults);
        archive::check(self, &mut faults);
        let texts = [
            self.path
                .as_deref()
                .map_or(Ok(()), |path| check_path("path", path)),
            check_public(
                "cluster_name",
                self.cluster_name.as_deref().unwrap_or_default(),
            ),
            check_public("location", &self.location),
        ];
        faults.extend(
            texts
                .into_iter()
                .filter_map(Result::err)
                .map(|error| error.message().to_owned()),
        );
        faults
    }

    fn check_ranges(&self, faults: &mut Vec<String>) {
        faults.extend(
            self.groups()
                .iter()
                .flat_map(|group| &group.settings)
                .filter_map(Setting::fault),
        );
        if (1..1 << 20).contains(&self.memory_bytes) {
            faults.push(format!(
                "memory_bytes={} is less than 1 MiB: give it in bytes",
                self.memory_bytes
            ));
        }
        if !self.partitions.is_power_of_two() {
            faults.push(format!(
                "partitions={} is not a power of two",
                self.partitions
            ));
        }
        if !(self.capacity > 0.0 && self.capacity <= 1_000.0) {
            faults.push(format!(
                "capacity={} is not above 0 and at most 1000",
                self.capacity
            ));
        }
    }

    fn check_network(&self, faults: &mut Vec<String>) {
        for (name, address) in [
            ("listen", &self.listen),
            ("advertise", &self.advertise),
            ("admin", &self.admin),
            ("redis.listen", &self.redis.listen),
        ] {
            if let Some(address) = address
                && let Err(error) = parse_address(address)
            {
                faults.push(format!("{name}: {}", error.message()));
            }
        }
        for seed in &self.seeds {
            if let Err(error) = parse_address(seed) {
                faults.push(format!("seeds: {}", error.message()));
            }
        }
        // With seeds, a node that listens on all addresses finds its own, so only `advertise` can be wrong.
        let announced = if self.advertise.is_none() && self.seeds.is_empty() {
            &self.listen
        } else {
            &self.advertise
        };
        if let Some(address) = announced
            && let Ok((host, port)) = parse_address(address)
            && (host
                .parse::<IpAddr>()
                .is_ok_and(|address| address.is_unspecified())
                || (port == 0 && self.advertise.is_some()))
        {
            faults.push(format!(
                "other nodes cannot reach {address}: set advertise to this node's own address"
            ));
        }
        if let Some(name) = &self.cluster_name
            && !(1..=CLUSTER_NAME_BYTES_MAX).contains(&name.len())
        {
            faults.push(format!(
                "cluster_name has {} bytes, not 1 to {CLUSTER_NAME_BYTES_MAX}",
                name.len()
            ));
        }
        if self.location.len() > 256 || self.location.split('/').count() > 8 {
            faults.push("location is longer than 256 bytes or 8 parts".to_owned());
        }
        if self.listen.is_none() && !self.seeds.is_empty() {
            faults.push(
                "seeds need listen: the other nodes must be able to reach this one".to_owned(),
            );
        }
        if self.attach && self.path.is_none() {
            faults.push("attach needs a path: the directory that the processes share".to_owned());
        }
        if self.create && !self.seeds.is_empty() {
            faults.push(
                "create starts a new cluster and seeds join an existing one: set only one of them"
                    .to_owned(),
            );
        }
        if self.replace.is_some() && self.seeds.is_empty() {
            faults.push("replace needs seeds: the addresses of the remaining members".to_owned());
        }
    }

    fn check_encryption(&self, faults: &mut Vec<String>) {
        for (name, address, secured, remedy) in [
            (
                "listen",
                &self.listen,
                self.has_tls(),
                "set secret to encrypt, or set insecure",
            ),
            ("admin", &self.admin, false, "set insecure"),
            (
                "redis",
                &self.redis.listen,
                self.redis.tls,
                "set redis.tls, or set insecure",
            ),
        ] {
            if let Some((host, _)) = address
                .as_deref()
                .and_then(|address| parse_address(address).ok())
                && !self.insecure
                && !secured
                && !is_loopback(&host)
            {
                faults.push(format!(
                    "{name} on {host} accepts other machines without TLS; {remedy} to allow it"
                ));
            }
        }
        let checked = match &self.secret {
            Some(secret) => secret.check(&self.tls),
            None if self.tls.is_set() || self.redis.tls => self.tls.check(),
            None => Ok(()),
        };
        faults.extend(checked.err().map(|error| error.message().to_owned()));
    }

    /// The secret that encrypts the archive.
    #[must_use]
    pub fn secret_of_archive(&self) -> Option<&Secret> {
        self.archive_secret.as_ref().or(self.secret.as_ref())
    }

    /// Whether connections use TLS, with a secret or with certificates.
    #[must_use]
    pub fn has_tls(&self) -> bool {
        self.secret.is_some() || self.tls.is_set()
    }

    /// The default timeout of an operation.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms)
    }

    /// The time limit for connecting to another node.
    #[must_use]
    pub fn connect_timeout(&self) -> Duration {
        let usual_ms = (self.timeouts.peer_ms / 2).max(1_000);
        Duration::from_millis(self.tuning.connect_ms.unwrap_or(usual_ms))
    }

    /// The most connections from one address, so that one client cannot use up all of them.
    #[must_use]
    pub fn connections_per_address(&self) -> u32 {
        (self.limits.connections / 2).max(2_048)
    }
}

pub(super) fn unknown_name(name: &str) -> String {
    format!("unknown option {name:?}")
}

/// Splits percent-encoded `key=value` pairs joined by `&`.
///
/// # Errors
/// `InvalidArgument` for a pair without `=`, a repeated name, or bytes that are not UTF-8.
pub fn parse_pairs(text: &str) -> Result<Vec<(String, String)>> {
    let decode = |part: &str, what: &dyn Fn() -> String| {
        let decoded = percent_encoding::percent_decode_str(part).decode_utf8();
        let text = decoded.map(std::borrow::Cow::into_owned);
        text.map_err(|_| Error::invalid(format!("{} is not UTF-8", what())))
    };
    let mut pairs: Vec<(String, String)> = Vec::new();
    for pair in text.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').ok_or_else(|| {
            // A token with an unescaped `&` is split. The rest is secret, too, so do not show it.
            let secret = pairs
                .iter()
                .find(|(known, _)| known == "token" || known.ends_with("secret"));
            let shown = secret.map_or_else(
                || format!("{pair:?}"),
                |(name, _)| format!("after the {name}"),
            );
            Error::invalid(format!("option {shown} has no '=': write NAME=VALUE"))
        })?;
        let name = decode(name, &|| "the name of an option".to_owned())?;
        if pairs.iter().any(|(known, _)| *known == name) {
            return Err(Error::invalid(format!(
                "option {name:?} is given twice: remove one"
            )));
        }
        let value = decode(value, &|| format!("the value of option {name:?}"))?;
        pairs.push((name, value));
    }
    Ok(pairs)
}

/// Converts a text to the type of the field's default. An absent field is a text.
pub(super) fn coerce(field: &Value, text: &str) -> Result<Value, &'static str> {
    match field {
        Value::Bool(_) => match text.to_ascii_lowercase().as_str() {
            "1" | "true" | "yes" => Ok(Value::Bool(true)),
            "0" | "false" | "no" => Ok(Value::Bool(false)),
            _ => Err("0, 1, true or false"),
        },
        Value::Number(number) if number.is_u64() => text
            .parse::<u64>()
            .map(Value::from)
            .map_err(|_| "a whole number"),
        Value::Number(_) => text.parse::<f64>().map(Value::from).map_err(|_| "a number"),
        Value::Array(_) => Ok(text
            .split(',')
            .map(str::trim)
            .filter(|s| !s.is_empty())
            .map(Value::from)
            .collect()),
        _ => Ok(Value::from(text)),
    }
}

#[cfg(test)]
mod tests;
