//! Changes the head in the name of this member. Any member of the head's cluster may do so: each change checks its
//! conditions on the head that it replaces.

use std::sync::Arc;
use std::time::Duration;

use super::access::{expect_archive, foreign_head};
use crate::NodeCore;
use crate::notice;
use ringkeep_archive::{Archive, Head, Mark, Writer};
use ringkeep_base::{BucketId, Error, ErrorKind, Result};
use ringkeep_life::{Life, Member, Phase, Renewal, Roster};
use ringkeep_peers::current;
use ringkeep_ring::{Kind, Topology};
use ringkeep_wire::control::{Peer, decode_topology, encode_topology};

/// Pause after a renewal that has changed nothing.
const IDLE_CLAIM_PAUSE: Duration = Duration::from_millis(100);

/// A change of the head. It may run several times.
pub(super) type HeadChange<'a> = &'a (dyn Fn(&mut Head) -> Result<()> + Send + Sync);

/// This node, and its archive.
#[derive(Clone)]
pub(crate) struct HeadWriter {
    pub(crate) core: Arc<NodeCore>,
    pub(crate) archive: Arc<Archive>,
}

impl HeadWriter {
    pub(crate) fn of(core: &Arc<NodeCore>) -> Option<Self> {
        Some(Self {
            archive: Arc::clone(core.archive_status.archive()?),
            core: Arc::clone(core),
        })
    }

    pub(super) fn topology(&self) -> Result<Arc<Topology>> {
        current(self.core.topology.as_ref())
    }

    pub(super) fn interval(&self) -> Duration {
        Duration::from_millis(self.core.settings.archive_interval_ms)
    }

    /// Whether the cluster has gone on without this member. Its replicas may have keys that were deleted since.
    pub(super) fn is_removed(&self, head: &Head) -> bool {
        let epoch = self.topology().map(|known| known.epoch).unwrap_or_default();
        head.roster.has_removed(&self.core.identity.id, epoch)
    }

    /// Checks that this member may change a head.
    pub(super) fn check_own(&self, head: &Head) -> Result<()> {
        if head.roster.cluster != self.topology()?.cluster {
            return Err(Error::invalid(format!(
                "it belongs to cluster {}, not to this one: give each cluster its own prefix. To continue with its \
         data, start all nodes on empty directories",
                head.roster.cluster
            )));
        }
        if head.roster.verdict_on(&self.core.identity.id).is_some() {
            return Err(Error::new(
                ErrorKind::QuorumUnavailable,
                "the other members have declared this one dead",
            ));
        }
        self.check_directory(head)
    }

    /// Takes the topology of a head, if this member has missed it. Its own may name owners that have given their data away.
    pub(super) async fn catch_up_with(&self, head: &Head) -> Result<()> {
        self.core.topology.catch_up(head.roster.epoch).await;
        if !self.core.topology.is_behind(head.roster.epoch) {
            return Ok(());
        }
        self.check_own(head)?;
        let later = decode_topology(&head.topology)?;
        let mut peers = Vec::new();
        for member in &head.roster.members {
            peers.extend(later.member_with_id(&member.id).map(|known| Peer {
                number: known.number,
                address: member.address.clone(),
                start: 0,
            }));
        }
        self.core.topology.learn(later).await?;
        for peer in &peers {
            self.core.topology.take_peer(peer);
        }
        Ok(())
    }

    /// Creates the archive for this cluster, unless it exists. Returns its head.
    pub(super) async fn read_or_create(&self) -> Result<Arc<Head>> {
        let head = match self.archive.read_head().await? {
            Some(head) => head,
            None => self.create().await?,
        };
        if foreign_head(&self.core, &self.archive).is_none() {
            expect_archive(&self.core, head.created_ms);
        }
        Ok(head)
    }

    async fn create(&self) -> Result<Arc<Head>> {
        if self.topology()?.opening {
            self.check_founders_agree(None).await?;
        } else {
            self.expect_what_others_find().await?;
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
            roster: Roster {
                cluster: topology.cluster,
                ..Roster::default()
            },
            origin: topology.origin,
            generation: topology.generation,
            partitions: topology.partitions,
            strong_ms: complete_ms,
            eventual_ms: complete_ms,
            ..Head::default()
        };
        self.stamp(&mut head)?;
        let head = self.archive.create(head).await?;
        if topology.opening && head.roster.cluster == topology.cluster {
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

    /// Records that this member is there.
    pub(crate) async fn resume(&self) -> Result<Arc<Head>> {
        let resume = |head: &mut Head| {
            self.forget_roots_after_gap(head);
            Ok(())
        };
        self.change(&resume).await
    }

    /// After a gap, a copy may be back at an earlier root, so these no longer count.
    fn forget_roots_after_gap(&self, head: &mut Head) {
        if self.has_gap(head) {
            for mark in head.marks.values_mut() {
                if let Mark::Roots(roots) = mark {
                    roots.truncate(1);
                }
            }
        }
    }

    /// Makes or renews a claim, unless another node just has. Returns the head afterwards.
    pub(crate) async fn claim(&self, renewal: &Renewal) -> Result<Option<Arc<Head>>> {
        let claim = |head: &mut Head| {
            let before = head.roster.claim.clone();
            if self
                .topology()
                .is_ok_and(|known| known.cluster == head.roster.cluster)
            {
                self.stamp(head)?;
            }
            self.forget_roots_after_gap(head);
            if head.roster.renew(renewal, self.core.env.random()) || head.roster.claim != before {
                return Ok(());
            }
            Err(Error::new(
                ErrorKind::Canceled,
                "the claim needs no renewal",
            ))
        };
        match self.archive.change(&claim).await {
            Err(error) if error.kind() == ErrorKind::Canceled => {
                // The same head calls for the same renewal, so this would repeat without a pause.
                self.core.env.sleep(IDLE_CLAIM_PAUSE).await;
                Ok(self.archive.known_head())
            }
            written => written.map(Some),
        }
    }

    /// Brings the description of the cluster up to date.
    pub(super) fn stamp(&self, head: &mut Head) -> Result<()> {
        self.check_own(head)?;
        let NodeCore {
            env,
            settings,
            identity,
            hlc,
            life,
            ..
        } = &*self.core;
        head.name.clone_from(&settings.cluster_name);
        head.roster.seeds.clone_from(&life.config.seeds);
        head.time = head.time.max(hlc.read(env.reading()));
        head.writer = Writer {
            id: identity.id.clone(),
            start: identity.start,
            nonce: identity.nonce,
        };
        let topology = self.topology()?;
        head.version = head.version.max(topology.version);
        // A member with an old topology must not drop a new bucket, and a new cluster has its buckets from the head.
        let awaits_buckets = topology.opening && head.restore.is_some();
        if topology.epoch >= head.roster.epoch && !awaits_buckets {
            self.stamp_buckets(head, &topology);
        }
        if topology.epoch >= head.roster.epoch {
            head.topology = encode_topology(&topology);
        }
        let members = self.members(head, &topology);
        head.roster
            .describe(topology.epoch, topology.forced, members);
        self.note_returns(head, &topology);
        head.roster.worked_ms = head.roster.worked_ms.max(life.look(Life::worked_ms));
        if life.phase() != Phase::Yielding {
            head.roster
                .note_write(&identity.id, life.look(Life::has_majorities));
        }
        Ok(())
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
            let before = head.roster.member(&member.id);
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
        for member in &mut head.roster.members {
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
        head.unfinished_restores.clone_from(&topology.restoring);
        head.lost.clone_from(&topology.lost);
        head.marks
            .retain(|shard, _| self.kind_of(topology, shard.bucket).is_some());
    }

    /// The kind of a bucket. `None` if its data is not archived.
    pub(super) fn kind_of(&self, topology: &Topology, bucket: BucketId) -> Option<Kind> {
        let bucket = topology.buckets.get(&bucket)?;
        let is_archived = bucket.max_bytes.is_none() || self.core.settings.archive_caches;
        is_archived.then_some(bucket.kind)
    }
}
