//! Bucket settings: name, replica count, default levels for reads and writes, and resolver. Their JSON is the
//! same in every language, and in requests to members. Validation here does not depend on the nodes of the
//! cluster.

use std::collections::{BTreeMap, BTreeSet};

pub use ringkeep_base::settings::Kind;
use ringkeep_base::{BucketId, Epoch, Error, PartitionId, Result};
use serde::{Deserialize, Deserializer, Serialize};

use super::level::{Consistency, Level};
use super::replicas::Replicas;

/// Maximum length of a bucket name in bytes.
pub const BUCKET_NAME_BYTES_MAX: usize = 128;

/// Name of the bucket that every cluster has.
pub const BUCKET_DEFAULT: &str = "default";

/// The longest time in JSON, about 3000 years. A longer one is most likely a mistake in the unit.
const MILLISECONDS_MAX: f64 = 1e14;

/// How `get` resolves concurrent versions.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum Resolver {
    /// Last write wins, by time and then actor.
    #[default]
    Lww,
    /// Keeps all versions. `get` fails with `Conflict` if more than one value is live.
    Siblings,
}

/// The least `max_bytes`. A smaller number is probably meant in megabytes.
const CACHE_BYTES_MIN: u64 = 16_384;

/// Settings of a bucket. JSON omits those that the topology assigns.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BucketSettings {
    /// Bucket number, assigned by the topology.
    #[serde(skip)]
    pub id: BucketId,
    /// Unique name, of 1 to 128 bytes without control characters.
    pub name: String,
    /// Whether the bucket is strong or eventual.
    pub kind: Kind,
    /// Number and location of replicas.
    pub n: Replicas,
    /// Default level of reads.
    pub r: Level,
    /// Default level of writes.
    pub w: Level,
    /// Whether fallbacks count by default.
    pub sloppy: bool,
    /// How `get` resolves concurrent versions.
    pub resolver: Resolver,
    /// Default time to live in milliseconds, or `None` if values do not expire. In JSON, this can also be 0.
    #[serde(deserialize_with = "milliseconds_above_0")]
    pub ttl_ms: Option<u64>,
    /// Whether each owner of a strong bucket answers reads from its own replica. Reads stay linearizable, but
    /// writes wait for all owners that read.
    pub local_reads: bool,
    /// Whether a strong bucket is one shard. A transaction can then use any keys, but the bucket has the size and the
    /// speed of one node. It cannot change later.
    pub colocated: bool,
    /// Whether writers may run Lua scripts of Redis at the leaders of a strong bucket.
    pub scripts: bool,
    /// Makes a strong bucket a cache: its leaders delete the least recently used values beyond this many bytes of keys
    /// and values, and before their disk or memory is full. It can change later, but not be removed.
    pub max_bytes: Option<u64>,
    /// Whether `local_reads` was ever set, so that leases may exist. Set by the topology.
    #[serde(skip)]
    pub has_had_local_reads: bool,
    /// Epoch of the last change of settings, set by the topology. Requests with an older epoch are stale.
    #[serde(skip)]
    pub changed: Epoch,
    /// Partitions that have not moved yet and still follow an earlier replica count, grouped by that count.
    #[serde(skip)]
    pub earlier: BTreeMap<Replicas, BTreeSet<PartitionId>>,
}

/// Changes to a bucket's settings. `None` leaves a setting unchanged.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BucketChanges {
    /// Number and location of replicas.
    pub n: Option<Replicas>,
    /// Default level of reads.
    pub r: Option<Level>,
    /// Default level of writes.
    pub w: Option<Level>,
    /// Whether fallbacks count by default.
    pub sloppy: Option<bool>,
    /// How `get` resolves concurrent versions.
    pub resolver: Option<Resolver>,
    /// Default time to live of new values in milliseconds. 0 means that they do not expire.
    #[serde(deserialize_with = "milliseconds")]
    pub ttl_ms: Option<u64>,
    /// Whether each owner of a strong bucket answers reads from its own replica.
    pub local_reads: Option<bool>,
    /// Whether writers may run Lua scripts.
    pub scripts: Option<bool>,
    /// The size beyond which values are evicted.
    pub max_bytes: Option<u64>,
}

/// Reads a time in milliseconds, and rounds a fraction up. Some languages send fractions.
fn milliseconds<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    let Some(ms) = Option::<f64>::deserialize(deserializer)? else {
        return Ok(None);
    };
    if !(0.0..=MILLISECONDS_MAX).contains(&ms) {
        let text =
            format!("{ms} ms is not a time between 0 and {MILLISECONDS_MAX} ms: check its unit");
        return Err(serde::de::Error::custom(text));
    }
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "checked above"
    )]
    let whole = ms.ceil() as u64;
    Ok(Some(whole))
}

/// Like `milliseconds`, but 0 means that there is no limit.
fn milliseconds_above_0<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<u64>, D::Error> {
    Ok(milliseconds(deserializer)?.filter(|ms| *ms > 0))
}

/// A strong bucket with three replicas, which still needs a name.
impl Default for BucketSettings {
    fn default() -> Self {
        Self::named("", Replicas::Count(3))
    }
}

impl BucketSettings {
    /// Creates the settings of a strong bucket whose values do not expire.
    #[must_use]
    pub fn named(name: impl Into<String>, n: Replicas) -> Self {
        Self {
            id: BucketId(0),
            name: name.into(),
            kind: Kind::default(),
            n,
            r: Level::Consistency(Consistency::Quorum),
            w: Level::Consistency(Consistency::Quorum),
            sloppy: false,
            resolver: Resolver::Lww,
            ttl_ms: None,
            local_reads: false,
            colocated: false,
            scripts: false,
            max_bytes: None,
            has_had_local_reads: false,
            changed: Epoch::default(),
            earlier: BTreeMap::new(),
        }
    }

    /// Creates the settings of an eventual bucket with quorum reads and writes, last write wins and no expiry.
    #[must_use]
    pub fn eventual(name: impl Into<String>, n: Replicas) -> Self {
        Self {
            kind: Kind::Eventual,
            ..Self::named(name, n)
        }
    }

    /// Returns the replica count that a partition's current owners follow.
    #[must_use]
    #[inline]
    pub fn n_at(&self, partition: PartitionId) -> &Replicas {
        let held = self
            .earlier
            .iter()
            .find(|(_, partitions)| partitions.contains(&partition));
        held.map_or(&self.n, |(n, _)| n)
    }

    /// Returns the bucket with changed settings.
    ///
    /// # Errors
    /// `InvalidArgument` for invalid values or combinations, and for levels of the default bucket, which
    /// always uses the store's defaults.
    pub fn altered(&self, changes: &BucketChanges) -> Result<Self> {
        let BucketChanges {
            n,
            r,
            w,
            sloppy,
            resolver,
            ttl_ms,
            local_reads,
            scripts,
            max_bytes,
        } = changes.clone();
        if self.id == BucketId(0) && max_bytes.is_some() {
            return Err(Error::invalid(
                "the default bucket holds sessions, so it never evicts: create another bucket with max_bytes",
            ));
        }
        if self.id == BucketId(0) && (r.is_some() || w.is_some() || sloppy.is_some()) {
            return Err(Error::invalid(
                "the default bucket does not store r, w and sloppy: set them for the store, or for each \
                request",
            ));
        }
        let altered = Self {
            n: n.unwrap_or_else(|| self.n.clone()),
            r: r.unwrap_or(self.r),
            w: w.unwrap_or(self.w),
            sloppy: sloppy.unwrap_or(self.sloppy),
            resolver: resolver.unwrap_or(self.resolver),
            ttl_ms: ttl_ms.map_or(self.ttl_ms, |ttl| (ttl > 0).then_some(ttl)),
            local_reads: local_reads.unwrap_or(self.local_reads),
            scripts: scripts.unwrap_or(self.scripts),
            max_bytes: max_bytes.or(self.max_bytes),
            ..self.clone()
        };
        altered.validate()?;
        Ok(altered)
    }

    /// Checks all values and their combination.
    ///
    /// # Errors
    /// `InvalidArgument` for the first invalid value.
    pub fn validate(&self) -> Result<()> {
        if self.name.is_empty()
            || self.name.len() > BUCKET_NAME_BYTES_MAX
            || self.name.chars().any(char::is_control)
        {
            return Err(Error::invalid(format!(
                "bucket name {:?} is not 1 to {BUCKET_NAME_BYTES_MAX} bytes without control characters: \
                    choose another",
                self.name.chars().take(64).collect::<String>()
            )));
        }
        self.n.validate()?;
        self.r.validate("r", &self.n)?;
        self.w.validate("w", &self.n)?;
        if self.sloppy {
            self.r.check_sloppy()?;
            self.w.check_sloppy()?;
        }
        let plain = Self::named("", self.n.clone());
        let levels = (self.r, self.w, self.sloppy, self.resolver);
        if self.kind == Kind::Strong && levels != (plain.r, plain.w, plain.sloppy, plain.resolver) {
            return Err(Error::invalid(
                "r, w, sloppy and resolver belong to eventual buckets: leave them out, or set kind=eventual",
            ));
        }
        if self.kind == Kind::Eventual && self.local_reads {
            return Err(Error::invalid(
                "local_reads belongs to strong buckets: use r=1 in an eventual one",
            ));
        }
        if self.kind == Kind::Eventual && (self.colocated || self.scripts) {
            return Err(Error::invalid(
                "colocated and scripts belong to strong buckets: leave them out",
            ));
        }
        if self.kind == Kind::Eventual && self.max_bytes.is_some() {
            return Err(Error::invalid(
                "max_bytes belongs to strong buckets: give the values a ttl instead",
            ));
        }
        if let Some(bytes @ ..CACHE_BYTES_MIN) = self.max_bytes {
            return Err(Error::invalid(format!(
                "max_bytes={bytes} is less than {CACHE_BYTES_MIN}: give it in bytes. It cannot be removed from a bucket"
            )));
        }
        if self.ttl_ms == Some(0) {
            return Err(Error::invalid("ttl=0 means never: leave the ttl out"));
        }
        Ok(())
    }

    /// Checks that this bucket can serve a caller that wants to create it with other settings.
    ///
    /// # Errors
    /// `InvalidArgument` if those are invalid, or would treat values in another way.
    pub fn check_serves(&self, wanted: &Self) -> Result<()> {
        wanted.validate()?;
        let difference = if self.kind != wanted.kind {
            "another kind"
        } else if self.colocated != wanted.colocated {
            "another value of colocated"
        } else if self.resolver != wanted.resolver {
            "another resolver"
        } else {
            match (self.max_bytes, wanted.max_bytes) {
                (Some(_), None) => "max_bytes, so it evicts",
                (None, Some(_)) => "no max_bytes",
                _ => return Ok(()),
            }
        };
        Err(Error::invalid(format!(
            "bucket {:?} exists, and has {difference}: give the same here, or choose another name",
            self.name
        )))
    }

    /// Whether another bucket has the same settings, regardless of number and age.
    #[must_use]
    pub fn same_as(&self, other: &Self) -> bool {
        let Self {
            id,
            changed,
            earlier,
            has_had_local_reads,
            ..
        } = self.clone();
        Self {
            id,
            changed,
            earlier,
            has_had_local_reads,
            ..other.clone()
        } == *self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_alters_what_it_names_and_is_judged_as_a_whole() {
        let carts = BucketSettings {
            id: BucketId(1),
            ..BucketSettings::eventual("carts", Replicas::Count(3))
        };
        let changes = BucketChanges {
            w: Some(Level::Count(1)),
            ttl_ms: Some(5),
            ..BucketChanges::default()
        };
        let altered = carts.altered(&changes).unwrap();
        let expected = BucketSettings {
            w: Level::Count(1),
            ttl_ms: Some(5),
            ..carts.clone()
        };
        assert_eq!(altered, expected);
        let never = BucketChanges {
            ttl_ms: Some(0),
            ..BucketChanges::default()
        };
        assert_eq!(altered.altered(&never).unwrap().ttl_ms, None);
        assert_eq!(altered.altered(&BucketChanges::default()).unwrap(), altered);
        let all = Some(Level::Consistency(Consistency::All));
        for (bad, named) in [
            (
                BucketChanges {
                    r: Some(Level::Count(0)),
                    ..BucketChanges::default()
                },
                "r=0",
            ),
            (
                BucketChanges {
                    w: Some(Level::Count(4)),
                    ..BucketChanges::default()
                },
                "w=4",
            ),
            (
                BucketChanges {
                    n: Some(Replicas::Count(0)),
                    ..BucketChanges::default()
                },
                "n=0",
            ),
            (
                BucketChanges {
                    n: Some(Replicas::Count(8)),
                    ..BucketChanges::default()
                },
                "n=8",
            ),
            (
                BucketChanges {
                    sloppy: Some(true),
                    w: all,
                    ..BucketChanges::default()
                },
                "sloppy",
            ),
        ] {
            let error = carts.altered(&bad).unwrap_err();
            assert!(error.message().contains(named), "{error}");
        }
        let own = BucketSettings::eventual(BUCKET_DEFAULT, Replicas::Count(3));
        assert!(
            own.altered(&changes).is_err(),
            "the levels are those of the store"
        );
        assert_eq!(own.altered(&never).unwrap(), own);
    }

    #[test]
    fn settings_have_one_json_and_a_wrong_value_is_named() {
        let parse = |json: &str| serde_json::from_str::<BucketSettings>(json);
        let json = r#"{"name": "carts", "kind": "eventual", "n": {"eu": 2}, "r": 1, "w": "all", "ttl_ms": 1.5}"#;
        let carts = parse(json).unwrap();
        assert_eq!(carts.n, Replicas::PerDc([("eu".to_owned(), 2)].into()));
        assert_eq!(
            (carts.r, carts.w),
            (Level::Count(1), Level::Consistency(Consistency::All))
        );
        assert_eq!(carts.ttl_ms, Some(2));
        assert_eq!(
            parse(&serde_json::to_string(&carts).unwrap()).unwrap(),
            carts
        );
        let plain = BucketSettings::named("carts", Replicas::Count(3));
        assert_eq!(parse(r#"{"name": "carts", "ttl_ms": 0}"#).unwrap(), plain);
        let changes = BucketChanges {
            w: Some(Level::Count(2)),
            ttl_ms: Some(0),
            ..BucketChanges::default()
        };
        let json = serde_json::to_string(&changes).unwrap();
        assert_eq!(
            serde_json::from_str::<BucketChanges>(&json).unwrap(),
            changes
        );
        for (bad, named) in [
            (r#"{"n": "three"}"#, "n is neither"),
            (r#"{"w": "most"}"#, "most"),
            (r#"{"w": 256}"#, "r and w are"),
            (r#"{"resolver": "newest"}"#, "newest"),
            (r#"{"ttl_ms": -1}"#, "-1 ms"),
            (r#"{"colour": 1}"#, "colour"),
            (r#"{"id": 1}"#, "id"),
        ] {
            let error = parse(bad).unwrap_err().to_string();
            assert!(error.contains(named), "{error}");
        }
    }

    #[test]
    fn a_bucket_refuses_what_it_cannot_meet() {
        let good = BucketSettings::eventual("carts", Replicas::Count(3));
        good.validate().unwrap();
        for bad in [
            BucketSettings {
                r: Level::Count(0),
                ..good.clone()
            },
            BucketSettings {
                w: Level::Count(4),
                ..good.clone()
            },
            BucketSettings {
                n: Replicas::Count(8),
                ..good.clone()
            },
            BucketSettings {
                n: Replicas::PerDc(BTreeMap::new()),
                ..good.clone()
            },
            BucketSettings {
                name: String::new(),
                ..good.clone()
            },
            BucketSettings {
                ttl_ms: Some(0),
                ..good.clone()
            },
            BucketSettings {
                sloppy: true,
                w: Level::Consistency(Consistency::All),
                ..good.clone()
            },
        ] {
            assert!(bad.validate().is_err(), "{bad:?}");
        }
    }
}
