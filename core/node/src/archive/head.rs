//! Changes the head in the name of this member. Any member of the head's cluster may do so: each change checks its
//! conditions on the head that it replaces.

use std::sync::Arc;
use std::time::Duration;

use crate::NodeCore;
use crate::ephemeral::notice;
use ringkeep_archive::{Archive, Head, Mark, Member, State, Writer};
use ringkeep_base::{BucketId, Error, NodeNumber, Result};
use ringkeep_peers::current;
use ringkeep_ring::{Kind, Topology, majority};

/// A change of the head. It may run several times.
pub(super) type HeadChange<'a> = &'a (dyn Fn(&mut Head) -> Result<()> + Send + Sync);

/// This node, and its archive.
#[derive(Clone)]
pub(super) struct HeadWriter {
    pub(super) core: Arc<NodeCore>,
    pub(super) archive: Arc<Archive>,
}

/// Whether all members have closed after their last upload, so that no newer data exists anywhere.
pub(super) fn is_closed(head: &Head) -> bool {
    let has_closed = |member: &Member| member.closed_start.is_some();
    head.members.iter().all(has_closed)
}

pub(super) fn is_restoring(head: &Head) -> bool {
    matches!(head.state, State::Restoring { .. })
}

impl HeadWriter {
    pub(super) fn of(core: &Arc<NodeCore>) -> Option<Self> {
        Some(Self {
            archive: core.archive_status.archive.clone()?,
            core: Arc::clone(core),
        })
    }

    pub(super) fn topology(&self) -> Result<Arc<Topology>> {
        current(self.core.topology.as_ref())
    }

    pub(super) fn interval(&self) -> Duration {
        Duration::from_millis(self.core.settings.archive_interval_ms)
    }

    pub(super) fn silence(&self) -> Duration {
        Duration::from_millis(self.core.settings.archive_silence_ms)
    }

    /// Whether a later cluster has taken the archive over from this one.
    pub(super) fn is_succeeded(&self, head: &Head) -> bool {
        self.topology()
            .is_ok_and(|topology| head.predecessors.contains(&topology.cluster))
    }

    /// Whether the cluster has gone on without this member. Its replicas may have keys that were deleted since.
    pub(super) fn is_removed(&self, head: &Head) -> bool {
        let is_listed = |member: &Member| member.id == self.core.identity.id;
        let is_later = self.topology().is_ok_and(|known| head.epoch >= known.epoch);
        is_later && !head.members.iter().any(is_listed)
    }

    /// Checks that this member may change a head.
    pub(super) fn check_own(&self, head: &Head) -> Result<()> {
        if head.cluster != self.topology()?.cluster {
            return Err(Error::invalid(format!(
                "it belongs to cluster {}, not to this one: give each cluster its own prefix. To continue with its \
                data, start all nodes on empty directories",
                head.cluster
            )));
        }
        self.check_directory(head)
    }

    /// Creates the archive for this cluster, unless it exists. Returns its head.
    pub(super) async fn read_or_create(&self) -> Result<Arc<Head>> {
        if let Some(head) = self.archive.read_head().await? {
            return Ok(head);
        }
        let topology = self.topology()?;
        // A cluster that has served nobody lacks nothing.
        let complete_ms = topology.opening.then(|| self.core.env.unix_ms());
        if topology.opening && topology.generation > 1 {
            return Err(Error::corrupt(
                "it has disappeared during the restore: bring its objects back",
            ));
        }
        let mut head = Head {
            created_ms: self.core.env.unix_ms(),
            cluster: topology.cluster,
            origin: topology.origin,
            generation: topology.generation,
            partitions: topology.partitions,
            strong_ms: complete_ms,
            eventual_ms: complete_ms,
            ..Head::default()
        };
        self.stamp(&mut head)?;
        let head = self.archive.create(head).await?;
        if topology.opening && head.cluster == topology.cluster {
            let url = self.core.settings.archive.as_deref().unwrap_or_default();
            notice::info(&format!(
                "there was no archive at {url}, so the cluster starts empty, and creates it"
            ));
        }
        Ok(head)
    }

    /// Changes the head, if it is this cluster's.
    pub(super) async fn change(&self, change: HeadChange<'_>) -> Result<Arc<Head>> {
        let stamped = |head: &mut Head| {
            self.stamp(head)?;
            change(head)
        };
        self.archive.change(&stamped).await
    }

    /// Whether the cluster may have run without the archive for so long that it has collected new tombstones.
    pub(super) fn has_gap(&self, head: &Head) -> bool {
        let unwritten_ms = self.core.env.unix_ms().saturating_sub(head.written_ms);
        unwritten_ms > self.core.settings.limits.record_age_ms
    }

    /// Records that this member is there. After a gap, a copy may be back at an earlier root, so these no longer count.
    pub(super) async fn resume(&self) -> Result<()> {
        let forget_roots = |head: &mut Head| {
            if self.has_gap(head) {
                for mark in head.marks.values_mut() {
                    if let Mark::Roots(roots) = mark {
                        roots.truncate(1);
                    }
                }
            }
            Ok(())
        };
        self.change(&forget_roots).await.map(drop)
    }

    /// Brings the description of the cluster up to date.
    pub(super) fn stamp(&self, head: &mut Head) -> Result<()> {
        self.check_own(head)?;
        let NodeCore {
            env,
            settings,
            identity,
            hlc,
            ..
        } = &*self.core;
        head.name.clone_from(&settings.cluster_name);
        head.silence_ms = settings.archive_silence_ms;
        head.time = head.time.max(hlc.read(env.reading()));
        head.writer = Writer {
            id: identity.id.clone(),
            start: identity.start,
            nonce: identity.nonce,
        };
        let topology = self.topology()?;
        head.version = head.version.max(topology.version);
        // A member with an old topology must not drop a new bucket.
        if topology.epoch >= head.epoch {
            head.epoch = topology.epoch;
            head.members = self.members(head, &topology);
            if !is_restoring(head) {
                self.stamp_buckets(head, &topology);
            }
        }
        self.note_returns(head, &topology);
        // `beat` counts the writes with all majorities. Such a write also reopens an abandoned head.
        if self.is_working() {
            head.beat += 1;
            if head.state == State::Abandoned {
                head.state = State::Open;
                for member in &mut head.members {
                    member.closed_start = None;
                }
            }
        }
        Ok(())
    }

    /// Whether the cluster has all majorities. Just after its start, a member may take dead ones for up.
    fn is_working(&self) -> bool {
        let is_sure = self.uptime() >= self.silence() / 9 && !self.core.gate.is_closed();
        is_sure && self.has_majorities(Duration::ZERO)
    }

    /// For how long this process has been a member.
    pub(super) fn uptime(&self) -> Duration {
        let Ok(serving) = self.core.serving() else {
            return Duration::ZERO;
        };
        self.core.env.now().saturating_duration_since(serving.since)
    }

    fn members(&self, head: &Head, topology: &Topology) -> Vec<Member> {
        let peers = self.core.topology.known_peers();
        let watermarks = self.core.archive_status.watermarks.lock();
        let mut members = Vec::new();
        for (number, member) in &topology.members {
            if topology.is_removed(*number) {
                continue;
            }
            let peer = peers.iter().find(|peer| peer.number == *number);
            let before = head.members.iter().find(|before| before.id == member.id);
            let address = peer.map(|peer| &peer.address);
            let address = address.or(before.map(|before| &before.address));
            let recorded_ms = before.map(|before| before.watermark_ms);
            let raised_ms = watermarks.of(head, *number);
            members.push(Member {
                id: member.id.clone(),
                address: address.cloned().unwrap_or_default(),
                is_ephemeral: member.ephemeral,
                closed_start: before.and_then(|before| before.closed_start),
                watermark_ms: recorded_ms.max(raised_ms).unwrap_or(0),
            });
        }
        members
    }

    /// Finds the members that have started again since they closed.
    fn note_returns(&self, head: &mut Head, topology: &Topology) {
        let peers = self.core.topology.known_peers();
        for member in &mut head.members {
            let number = topology.member_with_id(&member.id).map(|one| one.number);
            let start = if member.id == self.core.identity.id {
                Some(self.core.identity.start)
            } else {
                let peer = peers.iter().find(|peer| Some(peer.number) == number);
                peer.map(|peer| peer.start)
            };
            if start > member.closed_start {
                member.closed_start = None;
            }
        }
    }

    fn stamp_buckets(&self, head: &mut Head, topology: &Topology) {
        head.buckets = topology.archived_buckets();
        head.next_bucket = topology.next_bucket;
        head.uses_redis = topology.uses_redis;
        head.unfinished_restore = topology.restoring;
        head.marks
            .retain(|shard, _| self.kind_of(topology, shard.bucket).is_some());
    }

    /// The kind of a bucket. `None` if its data is not archived.
    pub(super) fn kind_of(&self, topology: &Topology, bucket: BucketId) -> Option<Kind> {
        let bucket = topology.buckets.get(&bucket)?;
        let is_archived = bucket.max_bytes.is_none() || self.core.settings.archive_caches;
        is_archived.then_some(bucket.kind)
    }

    /// The members that this node has missed for at least this long.
    pub(super) fn missed_for(&self, time: Duration) -> Vec<NodeNumber> {
        let missed = self.core.topology.missed().into_iter();
        let long = missed.filter(|(_, missed_for)| *missed_for >= time);
        long.map(|(node, _)| node).collect()
    }

    /// Whether the voters and the owners of each shard have a majority without the members missed for this long.
    pub(super) fn has_majorities(&self, missed_for: Duration) -> bool {
        let Ok(topology) = self.topology() else {
            return false;
        };
        let missed = self.missed_for(missed_for);
        if missed.is_empty() {
            return true;
        }
        let has_majority = |nodes: &[NodeNumber]| {
            let present = nodes.iter().filter(|node| !missed.contains(node));
            present.count() >= majority(nodes.len())
        };
        let has_owners = |partition| {
            let buckets = topology.kinds(partition);
            buckets
                .iter()
                .all(|bucket| has_majority(&topology.leaders(partition, bucket)))
        };
        has_majority(&topology.voters) && topology.partition_ids().all(has_owners)
    }
}
