//! A node's current problems, such as a full disk or a wrong clock. Status, `/ready`, logs, events and
//! metrics all use this list. Members share their problems by gossip, so each node can show those of all.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::Instant;

use super::NodeClock;
use crate::archive::ArchiveStatus;
use crate::life::{SetAside, SharedLife};
use crate::lifecycle::{NodeContext, Serving};
use crate::topology::NodeTopology;
use ringkeep_base::env::Env;
use ringkeep_base::events::{EventKind, Events};
use ringkeep_base::ids::{NodeNumber, PartitionId};
use ringkeep_base::sync::Mutex;
use ringkeep_engines::{has_lost_data, has_pending_damage};
use ringkeep_membership::state::LifeReport;
use ringkeep_peers::{Peers, TopologySource};
use ringkeep_ring::Topology;
use ringkeep_storage::Engine;
use ringkeep_strong::{Caches, Lag};

/// How long contact with another cluster counts as a problem. It is renewed as long as the contact continues.
const FOREIGN_CONTACT_TTL: Duration = Duration::from_secs(30);
/// A member that is up, but has answered no request for this long, is reported.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(5);

/// A certificate with fewer days left is a problem.
const EXPIRY_DAYS: u64 = 14;
/// A node without a disk warns once its data has taken this much of its room.
const MEMORY_LOW_PERCENT: u64 = 80;

/// The texts of the problems with which a member stores no writes. Gossip carries only the texts.
const DISK_FULL: &str =
    "the disk is full: reads and deletes work, writes fail. Free some space, or add more";
const MEMORY_FULL: &str =
    "the memory is full: reads and deletes work, writes fail. Delete keys, or raise memory_bytes";
const DISK_FAILING: &str =
    "the disk has failed: this node stores no more data. Check the disk, then restart the node";
const DISK_HANGING: &str = "the disk does not answer: other nodes take over the writes of this one, if there are any. Check the disk";
const DISK_SLOW: &str = "the disk is too slow: the other members cannot wait for its syncs. Check the disk, or \
    raise timeouts.peer_ms and timeout_ms on all members";
/// The start of the problem of a member whose disk fails to read.
const DISK_UNREADABLE: &str = "the disk fails to read a table";
/// The end of the problem of a faulty disk that may have the only copy of some writes.
const UNCONFIRMED_WRITES: &str = ". It has writes that other owners lack";

/// The end of an error with a long path. Gossip refuses a problem above 512 bytes.
fn end_of(message: &str) -> &str {
    const BYTES_MAX: usize = 230;
    let mut starts = message.len().saturating_sub(BYTES_MAX)..message.len();
    starts
        .find_map(|start| message.get(start..))
        .unwrap_or_default()
}

/// Whether a member with this problem refuses writes.
pub(super) fn refuses_writes(problem: &str) -> bool {
    [DISK_FULL, MEMORY_FULL].contains(&problem) || problem.starts_with(DISK_FAILING)
}

/// Whether a member with this problem cannot even store a topology.
pub(crate) fn is_disk_unwritable(problem: &str) -> bool {
    problem.starts_with(DISK_FAILING) || problem.starts_with(DISK_HANGING)
}

/// Whether the disk of a member with this problem has failed, hangs, is too slow, or cannot read a table.
pub(crate) fn is_disk_fault(problem: &str) -> bool {
    is_disk_unwritable(problem)
        || problem.starts_with(DISK_SLOW)
        || problem.starts_with(DISK_UNREADABLE)
}

/// Whether a member with this problem has a faulty disk, which may have the only copy of some writes.
pub(crate) fn has_unconfirmed_writes(problem: &str) -> bool {
    problem.ends_with(UNCONFIRMED_WRITES)
}

/// A kind of problem.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum ProblemKind {
    /// The disk is full, so only reads and deletes work. Or it is too full for caches.
    DiskFull,
    /// A node without a disk has little memory left for data.
    MemoryLow,
    /// The disk failed to store data.
    DiskFailing,
    /// The disk has not answered for seconds, or answers too late for the other members.
    DiskHanging,
    /// The system clock differs from the other members' clocks.
    ClockWrong,
    /// Some partitions have fewer complete copies than their buckets require.
    ReplicasMissing,
    /// Replicas lack writes: this node's own, those of shards that it leads, or those for which it holds hints.
    ReplicasBehind,
    /// Some partitions lost all replicas in a removal or a recovery.
    DataLost,
    /// A restore runs or was interrupted, so keys may be missing.
    RestoreUnfinished,
    /// The archive fails, or lacks more writes than usual.
    ArchiveBehind,
    /// This node has another archive than its cluster, or cannot read it.
    ArchiveUnusable,
    /// The process is close to its limit of file descriptors.
    DescriptorsLow,
    /// The certificate expires soon.
    CertificateExpires,
    /// Data on disk was damaged.
    DiskDamaged,
    /// A node of another cluster answers at a member's address, or expects this node in its own cluster.
    TwoClusters,
    /// A member sends gossip, but answers no requests of this node.
    MemberUnreachable,
    /// Records of eventual buckets are refused, because they travel too long.
    LinkSlow,
}

impl ProblemKind {
    /// All kinds.
    pub(super) const ALL: [Self; 17] = [
        Self::DiskFull,
        Self::MemoryLow,
        Self::DiskFailing,
        Self::DiskHanging,
        Self::ClockWrong,
        Self::ReplicasMissing,
        Self::ReplicasBehind,
        Self::DataLost,
        Self::RestoreUnfinished,
        Self::ArchiveBehind,
        Self::ArchiveUnusable,
        Self::DescriptorsLow,
        Self::CertificateExpires,
        Self::DiskDamaged,
        Self::TwoClusters,
        Self::MemberUnreachable,
        Self::LinkSlow,
    ];

    /// The name in metrics and events.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::DiskFull => "disk_full",
            Self::MemoryLow => "memory_low",
            Self::DiskFailing => "disk_failing",
            Self::DiskHanging => "disk_hanging",
            Self::ClockWrong => "clock_wrong",
            Self::ReplicasMissing => "replicas_missing",
            Self::ReplicasBehind => "replicas_behind",
            Self::DataLost => "data_lost",
            Self::RestoreUnfinished => "restore_unfinished",
            Self::ArchiveBehind => "archive_behind",
            Self::ArchiveUnusable => "archive_unusable",
            Self::DescriptorsLow => "descriptors_low",
            Self::CertificateExpires => "certificate_expires",
            Self::DiskDamaged => "disk_damaged",
            Self::TwoClusters => "two_clusters",
            Self::MemberUnreachable => "member_unreachable",
            Self::LinkSlow => "link_slow",
        }
    }

    /// Whether clients should prefer other members for now.
    pub(super) fn keeps_from_serving(self) -> bool {
        matches!(self, Self::DiskFull | Self::DiskFailing)
    }

    /// Whether it is a problem of the whole cluster. Each member detects it, so none reports it for others.
    pub(super) fn is_common(self) -> bool {
        matches!(
            self,
            Self::ReplicasMissing | Self::DataLost | Self::RestoreUnfinished | Self::ArchiveBehind
        )
    }
}

/// Problems by kind, each with a sentence that says what to do.
pub(crate) type Problems = BTreeMap<ProblemKind, String>;

/// The contact with members of other clusters.
#[derive(Clone, Debug)]
struct ForeignContact {
    /// The address of the last one.
    address: String,
    first: Instant,
    last: Instant,
}

/// Finds this node's problems.
#[derive(Debug)]
pub(crate) struct ProblemMonitor {
    env: Env,
    engine: Arc<dyn Engine>,
    peers: Arc<Peers>,
    topology: Arc<NodeTopology>,
    clock: Arc<NodeClock>,
    events: Arc<Events>,
    archive_status: Arc<ArchiveStatus>,
    serving: Arc<OnceLock<Serving>>,
    life: Arc<SharedLife>,
    set_aside: Arc<SetAside>,
    foreign: Mutex<Option<ForeignContact>>,
    /// Problems that were already logged and published as events.
    published: Mutex<Problems>,
    /// The most bytes that running copies had left, and when.
    copying: Mutex<Option<(u64, Instant)>>,
}

impl ProblemMonitor {
    pub(crate) fn new(context: &NodeContext, topology: &Arc<NodeTopology>) -> Self {
        Self {
            env: context.env.clone(),
            engine: Arc::clone(&context.engine),
            peers: Arc::clone(&context.peers),
            topology: Arc::clone(topology),
            clock: Arc::clone(&context.clock),
            events: Arc::clone(&context.events),
            archive_status: Arc::clone(&context.archive_status),
            serving: Arc::clone(&context.serving),
            life: Arc::clone(&context.life),
            set_aside: Arc::clone(&context.set_aside),
            foreign: Mutex::default(),
            published: Mutex::default(),
            copying: Mutex::default(),
        }
    }

    /// Returns the current problems.
    pub(crate) fn current(&self) -> Problems {
        let mut found = Problems::new();
        let stats = self.engine.stats();
        let caches = self
            .serving
            .get()
            .map(|serving| &serving.strong.replicas.caches);
        if stats.is_full {
            let text = if stats.memory_percent >= Some(100) {
                MEMORY_FULL
            } else {
                DISK_FULL
            };
            found.insert(ProblemKind::DiskFull, text.to_owned());
        } else if stats.memory_percent >= Some(MEMORY_LOW_PERCENT) {
            let text = "the memory is nearly full, and writes will fail soon: delete keys, or raise memory_bytes";
            found.insert(ProblemKind::MemoryLow, text.to_owned());
        } else if caches.is_some_and(Caches::has_refused_lately) {
            let text = "the disk is nearly full: writes to caches have failed. Free some space, or add more";
            found.insert(ProblemKind::DiskFull, text.to_owned());
        }
        if stats.is_failing {
            found.insert(ProblemKind::DiskFailing, DISK_FAILING.to_owned());
        } else if self.engine.is_hanging() {
            found.insert(ProblemKind::DiskHanging, DISK_HANGING.to_owned());
        } else if self.topology.is_disk_too_slow() {
            found.insert(ProblemKind::DiskHanging, DISK_SLOW.to_owned());
        }
        if let Some(text) = self.clock.problem() {
            found.insert(ProblemKind::ClockWrong, text);
        }
        if let Some(topology) = self.topology.current() {
            self.add_common(&topology, &mut found);
            if let Some(text) = self.unreachable_member(&topology) {
                found.insert(ProblemKind::MemberUnreachable, text);
            }
            if let Some(serving) = self.serving.get()
                && let Some(error) = serving.eventual.slow_link(&topology)
            {
                found.insert(ProblemKind::LinkSlow, error.message().to_owned());
            }
            let lag = self
                .serving
                .get()
                .map(|serving| serving.strong.maintenance.lag())
                .unwrap_or_default();
            let hints = self
                .serving
                .get()
                .map(|serving| serving.eventual.behind(&topology))
                .unwrap_or_default();
            if let Some(text) = lag_text(&lag, &hints, self.time_left(lag.bytes), &topology) {
                found.insert(ProblemKind::ReplicasBehind, text);
            }
        }
        if self.peers.pool().lacks_descriptors() {
            let text = "the process has few file descriptors left and refuses connections: raise its limit (ulimit -n)";
            found.insert(ProblemKind::DescriptorsLow, text.to_owned());
        }
        if let Some(text) = self.certificate_problem() {
            found.insert(ProblemKind::CertificateExpires, text);
        }
        let has_lost = has_lost_data(self.engine.as_ref());
        if let Some(error) = self.engine.read_failure() {
            let loss = if has_lost {
                ". Earlier damage may have lost keys, which the log names"
            } else {
                ""
            };
            let text = format!(
                "{DISK_UNREADABLE}: {}. The file is kept, and other members serve its keys, if they can. Check the disk{loss}",
                end_of(error.message())
            );
            found.insert(ProblemKind::DiskDamaged, text);
        } else if has_lost {
            let text = "data on the disk was damaged, and may have had no other copy. The log names the keys. \
                Check the disk. Load the archive or a backup with \"ringkeep cluster restore --bucket NAME --into NEW\". If that \
                fails or lacks them, add --at with a time before the damage. Copy the keys back, then run \"ringkeep cluster repair\"";
            found.insert(ProblemKind::DiskDamaged, text.to_owned());
        } else if stats.suspects_damage || !self.has_repaired(stats.damages) {
            let text = "data on the disk was damaged: it is restored from other members that have it. The \
                log names the keys. Check the disk";
            found.insert(ProblemKind::DiskDamaged, text.to_owned());
        }
        self.add_unconfirmed_writes(&mut found);
        if let Some(address) = self.foreign_address() {
            let text = format!(
                "the node at {address} belongs to another cluster, but was expected in this one: back up both \
                clusters. Then restart the nodes of the one that you give up on empty directories, with seeds of the other"
            );
            found.insert(ProblemKind::TwoClusters, text);
        }
        found
    }

    fn add_unconfirmed_writes(&self, found: &mut Problems) {
        let fault = found.values_mut().find(|text| is_disk_fault(text));
        if let (Some(fault), Some(serving)) = (fault, self.serving.get())
            && serving.eventual.has_unconfirmed_writes()
        {
            fault.push_str(UNCONFIRMED_WRITES);
        }
    }

    /// Whether other members have restored all that this many damaged places have cost.
    fn has_repaired(&self, damages: u64) -> bool {
        let serving = self.serving.get();
        let marked = serving.map_or(0, |serving| serving.damages_marked.load(Ordering::Acquire));
        // In this order, because damage is only pending once it is marked.
        marked >= damages && !has_pending_damage(self.engine.as_ref())
    }

    fn unreachable_member(&self, topology: &Topology) -> Option<String> {
        let is_unreachable = |(node, time): &(NodeNumber, Duration)| {
            *time >= UNREACHABLE_AFTER
                && self.topology.state_of(*node) == "up"
                && !topology.departing.contains_key(node)
        };
        let (number, _) = self.topology.missed().into_iter().find(is_unreachable)?;
        let id = &topology.members.get(&number)?.id;
        let address = self.peers.address(number)?;
        Some(format!(
            "{id} (n{number}) runs, but cannot be reached at {address}: open that port, or correct its advertise or the MTU"
        ))
    }

    /// Notes that this many bytes are left to copy, and returns how long that takes at the speed so far.
    fn time_left(&self, bytes: u64) -> Option<Duration> {
        let mut copying = self.copying.lock();
        let now = self.env.now();
        if bytes == 0 {
            *copying = None;
        } else if copying.is_none_or(|(most, _)| most < bytes) {
            *copying = Some((bytes, now));
        }
        let (most, began) = (*copying)?;
        let elapsed_ms = u64::try_from(now.saturating_duration_since(began).as_millis()).ok()?;
        elapsed_ms
            .saturating_mul(bytes)
            .checked_div(most - bytes)
            .map(Duration::from_millis)
    }

    /// Adds the problems of the whole cluster, and those of the archive.
    fn add_common(&self, topology: &Topology, found: &mut Problems) {
        let down = self.peers.down();
        let mut lacking = self.topology.lacking(self.serving.get());
        lacking.retain(|node, _| !down.contains(node));
        let recovering = lacking.into_values().flat_map(|report| report.recovering);
        let recovering = BTreeSet::from_iter(recovering);
        let short = partitions_short(topology).max(recovering.len());
        if short > 0 {
            let mut text = format!(
                "{short} partitions lack a complete replica: do not stop a node until they are repaired"
            );
            if topology.waivers().needs_waiver_in(recovering) {
                text.push_str(
                    ". Some have also lost an owner. They go on once their other owners, most voters and the archive, \
                    if there is one, answer",
                );
            }
            found.insert(ProblemKind::ReplicasMissing, text);
        }
        if !topology.lost.is_empty() {
            let text = format!(
                "{} partitions lost all replicas, or had incomplete ones, in a removal, a recovery or a leave: if writes are missing, load an \
                earlier point or a backup with \"ringkeep cluster restore\", and --into or --replace. Then run \"ringkeep cluster repair\"",
                topology.lost.len()
            );
            found.insert(ProblemKind::DataLost, text);
        }
        if !topology.loads().is_loading_any() {
            if let Some(text) = self.archive_status.problem() {
                found.insert(ProblemKind::ArchiveBehind, text);
            } else if let Some(text) = self.archive_status.own_problem() {
                found.insert(ProblemKind::ArchiveUnusable, text);
            }
        }
        if !topology.restoring.is_empty() {
            let text = "a restore has not finished, so keys may be missing: wait for it. If it was \
                interrupted, run \"ringkeep cluster restore\" again with the same bucket and prefix, and with --replace. \
                To give it up, run \"ringkeep cluster repair\"";
            found.insert(ProblemKind::RestoreUnfinished, text.to_owned());
        }
    }

    /// Records that a node of another cluster answered at a member's address.
    pub(crate) fn meet_foreign(&self, address: String) {
        let last = self.env.now();
        let mut foreign = self.foreign.lock();
        let ongoing = foreign
            .take()
            .filter(|contact| last < contact.last + FOREIGN_CONTACT_TTL);
        let first = ongoing.map_or(last, |contact| contact.first);
        *foreign = Some(ForeignContact {
            address,
            first,
            last,
        });
    }

    /// The address of a member of another cluster, if an operator has to act. Ephemeral members with an archive
    /// first get time to settle which cluster gives way.
    fn foreign_address(&self) -> Option<String> {
        let ForeignContact {
            address,
            first,
            last,
        } = self.foreign.lock().clone()?;
        let config = &self.life.config;
        let may_heal =
            config.is_ephemeral && config.has_archive && last < first + 2 * config.times.absence;
        (!may_heal && self.env.now() < last + FOREIGN_CONTACT_TTL).then_some(address)
    }

    /// The phase of this node, for its own status and that of the others.
    pub(crate) fn life(&self) -> LifeReport {
        let set_aside = match self.topology.standing.check_not_saving() {
            Ok(()) => self.set_aside.note().unwrap_or_default(),
            Err(error) => error.message().to_owned(),
        };
        LifeReport {
            phase: self.life.phase().name().to_owned(),
            waits_for: self.life.waits_for().unwrap_or_default(),
            set_aside,
        }
    }

    fn certificate_problem(&self) -> Option<String> {
        let expires_ms = self.peers.pool().certificate_expires_ms()?;
        let left_ms = expires_ms.saturating_sub(self.env.unix_ms());
        let days = left_ms / 86_400_000;
        (days < EXPIRY_DAYS).then(|| {
            format!(
                "the certificate expires in {days} days: replace its file. The node loads the new one \
                without a restart"
            )
        })
    }

    /// Logs and publishes the problems that began or ended since the last call.
    pub(crate) fn publish_changes(&self) {
        let mut now = self.current();
        // This is normal after each start and each join, and ends by itself.
        now.remove(&ProblemKind::ReplicasBehind);
        let me = self.topology.number();
        let before = std::mem::replace(&mut *self.published.lock(), now.clone());
        for (kind, text) in now.iter().filter(|(kind, _)| !before.contains_key(kind)) {
            tracing::warn!(target: "ringkeep::problems", problem = kind.name(), "{text}");
            let detail = format!("{}: {text}", kind.name());
            self.events
                .publish(self.env.unix_ms(), EventKind::ProblemBegan, me, detail);
        }
        for kind in before.keys().filter(|kind| !now.contains_key(kind)) {
            tracing::info!(target: "ringkeep::problems", problem = kind.name(), "problem solved");
            self.events
                .publish(self.env.unix_ms(), EventKind::ProblemEnded, me, kind.name());
        }
    }
}

/// The problems to share with other members.
pub(crate) fn shared_problems(mut problems: Problems) -> Vec<String> {
    problems.retain(|kind, _| !kind.is_common());
    problems.into_values().collect()
}

/// Describes the replicas that are behind, if there are any.
fn lag_text(
    lag: &Lag,
    hints: &BTreeMap<NodeNumber, u64>,
    time_left: Option<Duration>,
    topology: &Topology,
) -> Option<String> {
    let name = |number| {
        let id = topology
            .members
            .get(number)
            .map_or("", |member| member.id.as_str());
        format!("{id} (n{number})")
    };
    let mut places = Vec::new();
    if lag.own > 0 {
        places.push(format!("{} on this node", lag.own));
    }
    for (number, count) in &lag.followers {
        places.push(format!("{count} on {}", name(number)));
    }
    for (number, count) in hints {
        places.push(format!("{count} hints for {}", name(number)));
    }
    if places.is_empty() {
        return None;
    }
    let estimate = match (lag.bytes / 1_000_000, time_left) {
        (0, _) => String::new(),
        (megabytes, None) => format!("; about {megabytes} MB are left to copy"),
        (megabytes, Some(time)) => format!(
            "; about {megabytes} MB and {} s are left",
            time.as_secs() + 1
        ),
    };
    let places = places.join(", ");
    Some(format!(
        "replicas are behind: {places}{estimate}. Run \"ringkeep wait\" before you stop a node"
    ))
}

/// Counts partitions that gain owners in a move and do not have them yet.
fn partitions_short(topology: &Topology) -> usize {
    if !topology.move_plan().is_moving() {
        return 0;
    }
    let is_short = |partition: &PartitionId| {
        topology.buckets_in(*partition).any(|bucket| {
            let replicas = topology.replica_set(*partition, bucket);
            replicas.present().len() < replicas.following().len()
        })
    };
    topology.partition_ids().filter(is_short).count()
}
