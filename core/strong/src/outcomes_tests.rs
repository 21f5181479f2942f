//! Tests of the outcomes: which requests are recognised, and when their outcomes end.

use super::RequestState::{Answered, Foreign, New, Over, Unknown};
use super::*;
use ringkeep_ring::shard::Position;

const BUDGET: usize = 1_000 * ENTRY_BYTES;

fn id(token: u64, client: u64, number: u32) -> RequestId {
    RequestId {
        token,
        client,
        slot: 2,
        number,
    }
}

fn at(version: u64) -> Position {
    Position {
        version: Time(version),
        ..Position::default()
    }
}

fn batch(version: u64, id: RequestId) -> BatchInfo {
    BatchInfo::new(at(version), [].iter(), Some((id, b"done")))
}

fn done(version: u64) -> RequestState {
    Answered(Time(version), Bytes::from_static(b"done"))
}

/// The outcomes of a node, and of one of its shards.
fn empty() -> (Arc<Outcomes>, ShardOutcomes) {
    let all = Outcomes::new(BUDGET, BUDGET);
    let shard = all.of(&Backlog::default());
    (all, shard)
}

fn count(all: &Outcomes) -> usize {
    all.0
        .lock()
        .tokens
        .values()
        .map(|token| token.latest.len())
        .sum()
}

#[test]
fn a_repeated_request_is_recognised_or_refused() {
    let (all, mut shard) = empty();
    shard.note(&batch(5, id(0, 1, 5)));
    let state = |number| shard.recognise(id(0, 1, number), Time(0), true);
    assert_eq!([4, 5, 6].map(state), [Over, done(5), New]);
    assert_eq!(
        shard.recognise(id(0, 9, 1), Time(0), true),
        New,
        "no outcome was removed"
    );
    assert_eq!(
        shard.recognise(id(0, 1, 5), Time(5), false),
        New,
        "an attempt after a cancellation"
    );
    let late = all.of(&Backlog::after(at(5)));
    assert_eq!(
        [4, 5].map(|seen| late.recognise(id(0, 9, 1), Time(seen), true)),
        [Unknown, New]
    );
}

#[test]
fn a_replica_that_has_caught_up_knows_the_outcomes_of_its_leader() {
    let (all, mut leader) = empty();
    leader.note(&batch(5, id(0, 1, 5)));
    all.of(&Backlog::default()).note(&batch(6, id(0, 2, 1)));
    let mut follower = Outcomes::new(BUDGET, BUDGET).of(&Backlog::after(at(9)));
    leader.until(Time(9)).for_each(|info| follower.note(&info));
    assert_eq!(follower.recognise(id(0, 1, 5), Time(0), true), done(5));
    assert_eq!(
        follower.recognise(id(0, 2, 1), Time(0), true),
        Unknown,
        "it ran in another shard"
    );
}

#[test]
fn a_batch_that_was_taken_back_has_no_outcome() {
    let (_, mut shard) = empty();
    let request = id(0, 1, 5);
    let mut backlog = Backlog::default();
    shard.note(&batch(5, request));
    shard.take_back(&batch(5, request), &backlog);
    assert_eq!(
        [4, 5].map(|number| shard.recognise(id(0, 1, number), Time(0), true)),
        [Over, New]
    );
    backlog.push(batch(6, request));
    [6, 7]
        .into_iter()
        .for_each(|version| shard.note(&batch(version, request)));
    shard.take_back(&batch(7, request), &backlog);
    assert_eq!(
        shard.recognise(request, Time(0), true),
        done(6),
        "the first cancellation stays"
    );
    shard.replace(&Backlog::default());
    assert_eq!(
        shard.recognise(request, Time(0), true),
        New,
        "a full copy lacks the batch"
    );
}

#[test]
fn a_slot_has_one_outcome_in_all_shards() {
    let (all, _) = empty();
    let mut shards: Vec<_> = (0..256).map(|_| all.of(&Backlog::default())).collect();
    shards
        .iter_mut()
        .zip(1..)
        .for_each(|(shard, number)| shard.note(&batch(5, id(0, 1, number))));
    assert_eq!(count(&all), 1);
    assert_eq!(shards[0].recognise(id(0, 1, 1), Time(0), false), Over);
    // This batch reaches the replica after those of later requests.
    all.advance(10);
    let mut slow = all.of(&Backlog::default());
    slow.note(&batch(5, id(0, 1, 7)));
    let late_copy = |second| {
        all.advance(second);
        slow.recognise(id(0, 1, 7), Time(0), false)
    };
    assert_eq!(
        [KEPT_SECONDS + 10, KEPT_SECONDS + 11].map(late_copy),
        [Over, Unknown]
    );
}

#[tokio::test(start_paused = true)]
async fn outcomes_end_after_two_minutes_whatever_their_versions() {
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    let (all, mut shard) = empty();
    let version = Time::LIMIT.0 - 1;
    env.spawn(Arc::clone(&all).expire(env.clone()));
    shard.note(&batch(version, id(0, 1, 1)));
    env.sleep(Duration::from_secs(120)).await;
    assert_eq!(shard.recognise(id(0, 1, 1), Time(0), true), done(version));
    env.sleep(Duration::from_secs(2)).await;
    assert!(all.0.lock().tokens.is_empty());
    assert_eq!(shard.recognise(id(0, 1, 1), Time(0), true), Unknown);
    assert_eq!(shard.recognise(id(0, 2, 1), Time(version), true), New);
}

#[test]
fn a_flood_of_clients_stays_within_the_budget_and_spares_other_tokens() {
    let (all, mut shard) = empty();
    shard.note(&batch(1, id(7, 1, 1)));
    for client in 2..10_000_u32 {
        all.advance(client / 100);
        shard.note(&batch(client.into(), id(8, client.into(), 1)));
        assert!(count(&all) * ENTRY_BYTES <= BUDGET);
    }
    let state = |id| shard.recognise(id, Time(0), true);
    assert_eq!([id(7, 1, 1), id(7, 20_000, 1)].map(state), [done(1), New]);
    assert_eq!(
        [id(8, 2, 1), id(8, 9_999, 1)].map(state),
        [Unknown, done(9_999)]
    );
}

#[test]
fn a_token_neither_reads_nor_changes_the_requests_of_another() {
    let (_, mut shard) = empty();
    shard.note(&batch(1, id(7, 1, 1)));
    assert_eq!(
        [true, false].map(|again| shard.recognise(id(8, 1, 1), Time(0), again)),
        [Foreign, New]
    );
    shard.note(&batch(2, id(8, 1, 2)));
    assert_eq!(
        [1, 2].map(|number| shard.recognise(id(7, 1, number), Time(0), true)),
        [done(1), New]
    );
}
