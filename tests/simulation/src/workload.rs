//! Draws a client's actions from a seed: grow-only sets, siblings that are created and resolved, and blind
//! writes. Pure; the client performs the actions.

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::history::{Key, Space};

/// One action of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Reads all siblings.
    Read(Key),
    /// Puts without a context.
    PutBlind(Key),
    /// Reads, then puts the merged value with the read's context. For sets, this adds an element.
    Resolve(Key),
    /// Puts with the context of the last read, however old it is.
    PutStale(Key),
    /// Reads, then deletes with the read's context.
    DeleteSeen(Key),
    /// Deletes without a context.
    DeleteBlind(Key),
    /// Scans a bucket that has this many keys.
    Scan(Space, u32),
}

/// Parameters of the workload.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// Keys per space. Small, so that clients conflict.
    pub keys: u32,
    /// Maximum pause between two actions of a client.
    pub pause_ms_max: u64,
}

/// Random choices of one client.
#[derive(Debug)]
pub struct Workload {
    random: SmallRng,
    shape: Shape,
}

impl Workload {
    /// Creates the workload of a client.
    #[must_use]
    pub fn new(seed: u64, client: u32, shape: Shape) -> Self {
        // The odd constant makes neighbouring seeds draw different actions.
        let random = SmallRng::seed_from_u64(
            seed ^ u64::from(client + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15),
        );
        Self { random, shape }
    }

    /// Returns a random number below `bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.random.next_u64() % bound.max(1)
    }

    /// Returns the pause before the next action.
    pub fn pause_ms(&mut self) -> u64 {
        self.below(self.shape.pause_ms_max + 1)
    }

    /// Returns the next action.
    pub fn next_action(&mut self) -> Action {
        let space = match self.below(9) {
            0..2 => Space::Sets,
            2..4 => Space::Siblings,
            4..6 => Space::Sloppy,
            6 => Space::Expiring,
            _ => Space::Registers,
        };
        let number = u32::try_from(self.below(u64::from(self.shape.keys))).unwrap_or(0);
        let key = Key { space, number };
        if self.below(8) == 0 && Space::STRICT.contains(&space) {
            return Action::Scan(space, self.shape.keys);
        }
        let dice = self.below(100);
        match space {
            Space::Sets => match dice {
                0..25 => Action::Read(key),
                25..50 => Action::PutBlind(key),
                _ => Action::Resolve(key),
            },
            Space::Siblings | Space::Sloppy => match dice {
                0..25 => Action::Read(key),
                25..55 => Action::PutBlind(key),
                55..75 => Action::Resolve(key),
                75..88 => Action::PutStale(key),
                88..96 => Action::DeleteSeen(key),
                _ => Action::DeleteBlind(key),
            },
            Space::Registers | Space::Expiring => match dice {
                0..35 => Action::Read(key),
                35..90 => Action::PutBlind(key),
                _ => Action::DeleteBlind(key),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const SHAPE: Shape = Shape {
        keys: 2,
        pause_ms_max: 10,
    };

    fn actions(seed: u64, client: u32) -> Vec<Action> {
        let mut workload = Workload::new(seed, client, SHAPE);
        (0..2_000).map(|_| workload.next_action()).collect()
    }

    #[test]
    fn a_seed_and_a_client_decide_everything() {
        assert_eq!(actions(1, 1), actions(1, 1));
        assert_ne!(actions(1, 1), actions(1, 2));
        assert_ne!(actions(1, 1), actions(2, 1));
    }

    #[test]
    fn every_action_happens_in_every_space_that_allows_it() {
        let kinds: BTreeSet<String> = actions(1, 1)
            .iter()
            .map(|action| format!("{action:?}"))
            .collect();
        // Sets have 3 kinds, siblings 6, sloppy 6, registers 3 and expiring 3, each on two keys. Scans cover
        // three buckets.
        assert_eq!(kinds.len(), 45);
    }
}
