//! The read leases that a leader grants and inherits. No batch is committed without their holders.

use std::time::Duration;

use super::{Leading, Offer};
use crate::leases::GRANTED;
use ringkeep_base::ids::{NodeNumber, Time};
use ringkeep_base::planted;
use ringkeep_wire::strong::LeaseHolder;

/// A follower that takes longer to store a batch gets no lease, so that it cannot hold up writes for good.
const HOLDER_LAG_MAX: Duration = Duration::from_millis(250);

impl Leading {
    /// Whether commits wait for another owner that may hold a lease.
    pub(crate) fn has_holders(&self) -> bool {
        !self.holders.is_empty()
    }

    /// Takes over the leases of earlier terms, before the first batch.
    pub fn inherit_leases(&mut self, mut named: Vec<LeaseHolder>, now: Duration) {
        named.retain(|holder| holder.node != self.term.leader);
        self.holders.adopt(&named, now);
    }

    /// Grants a lease if the follower keeps up. `latest` is the version of the last batch.
    pub(crate) fn grant_lease(
        &mut self,
        node: NodeNumber,
        process: u64,
        latest: Time,
        now: Duration,
    ) -> bool {
        self.expire_leases(now);
        let Some(follower) = self.follower(node) else {
            return false;
        };
        if follower.stored >= follower.offered.version {
            follower.offered = Offer {
                version: latest,
                uptime: now,
            };
        }
        let is_cut_off = follower.is_failing && follower.stored < latest;
        let keeps_up = follower.is_following()
            && !is_cut_off
            && now < follower.offered.uptime + HOLDER_LAG_MAX;
        planted!(StuckHoldersRenew => let keeps_up = true);
        if keeps_up {
            self.holders.add(node, process, now + GRANTED);
        }
        keeps_up
    }

    /// Stops waiting for the holders whose leases have ended.
    pub(crate) fn expire_leases(&mut self, now: Duration) {
        self.holders.expire(now);
        self.release();
    }

    /// Stops waiting for a holder that has returned its lease.
    pub(crate) fn release_lease(&mut self, node: NodeNumber, process: u64) {
        self.holders.release(node, process);
        self.release();
    }
}
