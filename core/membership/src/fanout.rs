//! How much gossip a round has, and how often a heartbeat therefore arrives. Failure detection relies on the latter.

/// Number of random neighbours per round.
pub(super) const FANOUT: usize = 3;

/// Digests per message: two for each doubling of the cluster beyond two members, and at least two.
pub(super) fn digests_max(members: usize) -> usize {
    // log2(n² / 4) is 2 × (log2(n) - 1), but is rounded only once.
    let quarter_of_square = members.saturating_mul(members) / 4;
    quarter_of_square
        .checked_ilog2()
        .map_or(2, |entries| entries.max(2) as usize)
}

/// Expected number of rounds between two heartbeats of a neighbour, received directly or through others.
pub(super) fn heard_every(members: usize, neighbours: usize) -> u32 {
    // In a round, a node gets the replies to its own requests, and on average as many requests.
    let messages_per_round = 2 * FANOUT;
    // Each message has the heartbeat of the neighbour that sends it.
    let rounds_directly = neighbours / messages_per_round;
    // The digests are spread over all members. Only about every second one has a new heartbeat.
    let digests_per_round = messages_per_round * digests_max(members);
    let rounds_through_others = 2 * members / digests_per_round;
    u32::try_from(1 + rounds_directly.min(rounds_through_others)).unwrap_or(u32::MAX)
}
