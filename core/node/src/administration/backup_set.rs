//! Checks that backups form a complete set before a restore, and warns about data that may be missing.

use std::collections::BTreeSet;
use std::path::PathBuf;

use xxhash_rust::xxh3::xxh3_64;

use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{NodeNumber, PartitionId};
use ringkeep_ring::{BucketSettings, Topology};
use ringkeep_storage::backup::Manifest;

/// A verified backup.
pub(super) struct Backup {
    pub(super) directory: PathBuf,
    pub(super) manifest: Manifest,
    pub(super) topology: Topology,
}

impl Backup {
    /// Whether the backup's node owned the partition when it was taken. Partitions can
    /// move between two backups.
    fn has(&self, partition: PartitionId, bucket: &BucketSettings) -> bool {
        let then = self.topology.buckets.get(&bucket.id);
        then.is_none_or(|then| {
            self.topology
                .replica_set(partition, then)
                .present()
                .contains(&self.node())
        })
    }

    fn node(&self) -> NodeNumber {
        NodeNumber(self.manifest.node)
    }
}

struct OwnerCount {
    total: usize,
    backed_up: usize,
}

/// Counts the owners of a partition in the newest backup, and those of them that were backed up as owners.
fn owners(
    backups: &[Backup],
    there: &Topology,
    partition: PartitionId,
    bucket: &BucketSettings,
) -> OwnerCount {
    let owners = there.replica_set(partition, bucket).present();
    let had = |backup: &&Backup| owners.contains(&backup.node()) && backup.has(partition, bucket);
    OwnerCount {
        total: owners.len(),
        backed_up: backups.iter().filter(had).count(),
    }
}

/// Identifies a set of backups, whatever their order and directories.
pub(super) fn fingerprint(backups: &[Backup]) -> u64 {
    let hash = |Backup { manifest, .. }: &Backup| {
        xxh3_64(format!("{} {} {}", manifest.cluster, manifest.node, manifest.clock).as_bytes())
    };
    backups.iter().map(hash).fold(0, u64::wrapping_add)
}

/// Checks that the backups form a complete set that can be loaded into this cluster.
///
/// # Errors
/// `InvalidArgument` with the directory or the partition at fault.
pub(super) fn check_set(backups: &[Backup], there: &Topology, here: &Topology) -> Result<()> {
    let mut nodes = BTreeSet::new();
    for backup in backups {
        let directory = backup.directory.display();
        if backup.topology.cluster != there.cluster
            || backup.manifest.cluster != there.cluster.to_string()
        {
            return Err(Error::invalid(format!(
                "{directory} is a backup of cluster {}, the others are of {}: leave it out",
                backup.topology.cluster, there.cluster
            )));
        }
        if !nodes.insert(backup.node()) {
            return Err(Error::invalid(format!(
                "{directory} is a second backup of n{}: give only the newer one",
                backup.node()
            )));
        }
    }
    if there.cluster == here.cluster {
        return Err(Error::invalid(
            "these are backups of this cluster: restore needs a new cluster. Use import to add data to this \
            one",
        ));
    }
    for partition in there.partition_ids() {
        let missing = there
            .buckets
            .values()
            .find(|settings| owners(backups, there, partition, settings).backed_up == 0);
        if let Some(settings) = missing {
            return Err(Error::invalid(format!(
                "no backup has partition {partition} of bucket {:?}: add the backups of more nodes. If the \
                partition moved during the backups, take new ones",
                settings.name
            )));
        }
    }
    Ok(())
}

/// Warnings for a complete set: writes that may be missing, and deleted keys that may be back.
pub(super) fn notes(backups: &[Backup], there: &Topology, record_age_max_ms: u64) -> Vec<String> {
    let mut notes = Vec::new();
    for settings in there.buckets.values() {
        let few = there.partition_ids().filter(|partition| {
            let count = owners(backups, there, *partition, settings);
            count.backed_up * 2 <= count.total
        });
        let few = few.count();
        if few > 0 {
            notes.push(format!(
                "{few} partitions of bucket {:?} have backups of too few owners: the latest writes may be \
                missing",
                settings.name
            ));
        }
    }
    let taken = || backups.iter().map(|backup| backup.manifest.taken_ms);
    let apart = taken().max().unwrap_or(0) - taken().min().unwrap_or(0);
    if apart > record_age_max_ms {
        notes.push(format!(
            "the backups were taken {} s apart: keys that were deleted in between may exist again",
            apart / 1_000
        ));
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkeep_base::ids::ClusterId;
    use ringkeep_ring::{Member, Replicas};

    fn topology(cluster: u8, members: u32, n: u8) -> Topology {
        let members = (1..=members)
            .map(|index| Member::named(format!("node{index}")))
            .collect();
        let bucket = BucketSettings::eventual("default", Replicas::Count(n));
        Topology::found(ClusterId([cluster; 16]), [2; 16], 8, bucket, members, true).unwrap()
    }

    fn backup(node: u32, taken_ms: u64, topology: &Topology) -> Backup {
        let cluster = topology.cluster.to_string();
        let manifest = Manifest::new(cluster, node, format!("node{node}"), taken_ms, 0, &[]);
        Backup {
            directory: PathBuf::from(format!("backup-{node}")),
            manifest,
            topology: topology.clone(),
        }
    }

    #[test]
    fn a_partition_that_moved_between_two_backups_is_missed() {
        let before = topology(1, 2, 1);
        let there = topology(1, 3, 1);
        let here = topology(3, 1, 1);
        let whole = [1, 2, 3].map(|node| backup(node, 0, &there));
        check_set(&whole, &there, &here).unwrap();
        assert_eq!(notes(&whole, &there, 30_000), Vec::<String>::new());
        // The third node owned nothing when its backup was taken.
        let torn = [
            backup(1, 0, &there),
            backup(2, 0, &there),
            backup(3, 0, &before),
        ];
        let refused = check_set(&torn, &there, &here).unwrap_err();
        assert!(refused.message().contains("take new ones"), "{refused}");
    }

    #[test]
    fn an_incomplete_or_uneven_set_of_backups_gives_warnings() {
        let there = topology(1, 3, 3);
        let notes = |backups: &[Backup]| notes(backups, &there, 30_000).join("\n");
        assert!(
            notes(&[backup(2, 0, &there)])
                .contains("8 partitions of bucket \"default\" have backups of too few")
        );
        assert_eq!(
            notes(&[backup(2, 0, &there), backup(3, 30_000, &there)]),
            ""
        );
        assert!(
            notes(&[backup(2, 0, &there), backup(3, 31_000, &there)]).contains("taken 31 s apart")
        );
    }
}
