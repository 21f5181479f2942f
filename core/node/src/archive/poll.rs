//! Asks all members which of their replicas differ from the marks. A majority of a shard's owners has each
//! acknowledged write. So if a majority has nothing new, the shard is unchanged, and needs no leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::head::HeadWriter;
use super::requests::ask_member;
use ringkeep_base::ids::Epoch;
use ringkeep_base::{Error, ErrorKind, NodeNumber, Result};
use ringkeep_ring::preference::Nodes;
use ringkeep_ring::shard::ShardId;
use ringkeep_ring::{Kind, Topology, majority};
use ringkeep_wire::control::{self, ArchiveMarks, PollArchive, PolledArchive};

/// How often a poll is repeated at once because the owners have changed meanwhile.
const REPEATS_MAX: usize = 3;

/// The answers of the members, and a topology that is at least as new as each of theirs.
pub(super) struct Poll {
    pub(super) topology: Arc<Topology>,
    pub(super) answers: BTreeMap<NodeNumber, PolledArchive>,
}

/// The members whose answers count. The others may run on old disk images.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Trust {
    Only(BTreeSet<NodeNumber>),
    All,
}

impl Trust {
    pub(super) const NOBODY: Self = Self::Only(BTreeSet::new());
}

/// The answers of a shard's owners.
pub(super) struct Owners<'a> {
    pub(super) answers: Vec<(NodeNumber, &'a PolledArchive)>,
    /// How many are a majority.
    pub(super) needed: usize,
}

pub(super) fn too_few_owners(shard: ShardId) -> Error {
    let text = format!(
        "no majority of the owners of partition {} has answered: check the members with \"ringkeep status\"",
        shard.partition
    );
    Error::new(ErrorKind::QuorumUnavailable, text)
}

impl Poll {
    pub(super) async fn run(
        writer: &HeadWriter,
        marks: &ArchiveMarks,
        least: Epoch,
    ) -> Result<Self> {
        writer.core.topology.catch_up_or_refuse(least).await?;
        for _ in 0..REPEATS_MAX {
            let poll = Self::once(writer, marks).await?;
            let epoch = poll.topology.epoch;
            if poll.answers.values().all(|answer| answer.epoch == epoch) {
                return Ok(poll);
            }
        }
        Self::once(writer, marks).await
    }

    /// Like `run`, for a pass. Its topology may be older than the head.
    pub(super) async fn among(
        writer: &HeadWriter,
        marks: &ArchiveMarks,
        trust: &Trust,
    ) -> Result<Self> {
        let mut poll = Self::run(writer, marks, Epoch::default()).await?;
        if let Trust::Only(trusted) = trust {
            poll.answers.retain(|node, _| trusted.contains(node));
        }
        Ok(poll)
    }

    async fn once(writer: &HeadWriter, marks: &ArchiveMarks) -> Result<Self> {
        let core = &writer.core;
        let before = writer.topology()?;
        let mut members = Vec::from_iter(before.members.keys().copied());
        members.retain(|node| !core.peers.is_down(*node) && !before.is_removed(*node));
        let timeout = Duration::from_millis(core.settings.timeouts.peer_ms);
        let ask = |node: &NodeNumber| {
            let request = control::Kind::PollArchive(PollArchive {
                epoch: before.epoch,
                marks: marks.clone(),
            });
            ask_member(core, *node, request, core.env.deadline(timeout))
        };
        let replies = join_all(members.iter().map(ask)).await;
        let mut answers = BTreeMap::new();
        for (node, reply) in members.into_iter().zip(replies) {
            if let Ok(control::Kind::PolledArchive(answer)) = reply {
                core.topology.catch_up_or_refuse(answer.last_epoch).await?;
                answers.insert(node, answer);
            }
        }
        Ok(Self {
            topology: writer.topology()?,
            answers,
        })
    }

    /// All archived shards of one kind, in ascending order.
    pub(super) fn shards(&self, writer: &HeadWriter, kind: Kind) -> Vec<ShardId> {
        shards_of(writer, &self.topology, kind)
    }

    /// The answers of the members that have been owners of a shard ever since they answered.
    pub(super) fn owners(&self, shard: ShardId) -> Owners<'_> {
        let mut owners = Nodes::new();
        let mut changed = Epoch::default();
        if let Some(bucket) = self.topology.buckets.get(&shard.bucket) {
            owners = self.topology.leaders(shard.partition, bucket);
            changed = self.topology.changed_for(shard.partition, bucket);
        }
        let mut answers = Vec::new();
        for node in &owners {
            if let Some(answer) = self.answers.get(node)
                && answer.epoch >= changed
            {
                answers.push((*node, answer));
            }
        }
        Owners {
            answers,
            needed: majority(owners.len()),
        }
    }
}

/// All archived shards of one kind, in ascending order.
pub(super) fn shards_of(writer: &HeadWriter, topology: &Topology, kind: Kind) -> Vec<ShardId> {
    let mut shards = Vec::new();
    for bucket in topology.buckets.keys().copied() {
        if writer.kind_of(topology, bucket) == Some(kind) {
            let partitions = topology.partitions_with(bucket, b"");
            shards.extend(partitions.map(|partition| ShardId { partition, bucket }));
        }
    }
    shards.sort_unstable();
    shards
}
