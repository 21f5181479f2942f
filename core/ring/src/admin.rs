//! Admin operations. Their names and JSON arguments are the same in every language, and in requests to
//! members.

use crate::{BucketChanges, BucketSettings, Location};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::settings::Secret;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// An admin operation. Each one is a task. The first five have ended when their task is returned.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum AdminOperation {
    /// Creates a bucket, unless it exists.
    CreateBucket(BucketSettings),
    /// Changes the settings of a bucket.
    AlterBucket {
        /// Name of the bucket.
        name: String,
        /// The new settings.
        #[serde(flatten)]
        changes: BucketChanges,
    },
    /// Changes the capacity or location of a member. `None` leaves a value unchanged.
    AlterMember {
        /// Id of the member.
        node_id: String,
        /// Its new share of the data, relative to other members.
        capacity: Option<f64>,
        /// Its new location.
        location: Option<Location>,
    },
    /// Replaces the voters after a majority of them was lost permanently.
    Recover {},
    /// Starts to use the formats of the new release, which can then no longer be rolled back.
    FinishUpgrade {},
    /// Compares all copies of a bucket, or of all buckets, and repairs the differences.
    Repair {
        /// Name of the bucket, or `None` for all.
        bucket: Option<String>,
    },
    /// One member's part of a repair: its own copies. A repair starts one at each member.
    Compare {
        /// Name of the bucket, or `None` for all.
        bucket: Option<String>,
    },
    /// Deletes a bucket with all its data on every member.
    DropBucket {
        /// Name of the bucket.
        name: String,
    },
    /// One member's part of a drop: it ends when the member has deleted its data.
    Sweep {
        /// Number of the dropped bucket.
        bucket: u32,
    },
    /// Lets a member hand over its data, then removes it from the cluster.
    Leave {
        /// Id of the member. `None` is the node itself, and only this node can start that.
        node_id: Option<String>,
    },
    /// Removes a dead member permanently. Other members take over its partitions.
    Remove {
        /// Id of the dead member.
        node_id: String,
        /// Remove the member even if it is up or holds the last reachable copies of some data.
        #[serde(default)]
        force: bool,
    },
    /// Changes nothing, but says in its task's detail what `Remove` or `Recover` would do.
    PlanRemoval {
        /// Id of the member to remove. `None` plans a recovery.
        node_id: Option<String>,
        /// See `Remove`.
        #[serde(default)]
        force: bool,
    },
    /// Reads the whole cluster into an archive with one point. The task runs in the process that starts it.
    Backup(BackupOptions),
    /// Loads a backup, or a point in time of an archive. The task runs in the process that starts it.
    Restore(RestoreOptions),
    /// Waits until the archive has all writes that were acknowledged before. Fails with `ConditionFailed` if the members may
    /// have lost some of them in a power failure.
    WaitArchived {
        /// The age of the earliest write that matters, in milliseconds.
        #[serde(default)]
        age_ms: u64,
    },
    /// The members' part of a restore: they note that it has begun or ended, and issue later versions than
    /// the old cluster.
    Restoring {
        /// Identifies the restore.
        id: RestoreId,
        /// How far it is.
        step: RestoreStep,
        /// When another cluster has written the data, in Unix milliseconds. `None` if it is this cluster's own.
        taken_ms: Option<u64>,
    },
}

/// Identifies one run of a restore. It has a hash of its bucket, one of its prefix, and a random number. A hash is 0 for
/// all buckets or keys. The number is 0 once another restore has stopped this one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RestoreId(pub u64);

impl RestoreId {
    const BUCKET: u64 = 0xFFFF_F000_0000_0000;
    const PREFIX: u64 = 0x0000_0FFF_FF00_0000;
    const RUN: u64 = 0x0000_0000_00FF_FFFF;

    /// Takes the hashes of the bucket and the prefix that the restore is limited to.
    #[must_use]
    pub fn new(bucket: Option<u64>, prefix: Option<u64>, random: u64) -> Self {
        let field = |hash: Option<u64>, mask: u64| {
            hash.map_or(0, |hash| hash & mask | 1 << mask.trailing_zeros())
        };
        Self(
            field(bucket, Self::BUCKET)
                | field(prefix, Self::PREFIX)
                | field(Some(random), Self::RUN),
        )
    }

    /// Whether another restore has stopped this one.
    #[must_use]
    pub fn is_stopped(self) -> bool {
        self.0 & Self::RUN == 0
    }

    /// Whether it is limited to the bucket with this hash.
    #[must_use]
    pub fn is_of_bucket(self, hash: u64) -> bool {
        self.0 & Self::BUCKET == Self::new(Some(hash), None, 0).0 & Self::BUCKET
    }

    /// The state of an earlier restore once this one begins. `None` if this one writes all its keys. Otherwise it stays
    /// unfinished, but must stop if both write the same bucket.
    pub(crate) fn follow(self, earlier: Self) -> Option<Self> {
        let covers = |mask: u64| [0, earlier.0 & mask].contains(&(self.0 & mask));
        if covers(Self::BUCKET) && covers(Self::PREFIX) {
            None
        } else if covers(Self::BUCKET) || earlier.0 & Self::BUCKET == 0 {
            Some(Self(earlier.0 & !Self::RUN))
        } else {
            Some(earlier)
        }
    }
}

/// The step of which a restore tells the members.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreStep {
    /// It begins.
    Begin,
    /// It goes on after a pause. The voters refuse that if it was given up or replaced.
    Resume,
    /// All its keys are loaded.
    End,
}

/// The arguments of a backup.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupOptions {
    /// A directory, or a URL as in the setting `archive`. It must have no archive or backup yet.
    pub target: String,
    /// Encrypts the backup. By default, the store's `archive_secret`, or else its `secret`.
    pub secret: Option<Secret>,
}

/// The arguments of a restore.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RestoreOptions {
    /// The directory or the URL of a backup or an archive. By default, the store's setting `archive`.
    pub source: Option<String>,
    /// The secret that encrypts it. The default is that of a backup.
    pub secret: Option<Secret>,
    /// Loads the last point at or before this time, in Unix milliseconds. `None` loads the newest.
    pub at_ms: Option<u64>,
    /// Loads only this bucket. With `prefix` or `into`, the default is the default bucket.
    pub bucket: Option<String>,
    /// Loads only the keys and queues whose names begin with this.
    pub prefix: Option<String>,
    /// Loads the bucket under this name.
    pub into: Option<String>,
    /// Makes the keys and queues equal to the point. Otherwise there must be none.
    pub replace: bool,
    /// Changes nothing, but counts what would change.
    pub dry_run: bool,
}

impl BackupOptions {
    /// A backup to this directory or URL, with the default secret.
    pub fn new(target: impl Into<String>) -> Self {
        Self {
            target: target.into(),
            secret: None,
        }
    }
}

impl RestoreOptions {
    /// A restore of the newest point in this directory or URL, with all its buckets.
    pub fn new(source: impl Into<String>) -> Self {
        Self {
            source: Some(source.into()),
            ..Self::default()
        }
    }
}

impl AdminOperation {
    /// Parses an operation from its name and its arguments, a JSON object.
    ///
    /// # Errors
    /// `InvalidArgument` for an unknown name, and for unknown, missing or invalid arguments.
    pub fn parse(kind: &str, arguments: Value) -> Result<Self> {
        let operation = Value::Object(Map::from_iter([(kind.to_owned(), arguments)]));
        serde_json::from_value(operation)
            .map_err(|error| Error::invalid(format!("{kind}: {error}")))
    }

    /// Returns the operation's name, which is the same in every language.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::CreateBucket(_) => "create_bucket",
            Self::AlterBucket { .. } => "alter_bucket",
            Self::AlterMember { .. } => "alter_member",
            Self::Recover {} => "recover",
            Self::FinishUpgrade {} => "finish_upgrade",
            Self::Repair { .. } => "repair",
            Self::Compare { .. } => "compare",
            Self::DropBucket { .. } => "drop_bucket",
            Self::Sweep { .. } => "sweep",
            Self::Leave { .. } => "leave",
            Self::Remove { .. } => "remove",
            Self::PlanRemoval { .. } => "plan_removal",
            Self::Backup(_) => "backup",
            Self::Restore(_) => "restore",
            Self::WaitArchived { .. } => "wait_archived",
            Self::Restoring { .. } => "restoring",
        }
    }

    /// Whether the operation changes what an archive has: the buckets, or their keys.
    #[must_use]
    pub fn changes_data(&self) -> bool {
        matches!(
            self,
            Self::CreateBucket(_)
                | Self::AlterBucket { .. }
                | Self::DropBucket { .. }
                | Self::Restoring { .. }
        )
    }

    /// Returns the name of the only bucket that the operation affects. `None` if it affects all, or members.
    #[must_use]
    pub fn bucket(&self) -> Option<&str> {
        match self {
            Self::CreateBucket(settings) => Some(&settings.name),
            Self::AlterBucket { name, .. } | Self::DropBucket { name } => Some(name),
            Self::Repair { bucket } | Self::Compare { bucket } => bucket.as_deref(),
            _ => None,
        }
    }

    /// Rejects operations that a node accepts only from its own process.
    pub fn check_remote(&self) -> Result<()> {
        match self {
            Self::Leave { node_id: None } => Err(Error::invalid(
                "a client is not a member: call leave in the process of the node that should leave",
            )),
            Self::Backup(_) | Self::Restore(_) => Err(Error::invalid(format!(
                "{} runs only in the process that starts it",
                self.kind()
            ))),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_ends_those_that_it_covers_and_stops_others_in_its_bucket() {
        let all = RestoreId::new(None, None, 1);
        let bucket = RestoreId::new(Some(0), None, 2);
        let prefix = RestoreId::new(Some(0), Some(0), 4);
        let other = RestoreId::new(Some(u64::MAX), None, 6);
        for (later, earlier) in [(all, bucket), (bucket, prefix), (prefix, prefix)] {
            assert_eq!(later.follow(earlier), None);
        }
        for (later, earlier) in [(bucket, all), (prefix, bucket)] {
            let stopped = later.follow(earlier).unwrap();
            assert_ne!(stopped, earlier);
            assert_eq!(earlier.follow(stopped), None);
        }
        assert_eq!(other.follow(bucket), Some(bucket));
    }
}
