//! This node's standing in the cluster: whether it is about to leave or has left, which members it misses, and
//! what it must note on disk before it follows a new topology.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use tokio::time::Instant;

use super::NodeTopology;
use ringkeep_base::CollectMap;
use ringkeep_base::error::Result;
use ringkeep_base::ids::NodeNumber;
use ringkeep_base::sync::Mutex;
use ringkeep_peers::TopologySource;
use ringkeep_ring::{Departure, Topology};
use ringkeep_storage::key::meta_key;
use ringkeep_storage::{Batch, Engine};

/// Exists once this node has stored a topology in which it has left or was removed.
const FORMER: &str = "node/former";
const LEFT: &[u8] = b"left";
/// The ephemeral members that this node misses, each with the seconds. It outlasts a change of the node's process,
/// which a web server may make more often than `remove_after_ms`.
const MISSED: &str = "node/missed";
/// For this long after its start, a node may take a dead member for up, because others pass on its last heartbeat.
const STARTUP_GRACE: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct Standing {
    /// The number of callers that want this node to leave now.
    closing: AtomicUsize,
    /// Whether this node was asked to leave since it started.
    is_leaving: AtomicBool,
    /// Whether it has left, but still forwards the operations of its application as a client.
    has_left: AtomicBool,
    /// The members that are not up.
    missed: Mutex<BTreeMap<NodeNumber, Absence>>,
}

#[derive(Debug)]
struct Absence {
    since: Instant,
    /// How long earlier processes have missed the member.
    inherited: Duration,
}

/// Tells other members that this node is about to leave, until it is dropped.
pub(crate) struct Closing<'a>(&'a Standing);

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        self.0.closing.fetch_sub(1, Ordering::AcqRel);
    }
}

impl Standing {
    /// Continues to miss the members that the previous process missed. If they cannot be read, their time begins again.
    pub(super) fn load(engine: &dyn Engine, now: Instant) -> Self {
        let mut stored = engine
            .get(&meta_key(MISSED))
            .ok()
            .flatten()
            .unwrap_or_default();
        let mut missed = BTreeMap::new();
        while let (Ok(node), Ok(seconds)) = (stored.try_get_u32(), stored.try_get_u64()) {
            missed.insert(
                NodeNumber(node),
                Absence {
                    since: now,
                    inherited: Duration::from_secs(seconds),
                },
            );
        }
        Self {
            missed: Mutex::new(missed),
            ..Self::default()
        }
    }

    pub(crate) fn announce_closing(&self) -> Closing<'_> {
        self.closing.fetch_add(1, Ordering::AcqRel);
        Closing(self)
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Acquire) > 0
    }

    pub(crate) fn begin_leave(&self) {
        self.is_leaving.store(true, Ordering::Release);
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::Acquire)
    }

    /// Returns whether this is news.
    pub(crate) fn end_leave(&self) -> bool {
        !self.has_left.swap(true, Ordering::AcqRel)
    }

    pub(crate) fn has_left(&self) -> bool {
        self.has_left.load(Ordering::Acquire)
    }
}

/// Whether the node of this engine has left its cluster or was removed.
pub(crate) fn is_former_member(engine: &dyn Engine) -> Result<bool> {
    Ok(engine.get(&meta_key(FORMER))?.is_some())
}

/// Whether the node of this engine has left after a handover.
pub(crate) fn has_handed_over(engine: &dyn Engine) -> Result<bool> {
    Ok(engine
        .get(&meta_key(FORMER))?
        .is_some_and(|cause| cause == LEFT))
}

impl NodeTopology {
    /// Notes a departure of this node in the batch that stores the next topology.
    pub(super) fn note_departure(&self, next: &Topology, batch: &mut Batch) {
        let Some(before) = self.current() else { return };
        let Some(me) = before.member_with_id(&self.id).map(|member| member.number) else {
            return;
        };
        if next.departing.get(&me) == Some(&Departure::Leaving)
            && !before.departing.contains_key(&me)
        {
            self.standing.begin_leave();
        }
        if next.is_removed(me) || next.member_with_id(&self.id).is_none() {
            let has_left =
                before.departing.get(&me) == Some(&Departure::Leaving) && !next.is_removed(me);
            batch.put(
                meta_key(FORMER),
                Bytes::from_static(if has_left { LEFT } else { b"removed" }),
            );
        }
    }

    /// The members that this node suspects, cannot reach or has never heard, each with the duration. It counts from the first
    /// call that found the member so.
    pub(crate) fn missed(&self) -> BTreeMap<NodeNumber, Duration> {
        let Some(mut absent) = self.with_members(|members| members.absent()) else {
            return BTreeMap::new();
        };
        let topology = self.current();
        let is_member = |node: &NodeNumber| {
            topology
                .as_ref()
                .is_some_and(|now| now.members.contains_key(node))
        };
        absent.extend(
            self.peers
                .unreached()
                .into_iter()
                .chain(self.peers.down())
                .filter(is_member),
        );
        let mut missed = self.standing.missed.lock();
        let now = self.env.now();
        let is_inherited =
            |absence: &Absence| !absence.inherited.is_zero() && now < absence.since + STARTUP_GRACE;
        missed.retain(|node, entry| absent.contains(node) || is_inherited(entry));
        let time = |node| {
            let absence = missed.entry(node).or_insert(Absence {
                since: now,
                inherited: Duration::ZERO,
            });
            (
                node,
                absence
                    .inherited
                    .saturating_add(now.saturating_duration_since(absence.since)),
            )
        };
        absent.into_iter().map(time).collect_map()
    }

    /// Stores for the next process how long this node has missed ephemeral members.
    pub(crate) fn store_missed(&self) -> Result<()> {
        let Some(topology) = self.current() else {
            return Ok(());
        };
        let mut bytes = Vec::new();
        for (node, time) in self.missed() {
            if time.as_secs() > 0
                && topology
                    .members
                    .get(&node)
                    .is_some_and(|member| member.ephemeral)
            {
                bytes.put_u32(node.0);
                bytes.put_u64(time.as_secs());
            }
        }
        if self.engine.get(&meta_key(MISSED))?.unwrap_or_default() != bytes {
            let mut batch = Batch::new();
            batch.put(meta_key(MISSED), bytes.into());
            self.engine.apply(batch)?;
        }
        Ok(())
    }
}
