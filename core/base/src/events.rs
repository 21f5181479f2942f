//! The event log of a node: a bounded ring of numbered events. Readers ask for events after a number. A slow
//! reader therefore costs nothing, misses only the oldest events, and learns how many.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::sync::Mutex;

use super::ids::NodeNumber;
use super::watched::Watched;

/// Maximum number of kept events: hours of a quiet cluster, in less than a megabyte.
const EVENTS_MAX: usize = 1_024;

/// The kind of an event.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum EventKind {
    /// A new member is in the topology.
    MemberJoined,
    /// A member is up, again or for the first time.
    MemberUp,
    /// This node suspects a member.
    MemberSuspected,
    /// This node and enough others suspect a member, so it counts as down.
    MemberDown,
    /// A member has restarted.
    MemberRestarted,
    /// A newer topology was confirmed.
    TopologyChanged,
    /// A member missed a write, the first of a series. Hints are kept for it.
    HintsPending,
    /// All hints for a member were delivered.
    HintsDelivered,
    /// There were too many hints, so a whole partition will be compared instead.
    HintsCollapsed,
    /// A fallback node started to accept writes for unavailable owners.
    FallbackStarted,
    /// A fallback node handed its data to the owners and dropped it.
    FallbackDrained,
    /// Part of a copy on this node's disk is unreadable. The detail names the copy and the consequence.
    ReplicaDamaged,
    /// This node has a problem. The detail says what to do.
    ProblemBegan,
    /// A problem of this node is solved.
    ProblemEnded,
    /// Outside input was refused: gossip of another cluster, a forged count of a member's starts,
    /// or a clock too far ahead.
    Refused,
}

impl EventKind {
    /// The name, which is the same in every language.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::MemberJoined => "member_joined",
            Self::MemberUp => "member_up",
            Self::MemberSuspected => "member_suspected",
            Self::MemberDown => "member_down",
            Self::MemberRestarted => "member_restarted",
            Self::TopologyChanged => "topology_changed",
            Self::HintsPending => "hints_pending",
            Self::HintsDelivered => "hints_delivered",
            Self::HintsCollapsed => "hints_collapsed",
            Self::FallbackStarted => "fallback_started",
            Self::FallbackDrained => "fallback_drained",
            Self::ReplicaDamaged => "replica_damaged",
            Self::ProblemBegan => "problem_began",
            Self::ProblemEnded => "problem_ended",
            Self::Refused => "refused",
        }
    }
}

/// One event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    /// Its number, from 1, without gaps.
    pub number: u64,
    /// Time of the event by the node's wall clock, in Unix milliseconds.
    pub unix_ms: u64,
    /// The kind.
    pub kind: EventKind,
    /// The member concerned.
    pub node: Option<NodeNumber>,
    /// An explanation for people.
    pub detail: String,
}

/// A range of events in order.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct EventPage {
    /// The events.
    pub events: Vec<Event>,
    /// The number of requested events that are lost, because the reader was slow.
    pub missed: u64,
}

/// The event log of a node.
#[derive(Debug, Default)]
pub struct Events {
    kept: Mutex<VecDeque<Event>>,
    last: Watched<u64>,
    ended: AtomicBool,
}

impl Events {
    /// Adds an event.
    pub fn publish(
        &self,
        unix_ms: u64,
        kind: EventKind,
        node: Option<NodeNumber>,
        detail: impl Into<String>,
    ) {
        let mut kept = self.kept.lock();
        let number = self.last() + 1;
        if kept.len() == EVENTS_MAX {
            kept.pop_front();
        }
        kept.push_back(Event {
            number,
            unix_ms,
            kind,
            node,
            detail: detail.into(),
        });
        // Under the lock, so that the numbers follow the order of the ring.
        self.last.replace(number);
    }

    /// The number of the last event, or 0 if there is none.
    #[must_use]
    pub fn last(&self) -> u64 {
        self.last.get()
    }

    /// Returns up to `max` events after `number`.
    #[must_use]
    pub fn after(&self, number: u64, max: usize) -> EventPage {
        let kept = self.kept.lock();
        let events: Vec<Event> = kept
            .iter()
            .filter(|event| event.number > number)
            .take(max)
            .cloned()
            .collect();
        let first = events.first().map_or(number + 1, |event| event.number);
        EventPage {
            events,
            missed: first - number - 1,
        }
    }

    /// Waits until there is an event after `number`, or until `end` is called.
    pub async fn wait(&self, number: u64) {
        self.last
            .wait(|last| (*last > number || self.has_ended()).then_some(()))
            .await;
    }

    /// Ends all current and future waits.
    pub fn end(&self) {
        self.ended.store(true, Ordering::Release);
        // Wakes the waiters.
        self.last.change(|_| {});
    }

    /// Whether `end` was called.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_sees_each_event_once_and_in_order() {
        let events = Events::default();
        for detail in ["a", "b", "c"] {
            events.publish(5, EventKind::MemberUp, Some(NodeNumber(1)), detail);
        }
        let page = events.after(0, 2);
        assert_eq!(
            page.events
                .iter()
                .map(|event| event.detail.as_str())
                .collect::<Vec<_>>(),
            ["a", "b"]
        );
        assert_eq!((events.after(2, 9).events.len(), page.missed), (1, 0));
        assert_eq!(events.after(3, 9), EventPage::default());
    }

    #[test]
    fn a_slow_reader_learns_how_many_events_it_missed() {
        let events = Events::default();
        for _ in 0..EVENTS_MAX + 10 {
            events.publish(5, EventKind::MemberDown, None, "");
        }
        let page = events.after(3, usize::MAX);
        assert_eq!((page.events.len(), page.missed), (EVENTS_MAX, 7));
    }

    #[tokio::test]
    async fn a_wait_ends_with_the_next_event() {
        let events = Events::default();
        let (_, ()) = tokio::join!(events.wait(0), async {
            events.publish(5, EventKind::HintsPending, None, "");
        });
        assert_eq!(events.last(), 1);
    }
}
