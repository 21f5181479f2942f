//! Sample messages of strong buckets: one of each kind for the golden bytes, and random ones for round trips.

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::listing::{Listed, Listing};
use crate::strong::{
    Ballot, BatchInfo, Digest, Expected, FoundValue, Outcome, Page, Position, Progress, ReplicaState,
    RequestId, Section, ShardId, Step, Term, Update, Updated, Vote,
};
use crate::{Expiry, Request, Response, Route};
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber, PartitionId, Time};

const SHARD: ShardId = ShardId { partition: PartitionId(258), bucket: BucketId(7) };
const TERM: Term = Term { epoch: Epoch { era: 1, number: 515 }, round: 3, leader: NodeNumber(2) };
const ID: RequestId = RequestId { token: 11, client: 0x0102_0304_0506_0708, slot: 9, number: 10 };

fn bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

fn at(version: u64) -> Position {
    Position { term: TERM, version: Time(version) }
}

fn steps() -> Vec<Step> {
    let (key, expires) = (bytes("user:1"), Expiry::AfterMs(60_000));
    vec![
        Step::Get { key: key.clone() },
        Step::Check { key: key.clone(), expected: Expected::Absent },
        Step::Check { key: key.clone(), expected: Expected::Present },
        Step::Check { key: key.clone(), expected: Expected::Version(Time(77)) },
        Step::Put { key: key.clone(), expires, value: bytes("value") },
        Step::Delete { key: key.clone() },
        Step::Expire { key: key.clone(), expires: Expiry::Keep },
        Step::Add { key: key.clone(), expires: Expiry::Bucket, by: -3 },
        Step::Cancel,
        Step::Append { key, expires: Expiry::Never, value: bytes("more") },
    ]
}

fn batch(version: u64) -> BatchInfo {
    BatchInfo::new(at(version), [bytes("user:1")].iter(), Some((ID, b"done")))
}

fn update(since: Position, page: Option<Page>) -> Update {
    let records = vec![(bytes("user:1"), Some(bytes("record"))), (bytes("user:2"), None)];
    let (batches, latest) = (vec![batch(78)], page.is_none());
    let (version, committed, replicated, page) = (Time(78), Time(76), Time(75), page.map(Box::new));
    Update {
        shard: SHARD,
        term: TERM,
        since,
        version,
        latest,
        uses_reserve: false,
        committed,
        replicated,
        page,
        batches,
        records,
    }
}

/// Returns one request of every kind.
pub(super) fn requests(route: Route) -> Vec<(&'static str, Request)> {
    let (again, forward, seen) = (true, true, Time(77));
    let transact =
        Request::Transact { route, id: ID, again, forward, seen, timeout_ms: 5_000, steps: steps() };
    let steps = vec![Step::Snapshot { cursor: Time(5) }];
    let snapshot = Request::Transact { route, id: ID, again, forward, seen, timeout_ms: 5_000, steps };
    let copy = Some(Page { token: 3, to: Some(bytes("user:9")), compare: true, ..Page::default() });
    let last = Some(Page { token: 4, urgent: true, outcomes: vec![batch(70)], ..Page::default() });
    let updates = vec![update(at(77), None), update(Position::default(), copy), update(at(77), last)];
    let listing = Listing {
        epoch: route.epoch,
        trace: route.trace,
        bucket: SHARD.bucket,
        after: bytes("user:1"),
        inclusive: true,
        end: bytes("z"),
        prefix: bytes("user:"),
        items_max: 100,
        bytes_max: 1 << 20,
    };
    let ballot = Ballot { epoch: route.epoch, shard: SHARD, term: TERM, position: at(77), trial: true };
    vec![
        ("transact", transact),
        ("snapshot", snapshot),
        ("replicate", Request::Replicate { epoch: route.epoch, updates }),
        ("ballot", Request::Ballot(ballot)),
        ("list", Request::List(listing)),
    ]
}

/// Returns one response of every kind.
pub(super) fn responses() -> Vec<(&'static str, Response)> {
    let (leader, now) = (NodeNumber(2), Time(99 << 16));
    let found = Some(FoundValue { version: Time(77), expires: Some(1_000), value: bytes("value") });
    let items = found.iter().map(|found| (bytes("user:1"), found.clone())).collect();
    let listed = Listed {
        partitions: vec![SHARD.partition],
        unused: vec![ringkeep_base::PartitionId(9)],
        items,
        more: true,
        now,
    };
    let transacted = |outcome| Response::Transacted { outcome, leader, now };
    let done = Outcome::Done { version: Some(Time(78)), results: vec![None, found.clone()] };
    let answers = vec![
        Updated::Done,
        Updated::Refused { current_term: TERM },
        Updated::Behind { ends: vec![at(77)] },
        Updated::Diverged { keys: vec![bytes("user:1")] },
        Updated::CatchingUp(Box::new(Progress {
            token: 3,
            sections: vec![
                Section { from: Bytes::new(), position: Some(at(77)) },
                Section { from: bytes("user:5"), position: None },
            ],
            diverged: vec![bytes("user:7")],
            digest: Some(Digest { from: bytes("user:5"), hashes: vec![(bytes("user:6"), 99)], more: true }),
        })),
    ];
    let vote = Vote {
        granted: true,
        leads: false,
        replica_state: ReplicaState::Doubted,
        is_partial: false,
        has_space: true,
        can_lead: true,
        reaches_majority: true,
        current_term: TERM,
        position: at(77),
    };
    vec![
        ("transacted", transacted(done)),
        ("refused transaction", transacted(Outcome::Refused { step: 1, found })),
        ("forgotten transaction", transacted(Outcome::Forgotten { version: Time(78) })),
        ("unknown transaction", transacted(Outcome::Unknown)),
        ("not leader", Response::NotLeader { leader }),
        ("replicated", Response::Replicated(answers)),
        ("vote", Response::Vote(vote)),
        ("listed", Response::Listed(listed)),
    ]
}

/// Returns a random request: parts of the samples, repeated, reordered and of other lengths.
pub(super) fn any_request(route: Route, seed: u64) -> Request {
    let mut random = SmallRng::seed_from_u64(seed);
    let mut requests: Vec<_> = requests(route).into_iter().map(|(_, request)| request).collect();
    let mut request = requests.swap_remove(random.random_range(0..requests.len()));
    match &mut request {
        Request::Transact { steps, id, again, forward, .. } => {
            (*again, *forward, id.token) = (random.random(), random.random(), random.random_range(0..2));
            shuffle(steps, &mut random);
            for step in steps.iter_mut() {
                if let Step::Put { value, .. } | Step::Append { value, .. } = step {
                    *value = vec![random.random(); random.random_range(0..300)].into();
                }
            }
        }
        Request::Replicate { updates, .. } => {
            shuffle(updates, &mut random);
            for update in updates.iter_mut() {
                shuffle(&mut update.records, &mut random);
                shuffle(&mut update.batches, &mut random);
            }
        }
        Request::Ballot(ballot) => ballot.trial = random.random(),
        _ => {}
    }
    request
}

/// Returns a random response.
pub(super) fn any_response(seed: u64) -> Response {
    let mut random = SmallRng::seed_from_u64(seed);
    let mut responses: Vec<_> = responses().into_iter().map(|(_, response)| response).collect();
    let mut response = responses.swap_remove(random.random_range(0..responses.len()));
    match &mut response {
        Response::Transacted { outcome: Outcome::Done { results, .. }, .. } => shuffle(results, &mut random),
        Response::Replicated(answers) => shuffle(answers, &mut random),
        _ => {}
    }
    response
}

fn shuffle<T: Clone>(items: &mut Vec<T>, random: &mut SmallRng) {
    let count = random.random_range(0..2 * items.len().max(1));
    let all = std::mem::take(items);
    *items = (0..count).filter_map(|_| all.get(random.random_range(0..all.len().max(1))).cloned()).collect();
}
