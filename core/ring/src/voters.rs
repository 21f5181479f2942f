//! Selects the voters that agree on topology changes: an odd number of members, up to five, spread over data centres
//! and zones. Memory nodes lose their Paxos promises in a restart, so they vote only if there is no durable node.
//! Learners vote only if a recovery has found no others.

use std::collections::BTreeMap;

use ringkeep_base::NodeNumber;

use super::member::Member;

/// Maximum number of voters. Five tolerate two failures; more would only slow down agreement.
pub const VOTERS_MAX: usize = 5;

/// Selects the voters of the next topology. At most a minority changes at once: empty seats are filled, and
/// one seat may move to a place with fewer voters. The number is odd, because an even one tolerates no more
/// failures. If seats are removed, voters that are up keep theirs.
#[must_use]
pub fn choose(
    present: &[NodeNumber],
    members: &BTreeMap<NodeNumber, Member>,
    is_up: &dyn Fn(NodeNumber) -> bool,
) -> Vec<NodeNumber> {
    let rank = |member: &Member| (!member.is_learner, member.durable);
    let best = members.values().map(rank).max();
    let eligible: Vec<&Member> = members
        .values()
        .filter(|member| Some(rank(member)) == best)
        .collect();
    let seats = match eligible.len().min(VOTERS_MAX) {
        even if even % 2 == 0 => even.saturating_sub(1),
        odd => odd,
    };
    let mut voters: Vec<&Member> = eligible
        .iter()
        .copied()
        .filter(|member| present.contains(&member.number))
        .collect();
    voters.sort_by_key(|member| !is_up(member.number));
    voters.truncate(seats);
    while voters.len() < seats {
        let Some(next) = best_seat(&eligible, &voters, is_up) else {
            break;
        };
        voters.push(next);
    }
    spread_one(&eligible, &mut voters);
    let mut numbers: Vec<_> = voters.iter().map(|member| member.number).collect();
    numbers.sort();
    numbers
}

/// Returns the best candidate: up, from the data centre and zone with the fewest voters, and oldest.
fn best_seat<'a>(
    eligible: &[&'a Member],
    voters: &[&Member],
    is_up: &dyn Fn(NodeNumber) -> bool,
) -> Option<&'a Member> {
    eligible
        .iter()
        .filter(|member| voters.iter().all(|voter| voter.number != member.number))
        .min_by_key(|member| (!is_up(member.number), crowd(member, voters), member.number))
        .copied()
}

/// Compared field by field, so the data centre counts first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct NearbyVoters {
    same_data_centre: usize,
    same_zone: usize,
}

/// Returns how many other voters are in a member's zone, and in its data centre.
fn crowd(member: &Member, voters: &[&Member]) -> NearbyVoters {
    let others = || voters.iter().filter(|voter| voter.number != member.number);
    let zone = member.location.zone();
    let same_zone = others()
        .filter(|voter| zone.is_some() && voter.location.zone() == zone)
        .count();
    let data_centre = member.location.data_centre();
    let same_data_centre = others()
        .filter(|voter| voter.location.data_centre() == data_centre)
        .count();
    NearbyVoters {
        same_data_centre,
        same_zone,
    }
}

/// Moves one seat to a data centre with fewer voters, or from a zone with several voters to a zone without any.
fn spread_one<'a>(eligible: &[&'a Member], voters: &mut Vec<&'a Member>) {
    // With fewer than three voters, a change of one is not a minority.
    if voters.len() < 3 {
        return;
    }
    let mut candidates = eligible.to_vec();
    candidates.retain(|member| voters.iter().all(|voter| voter.number != member.number));
    let mut by_crowd = voters.clone();
    by_crowd.sort_by_key(|voter| (crowd(voter, voters), voter.number));
    for crowded in by_crowd.into_iter().rev() {
        let mut rest = voters.clone();
        rest.retain(|voter| voter.number != crowded.number);
        let Some(best) = candidates.iter().min_by_key(|member| crowd(member, &rest)) else {
            return;
        };
        let before = crowd(crowded, &rest);
        let after = crowd(best, &rest);
        let is_worthwhile =
            after.same_data_centre < before.same_data_centre || after.same_zone == 0;
        if after < before && is_worthwhile {
            rest.push(best);
            *voters = rest;
            return;
        }
    }
}
