//! Divides `memory_bytes` among the parts of a node, and finds its default for this machine
//! (see `docs/decisions/0048-memory.md`).

use std::fs;
use std::path::Path;

use super::Settings;

const MIB: u64 = 1 << 20;
/// The default of a node with a disk. A node without one takes no more than this for its work.
const USUAL_BYTES: u64 = 512 * MIB;
/// The smallest quota in which the largest record and its copy in a reply find room.
const QUOTA_BYTES_MIN: u64 = 40 * MIB;
/// The memory of a replica of a strong shard that is in use, without its backlog.
const SHARD_BYTES: u64 = 3_000;
/// More shards than all buckets together can have.
const SHARDS_UNLIMITED: u32 = 1 << 30;

/// The shares of `memory_bytes`, in bytes. Together they exceed it, because no load uses all at once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryShares {
    /// The cache for blocks of tables.
    pub block_cache: u64,
    /// One memtable. Up to three more wait for their flush.
    pub memtable: u64,
    /// The keys and values of a node without a disk. They take the place of the cache and the memtables.
    pub data: u64,
    /// The requests and replies of all connections together.
    pub ports: u64,
    /// Those of one connection.
    pub connection: u64,
    /// The sessions of other processes that watch keys or subscribe to channels.
    pub feeds: u64,
    /// The places of those who wait for locks, jobs and elements.
    pub waiters: u64,
    /// The elements of collections that one command holds while it runs.
    pub command: u64,
    /// The large records that small writes have made, until other owners have them.
    pub rewritten: u64,
    /// The keys with pending hints.
    pub hints: u64,
    /// The outcomes of recent writes.
    pub outcomes: u64,
    /// The keys of recent batches. They take up to twice as much while an owner lacks them.
    pub backlogs: u64,
    /// The keys of strong buckets that have changed since they were archived.
    pub unarchived: u64,
    /// The times at which the values of caches were read.
    pub recency: u64,
    /// The deleted keys of eventual buckets that wait for their collection.
    pub collection: u64,
    /// The Merkle trees of one eventual bucket.
    pub trees: u64,
    /// The changed keys of eventual buckets that the archive has yet to read.
    pub unarchived_records: u64,
    /// The lists of all members that make up one page of a scan.
    pub page: u64,
    /// The records of eventual buckets that are on their way to new owners.
    pub moves: u64,
    /// One script of a Redis client, while it runs.
    pub script: u64,
    /// The messages that wait for one other node. Most of their bytes belong to requests, too.
    pub peer: u64,
    /// The growth of the process after which freed memory is returned to the system.
    pub trim_step: u64,
    /// Not bytes: the replicas of strong shards.
    pub shards: u64,
    /// Not bytes: the threads that read a slow disk at the same time. Each has a stack, a heap and a record.
    pub reading_threads: usize,
}

impl Settings {
    /// Divides `memory_bytes`. If it is 0, the result is the same on every machine.
    #[must_use]
    pub fn memory(&self) -> MemoryShares {
        let total = if self.memory_bytes == 0 {
            USUAL_BYTES
        } else {
            self.memory_bytes
        };
        let work = if self.path.is_some() {
            total
        } else {
            total.min(USUAL_BYTES)
        };
        // Three sixteenths are left for the outcomes, the state of shards, messages and compactions.
        let sixteenth = work / 16;
        let storage = &self.storage;
        MemoryShares {
            block_cache: if self.tuning.block_cache_bytes == 0 {
                2 * sixteenth
            } else {
                self.tuning.block_cache_bytes
            },
            memtable: if storage.memtable_bytes == 0 {
                sixteenth.min(4 << 30)
            } else {
                storage.memtable_bytes.max(64 << 10)
            },
            // All but ten sixteenths: the place of the cache (2) and of four memtables (4), and all beyond `work`.
            data: total - 10 * sixteenth,
            ports: (6 * sixteenth).max(QUOTA_BYTES_MIN + 4 * MIB),
            connection: (4 * sixteenth).max(QUOTA_BYTES_MIN),
            feeds: (2 * sixteenth).max(20 * MIB),
            rewritten: sixteenth.max(16 * MIB),
            waiters: sixteenth.max(8 * MIB),
            command: (3 * sixteenth).max(32 * MIB),
            hints: sixteenth.max(MIB),
            outcomes: (sixteenth / 4).max(MIB),
            backlogs: sixteenth.max(4 * MIB),
            unarchived: (sixteenth / 2).max(MIB),
            recency: sixteenth / 4,
            collection: sixteenth.max(MIB),
            trees: sixteenth,
            unarchived_records: sixteenth / 2,
            page: sixteenth,
            script: (4 * sixteenth).clamp(16 * MIB, 64 * MIB),
            moves: 3 * sixteenth,
            peer: (2 * sixteenth).max(16 * MIB),
            trim_step: (2 * sixteenth).max(8 * MIB),
            shards: match (self.tuning.shards, self.memory_bytes) {
                (0, 0) => SHARDS_UNLIMITED.into(),
                (0, _) => (total / 8).max(8 * MIB) / SHARD_BYTES,
                (shards, _) => shards.into(),
            },
            reading_threads: usize::try_from(work / (32 * MIB))
                .unwrap_or(usize::MAX)
                .clamp(2, 512),
        }
    }

    /// Replaces a `memory_bytes` of 0 by the default for this machine or container.
    #[must_use]
    pub fn sized_for_machine(self) -> Self {
        let bytes = cfg!(target_os = "linux").then(|| machine_bytes(Path::new("/")));
        self.sized_for(bytes.flatten())
    }

    fn sized_for(mut self, machine_bytes: Option<u64>) -> Self {
        // Only a bound that the user has chosen refuses buckets. Most of their shards may never be used.
        if self.memory_bytes == 0 && self.tuning.shards == 0 {
            self.tuning.shards = SHARDS_UNLIMITED;
        }
        let quarter = machine_bytes.map_or(USUAL_BYTES, |bytes| (bytes / 4).max(MIB));
        match (self.memory_bytes, &self.path) {
            (0, Some(_)) => Self {
                memory_bytes: quarter.min(USUAL_BYTES),
                ..self
            },
            (0, None) => Self {
                memory_bytes: quarter,
                ..self
            },
            _ => self,
        }
    }
}

/// The memory of the machine, or the lowest limit of this process's control groups. Only Linux tells them.
fn machine_bytes(root: &Path) -> Option<u64> {
    let read = |path: &Path| fs::read_to_string(root.join(path)).unwrap_or_default();
    let total = read(Path::new("proc/meminfo"));
    let total = total
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:")?.trim().strip_suffix(" kB"));
    let mut limits: Vec<u64> = total
        .and_then(|kib| kib.parse::<u64>().ok()?.checked_mul(1 << 10))
        .into_iter()
        .collect();
    for line in read(Path::new("proc/self/cgroup")).lines() {
        let (folder, file, group) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => ("sys/fs/cgroup", "memory.max", group),
            [_, names, group] if names.split(',').any(|name| name == "memory") => {
                ("sys/fs/cgroup/memory", "memory.limit_in_bytes", group)
            }
            _ => continue,
        };
        // A container sees its own group at the top, whatever its name is.
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            limits.extend(
                read(&Path::new(folder).join(group).join(file))
                    .trim()
                    .parse::<u64>()
                    .ok(),
            );
        }
    }
    limits.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        machine_bytes(root.path())
    }

    #[test]
    fn the_default_is_a_quarter_of_the_lowest_limit() {
        let total = (
            "proc/meminfo",
            "MemTotal:        8388608 kB\nMemFree: 1 kB\n",
        );
        let nested = [
            total,
            ("proc/self/cgroup", "0::/pods/one\n"),
            ("sys/fs/cgroup/pods/one/memory.max", "max\n"),
            ("sys/fs/cgroup/pods/memory.max", "1073741824\n"),
        ];
        let older = [
            total,
            ("proc/self/cgroup", "5:cpu:/other\n4:memory:/docker/one\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "536870912\n"),
        ];
        for (files, on_disk, in_memory) in [
            (&[][..], 512, 512),
            (&[total], 512, 2_048),
            (&nested, 256, 256),
            (&older, 128, 128),
        ] {
            let sized = |path| {
                Settings {
                    path,
                    ..Settings::default()
                }
                .sized_for(machine(files))
                .memory_bytes
            };
            assert_eq!(
                [sized(Some("data".into())), sized(None)],
                [on_disk * MIB, in_memory * MIB]
            );
        }
        let given = Settings {
            memory_bytes: 4 << 30,
            ..Settings::default()
        };
        assert_eq!(given.sized_for(machine(&older)).memory_bytes, 4 << 30);
    }

    #[test]
    fn the_shares_fit_into_the_setting() {
        for memory_bytes in [256 * MIB, 512 * MIB, 100 << 30] {
            let shares = |path| {
                Settings {
                    path,
                    memory_bytes,
                    ..Settings::default()
                }
                .memory()
            };
            let work = |one: MemoryShares| one.ports + one.hints + one.outcomes + one.peer;
            let disk = shares(Some("data".into()));
            let none = shares(None);
            assert!(work(disk) + disk.block_cache + 4 * disk.memtable < memory_bytes);
            assert!(work(none) + none.data < memory_bytes);
        }
    }
}
