//! News about other members that this node has not acted on or passed on yet. Most messages contain none.

use std::collections::BTreeSet;

use super::members::Members;
use super::state::GossipState;
use ringkeep_base::ids::NodeNumber;

/// News that this node has not acted on or passed on yet.
#[derive(Clone, Default, Debug)]
pub(super) struct News {
    /// Whether a member's status may have changed since the last `judge`.
    pub(super) is_unjudged: bool,
    /// Members whose state has changed.
    changed: BTreeSet<NodeNumber>,
    /// Members whose new state this node still spreads, ordered by how often it has sent that state.
    pub(super) to_spread: BTreeSet<(u32, NodeNumber)>,
}

impl Members {
    /// Whether a member's status may have changed since the last `judge`.
    #[must_use]
    pub fn is_unjudged(&self) -> bool {
        self.news.is_unjudged
    }

    /// Returns the members whose state has changed since the last call, with their addresses.
    pub fn take_addresses(&mut self) -> Vec<(NodeNumber, String)> {
        let changed = std::mem::take(&mut self.news.changed);
        changed
            .into_iter()
            .filter_map(|node| Some((node, self.state(node)?.address.clone())))
            .collect()
    }

    /// Stores the state of another member if it is newer.
    pub(super) fn store(&mut self, state: GossipState) {
        let Some(entry) = self.entries.get_mut(&state.number) else {
            return;
        };
        match &mut entry.state {
            Some(known) if (known.start, known.version) >= (state.start, state.version) => {
                if (known.start, known.heartbeat) < (state.start, state.heartbeat) {
                    known.heartbeat = state.heartbeat;
                    known.now = state.now;
                    known.epoch = state.epoch;
                    known.load = state.load;
                }
            }
            known => {
                let node = state.number;
                let none = BTreeSet::new();
                let before = known.as_ref().map_or(&none, |known| &known.suspects);
                self.news.is_unjudged |= known.is_none() || *before != state.suspects;
                // The sender has begun or ceased to suspect some members. Probe them, unless this node agrees.
                let disagrees = |of: &&NodeNumber| {
                    state.suspects.contains(of) != self.watch.suspects.contains(of)
                };
                let is_member = |of: &&NodeNumber| self.numbers.binary_search(of).is_ok();
                let doubted = before
                    .symmetric_difference(&state.suspects)
                    .filter(is_member)
                    .filter(disagrees);
                self.watch.to_probe.extend(doubted);
                if state.suspects.is_empty() {
                    self.accusers.remove(&node);
                } else {
                    self.accusers.insert(node);
                }
                self.news.changed.insert(node);
                // A member's first state is not spread, unless it names suspects. Nodes that lack it ask for it.
                if !self.unheard.remove(&node) || !state.suspects.is_empty() {
                    self.news.to_spread.remove(&(entry.sent_count, node));
                    self.news.to_spread.insert((0, node));
                    entry.sent_count = 0;
                }
                *known = Some(state);
            }
        }
    }
}
