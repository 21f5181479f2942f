//! Admin operations. Their names and JSON arguments are the same in every language, and in requests to
//! members.

use std::path::PathBuf;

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
    /// Reads the whole cluster into one file. The task runs in the process that starts it.
    BackupFile {
        /// The file, or `-` for standard output.
        path: PathBuf,
    },
    /// Loads such a file into an empty cluster. The task runs in the process that starts it.
    RestoreFile {
        /// The file, or `-` for standard input.
        path: PathBuf,
        /// Allows a cluster that is in use. Its keys keep their values.
        #[serde(default)]
        merge: bool,
    },
    /// Loads a point in time of an archive in the same way.
    RestoreArchive(RestoreArchive),
    /// Waits until the archive has all writes that were acknowledged before.
    WaitArchived {},
    /// The members' part of a restore: they note that it has begun or ended, and issue later versions than
    /// the old cluster.
    Restoring {
        /// Identifies the file or the point in time.
        checksum: u64,
        /// How far the restore is.
        step: RestoreStep,
        /// When the backup was taken, in Unix milliseconds.
        taken_ms: u64,
    },
}

/// The step of which a restore tells the members.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreStep {
    /// Its first attempt begins.
    Begin,
    /// A further attempt begins. The voters refuse it if the restore has ended.
    Repeat,
    /// All its keys are loaded.
    End,
}

/// The arguments of a restore from an archive.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreArchive {
    /// The archive, as in the setting `archive`.
    pub url: String,
    /// The secret that encrypts it.
    pub secret: Option<Secret>,
    /// Loads the last point at or before this time, in Unix milliseconds. `None` loads the newest.
    pub at_ms: Option<u64>,
    /// Loads only this bucket. The others may then have keys.
    pub bucket: Option<String>,
    /// Allows buckets that are in use. Their keys keep their values.
    #[serde(default)]
    pub merge: bool,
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
            Self::BackupFile { .. } => "backup_file",
            Self::RestoreFile { .. } => "restore_file",
            Self::RestoreArchive(_) => "restore_archive",
            Self::WaitArchived {} => "wait_archived",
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
            Self::BackupFile { .. } | Self::RestoreFile { .. } | Self::RestoreArchive(_) => {
                Err(Error::invalid(format!(
                    "{} runs only in the process that starts it",
                    self.kind()
                )))
            }
            _ => Ok(()),
        }
    }
}
