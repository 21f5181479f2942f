//! Read leases of one shard, as their holder and their grantors keep them. Pure; all times are uptimes.
//!
//! A lease belongs to one term, and needs a majority of the owners that includes the leader. The leader commits
//! nothing that a holder lacks. The other grantors name the holder in their votes, so the next leader does the
//! same. `docs/decisions/0053-reads.md` has the rules, and `tests/models/src/strong/leases.rs` checks them.

use std::time::Duration;

use ringkeep_base::ids::{NodeNumber, Time};
use ringkeep_base::planted;
use ringkeep_ring::shard::{Position, Term};
use ringkeep_wire::strong::{LEASE_HOLDERS_MAX, LeaseHolder};

/// How long a grantor keeps its promise, from the arrival of the request. Writes wait as long for a holder that
/// has crashed.
pub(crate) const GRANTED: Duration = Duration::from_millis(500);
/// How long a holder relies on it, from before it sent the request. So each clock may be 5% too fast or too slow.
pub(crate) const HELD: Duration = Duration::from_millis(450);

/// The owners that may hold a lease, as far as one replica knows.
#[derive(Clone, Debug, Default)]
pub(crate) struct Holders(Vec<Holder>);

#[derive(Clone, Copy, Debug)]
struct Holder {
    node: NodeNumber,
    process: u64,
    until: Duration,
}

impl Holders {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeNumber> {
        self.0.iter().map(|holder| holder.node)
    }

    /// Whether another lease may be granted. A vote must have room for all holders, and for all owners.
    pub(crate) fn has_room(&self) -> bool {
        self.0.len() < LEASE_HOLDERS_MAX / 4
    }

    /// Records a lease, or extends it.
    pub(crate) fn add(&mut self, node: NodeNumber, process: u64, until: Duration) {
        match self
            .0
            .iter_mut()
            .find(|holder| (holder.node, holder.process) == (node, process))
        {
            Some(holder) => holder.until = holder.until.max(until),
            None => self.0.push(Holder {
                node,
                process,
                until,
            }),
        }
    }

    /// Records the holders that a vote has named.
    pub(crate) fn adopt(&mut self, named: &[LeaseHolder], now: Duration) {
        for LeaseHolder {
            node,
            process,
            left_ms,
        } in named
        {
            self.add(
                *node,
                *process,
                now + Duration::from_millis((*left_ms).into()).min(GRANTED),
            );
        }
    }

    /// The holders for a vote.
    pub(crate) fn named(&self, now: Duration) -> Vec<LeaseHolder> {
        let named = |&Holder {
                         node,
                         process,
                         until,
                     }: &Holder| {
            let left_ms = until.checked_sub(now)?.as_nanos().div_ceil(1_000_000);
            Some(LeaseHolder {
                node,
                process,
                left_ms: u16::try_from(left_ms).unwrap_or(u16::MAX),
            })
        };
        self.0.iter().filter_map(named).collect()
    }

    /// Forgets the leases that have ended.
    pub(crate) fn expire(&mut self, now: Duration) {
        self.0.retain(|holder| holder.until > now);
    }

    /// Forgets a lease that its holder has returned.
    pub(crate) fn release(&mut self, node: NodeNumber, process: u64) {
        self.0
            .retain(|holder| (holder.node, holder.process) != (node, process));
    }
}

/// The lease of this node's replica.
#[derive(Debug, Default)]
pub(crate) struct HeldLease {
    /// The last two grants, the later one first. It may need a batch that is still on its way. Each is valid by
    /// itself, so gaps between them and their order do not matter.
    grants: [Grant; 2],
    /// When the shard was last read. `None` while the node does not renew this lease.
    pub(crate) last_read: Option<Duration>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Grant {
    /// The leader's latest position when it granted the lease.
    position: Position,
    until: Duration,
}

impl HeldLease {
    /// Records that a majority has granted a request, which was sent after `asked`.
    pub(crate) fn renew(&mut self, term: Term, version: Time, asked: Duration) {
        let until = asked + HELD;
        planted!(HolderIgnoresDrift => let until = asked + GRANTED);
        self.grants = [
            Grant {
                position: Position { term, version },
                until,
            },
            self.grants[0],
        ];
    }

    /// Whether a replica at this position has all batches that any leader has committed.
    pub(crate) fn is_valid(&self, current_term: Term, position: Position, now: Duration) -> bool {
        self.grants.iter().any(|grant| {
            planted!(LeasesNeverEnd => let now = Duration::ZERO);
            planted!(HolderLacksBatches => let position = grant.position);
            now < grant.until && grant.position.term == current_term && position >= grant.position
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_lease_counts_in_its_term_once_the_replica_has_the_batches_of_its_grant() {
        let term = Term {
            round: 1,
            ..Term::default()
        };
        let mut lease = HeldLease::default();
        let at = |version| Position {
            term,
            version: Time(version),
        };
        assert!(!lease.is_valid(Term::default(), Position::default(), Duration::ZERO));
        lease.renew(term, Time(5), Duration::ZERO);
        lease.renew(term, Time(7), 100 * MS);
        assert!(!lease.is_valid(term, at(4), MS));
        assert!(lease.is_valid(term, at(5), HELD - MS) && !lease.is_valid(term, at(5), HELD));
        assert!(lease.is_valid(term, at(7), HELD) && !lease.is_valid(term, at(7), HELD + 100 * MS));
        assert!(!lease.is_valid(Term { round: 2, ..term }, at(7), MS));
    }

    #[test]
    fn the_release_of_an_earlier_process_does_not_end_the_lease_of_the_next() {
        let node = NodeNumber(2);
        let mut holders = Holders::default();
        holders.add(node, 1, GRANTED);
        holders.add(node, 2, GRANTED + MS);
        holders.release(node, 1);
        let named = holders.named(MS / 2);
        assert_eq!(
            named,
            [LeaseHolder {
                node,
                process: 2,
                left_ms: 501
            }]
        );
        holders.expire(GRANTED + MS);
        assert!(holders.is_empty());
        holders.adopt(
            &[LeaseHolder {
                node,
                process: 2,
                left_ms: u16::MAX,
            }],
            MS,
        );
        holders.expire(GRANTED + MS);
        assert!(
            holders.is_empty(),
            "a vote cannot stall a leader for longer than a lease lasts"
        );
    }
}
