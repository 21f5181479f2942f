//! Keeps changes of buckets from starving those of members. A step of the moves, a promotion and a removal are valid
//! only for the epoch that they were planned in, so they need a moment without other changes. While one may be due,
//! changes of buckets therefore pause at every eighth epoch. All members pause together, because they see the same epochs.

use std::time::Duration;

use super::NodeTopology;
use ringkeep_base::env::Deadline;
use ringkeep_base::ids::Epoch;
use ringkeep_base::sync::Mutex;
use ringkeep_ring::{Member, Topology};

/// The distance between reserved epochs. Fewer changes of buckets than this pause at most once.
const EPOCHS: u64 = 8;

/// The last reserved epoch that a change of a bucket has met on this node, and the end of its pause.
#[derive(Default)]
pub(super) struct Reservation(Mutex<Option<(Epoch, Deadline)>>);

impl Reservation {
    /// The time until which changes of buckets leave this epoch to those of members. `step_time` is the delay of a slow disk.
    pub(super) fn end(
        &self,
        node: &NodeTopology,
        topology: &Topology,
        step_time: Duration,
    ) -> Option<Deadline> {
        if !topology.epoch.number.is_multiple_of(EPOCHS) || !members_may_change(node, topology) {
            return None;
        }
        let mut last = self.0.lock();
        last.take_if(|(epoch, _)| *epoch != topology.epoch);
        // The change itself needs the other half of its time.
        let pause = (node.peer_timeout / 2 + step_time).min(node.timeout / 2);
        let (_, end) = *last.get_or_insert((topology.epoch, node.env.deadline(pause)));
        (!end.passed()).then_some(end)
    }
}

/// Whether partitions move, a learner waits for its promotion, or an ephemeral member may have to be removed.
fn members_may_change(node: &NodeTopology, topology: &Topology) -> bool {
    let mut silent = node.missed();
    silent.extend(node.peers.silenced());
    let may_change = |member: &Member| {
        member.is_learner || member.ephemeral && silent.contains_key(&member.number)
    };
    topology.move_plan().is_moving() || topology.members.values().any(may_change)
}
