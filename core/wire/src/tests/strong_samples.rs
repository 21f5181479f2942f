//! Sample messages of strong buckets: one of each kind for the golden bytes, and random ones for round trips.

use crate::feed::{FeedAction, FeedPage, FeedRequest, Published, Topic};
use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::listing::{Listed, Listing};
use crate::strong::{
    Answer, Ballot, BatchInfo, Digest, FoundValue, LeaseAnswer, LeaseHolder, LeaseRequest, Page,
    Progress, RequestId, Section, Sender, Transact, Transacted, Transaction, Transactions, Update,
    Updated, Vote,
};
use crate::{Expiry, Request, Response, Route};
use ringkeep_base::error::Error;
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber, PartitionId, Time};
use ringkeep_commands::{Call, Calls, Command, Expected, Outcome, Reply};
use ringkeep_ring::shard::{Position, ReplicaState, ShardId, Term};

const SHARD: ShardId = ShardId {
    partition: PartitionId(258),
    bucket: BucketId(7),
};
const TERM: Term = Term {
    epoch: Epoch {
        era: 1,
        number: 515,
    },
    round: 3,
    leader: NodeNumber(2),
};
const ID: RequestId = RequestId {
    token: 11,
    client: 0x0102_0304_0506_0708,
    slot: 9,
    number: 10,
};

fn bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

fn at(version: u64) -> Position {
    Position {
        term: TERM,
        version: Time(version),
    }
}

fn transactions() -> Transactions {
    let key = || bytes("user:1");
    let calls = [
        Call::get(key()),
        Call::check(key(), Expected::Absent),
        Call::check(key(), Expected::Present),
        Call::check(key(), Expected::Version(Time(77))),
        Call::put(key(), "value", Expiry::AfterMs(60_000)),
        Call::delete(key()),
        Command::Cancel.call([]),
        Command::IncrBy.call([key(), bytes("-3")]),
    ];
    let first = Transaction {
        id: ID,
        again: true,
        seen: Time(77),
        ..Transaction::new(SHARD.partition, calls)
    };
    let second = Transaction::new(
        PartitionId(3),
        [Command::Append.call([key(), bytes("more")])],
    );
    [
        first,
        Transaction {
            sender: Some(Sender {
                node: NodeNumber(3),
                term: TERM,
                takes_update: true,
                stored: Time(7),
            }),
            ..second
        },
    ]
    .into_iter()
    .collect()
}

fn batch(version: u64) -> BatchInfo {
    BatchInfo::new(at(version), [bytes("user:1")].iter(), Some((ID, b"done")))
}

fn update(since: Position, page: Option<Page>) -> Update {
    let records = vec![
        (bytes("user:1"), Some(bytes("record"))),
        (bytes("user:2"), None),
    ];
    let batches = vec![batch(78)];
    let latest = page.is_none();
    let version = Time(78);
    let committed = Time(76);
    let replicated = Time(75);
    let page = page.map(Box::new);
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
        batches: Vec::into(batches),
        records: Vec::into(records),
        large_outcomes: if latest {
            vec![(11, bytes("outcome"))]
        } else {
            Vec::new()
        },
    }
}

/// Returns one request of every kind.
pub(super) fn requests(route: Route) -> Vec<(&'static str, Request)> {
    let transact = |transactions| {
        let batch = Transact::new(route.bucket, route.epoch, 5_000, transactions);
        Request::Transact(Transact {
            trace: route.trace,
            forward: true,
            reply_bytes_max: 1 << 20,
            ..batch
        })
    };
    // This fixes the code of each command.
    let named = |command: &Command| command.call([bytes(command.spec().name)]);
    let commands = Transaction::new(
        SHARD.partition,
        Command::ALL.iter().take(39).map(named).collect::<Calls>(),
    );
    let copy = Some(Page {
        token: 3,
        to: Some(bytes("user:9")),
        compare: true,
        ..Page::default()
    });
    let last = Some(Page {
        token: 4,
        urgent: true,
        outcomes: vec![batch(70)],
        ..Page::default()
    });
    let updates = vec![
        update(at(77), None),
        update(Position::default(), copy),
        update(at(77), last),
    ];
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
    let feed = |action| {
        Request::Feed(FeedRequest {
            bucket: route.bucket,
            member: NodeNumber(2),
            action,
        })
    };
    let topic = Topic {
        is_channel: false,
        is_prefix: true,
        name: bytes("job:"),
    };
    let ballot = Ballot {
        epoch: route.epoch,
        shard: SHARD,
        term: TERM,
        position: at(77),
        trial: true,
    };
    vec![
        ("transact", transact(transactions())),
        ("commands", transact([commands].into())),
        (
            "replicate",
            Request::Replicate {
                epoch: route.epoch,
                updates,
            },
        ),
        ("ballot", Request::Ballot(ballot)),
        ("list", Request::List(listing)),
        (
            "follow",
            feed(FeedAction::Follow {
                session: 5,
                opens: true,
                revision: 2,
                topics: vec![(topic, 3)],
            }),
        ),
        (
            "poll",
            feed(FeedAction::Poll {
                session: 5,
                wait_ms: 1_000,
            }),
        ),
        (
            "publish",
            feed(FeedAction::Publish {
                message: published(),
            }),
        ),
        (
            "count",
            feed(FeedAction::Count {
                channel: bytes("room:1"),
                with_prefixes: true,
            }),
        ),
        (
            "lease",
            Request::Lease(LeaseRequest {
                process: 9,
                releases: false,
                shards: vec![(SHARD, TERM)],
            }),
        ),
        ("confirm", Request::Confirm(vec![(SHARD, TERM)])),
    ]
}

fn published() -> Published {
    Published {
        publisher: 7,
        route: 1,
        channel: bytes("room:1"),
        value: bytes("hello"),
    }
}

fn fed() -> Response {
    let keys = vec![(bytes("job:1"), Time(77))];
    let messages = vec![published()];
    let page = FeedPage {
        now: Time(99 << 16),
        revision: 2,
        waited_ms: 40,
        keys,
        messages,
        ..FeedPage::default()
    };
    Response::Fed(FeedPage {
        lacks_keys: true,
        ..page
    })
}

/// Returns one response of every kind.
pub(super) fn responses() -> Vec<(&'static str, Response)> {
    let leader = NodeNumber(2);
    let now = Time(99 << 16);
    let found = Some(FoundValue {
        version: Time(77),
        expires: Some(1_000),
        value: bytes("value"),
    });
    let items = found
        .iter()
        .map(|found| (bytes("user:1"), found.clone()))
        .collect();
    let listed = Listed {
        partitions: vec![SHARD.partition],
        unused: vec![ringkeep_base::PartitionId(9)],
        items,
        more: true,
        now,
    };
    let ended = |outcome| {
        Answer::Transacted(Transacted {
            outcome,
            leader,
            now,
        })
    };
    let transacted = |outcome| Response::Transacted([ended(outcome)].into());
    let lists = [
        Reply::Array(vec![Reply::Ok, Reply::NullArray]),
        Reply::Set(vec![Reply::Integer(-3)]),
    ];
    let texts = Reply::map([
        ("a", Reply::simple("b")),
        ("c", Reply::error("d")),
        ("e", Reply::Text("f".to_owned())),
    ]);
    let replies = lists
        .into_iter()
        .chain([texts, Reply::Null, Reply::found(found.clone())])
        .collect();
    let done = Outcome::Done {
        version: Some(Time(78)),
        replies,
    };
    let early = Answer::Early(Box::new(crate::strong::Early {
        done: Transacted {
            outcome: done.clone(),
            leader,
            now,
        },
        version: Time(78),
        update: Some(update(at(77), None)),
    }));
    let others = [
        early,
        Answer::NotLeader(leader),
        Answer::Moved(TERM.epoch),
        Answer::Failed(Error::invalid("no")),
    ];
    let answers = vec![
        Updated::Done,
        Updated::Refused { current_term: TERM },
        Updated::Behind { ends: vec![at(77)] },
        Updated::Diverged {
            keys: vec![bytes("user:1")],
        },
        Updated::CatchingUp(Box::new(Progress {
            token: 3,
            sections: vec![
                Section {
                    from: Bytes::new(),
                    position: Some(at(77)),
                },
                Section {
                    from: bytes("user:5"),
                    position: None,
                },
            ],
            diverged: vec![bytes("user:7")],
            digest: Some(Digest {
                from: bytes("user:5"),
                hashes: vec![(bytes("user:6"), 99)],
                more: true,
            }),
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
        holders: vec![LeaseHolder {
            node: leader,
            process: 9,
            left_ms: 400,
        }],
    };
    let leased = vec![
        LeaseAnswer::Refused,
        LeaseAnswer::Follows,
        LeaseAnswer::Leads { version: Time(77) },
    ];
    vec![
        ("transacted", transacted(done)),
        (
            "refused transaction",
            transacted(Outcome::Refused { index: 1, found }),
        ),
        (
            "forgotten transaction",
            transacted(Outcome::Forgotten { version: Time(78) }),
        ),
        ("unknown transaction", transacted(Outcome::Unknown)),
        (
            "other answers",
            Response::Transacted(others.into_iter().collect()),
        ),
        ("replicated", Response::Replicated(answers)),
        ("vote", Response::Vote(vote)),
        ("listed", Response::Listed(listed)),
        ("leased", Response::Leased(leased)),
        ("confirmed", Response::Confirmed(true)),
        ("fed", fed()),
    ]
}

/// Returns a random request: parts of the samples, repeated, reordered and of other lengths.
pub(super) fn any_request(route: Route, seed: u64) -> Request {
    let mut random = SmallRng::seed_from_u64(seed);
    let mut requests: Vec<_> = requests(route)
        .into_iter()
        .map(|(_, request)| request)
        .collect();
    let mut request = requests.swap_remove(random.random_range(0..requests.len()));
    match &mut request {
        Request::Transact(batch) => {
            batch.stale = random.random();
            batch.forward = random.random();
            batch.is_shared = random.random();
            for one in &mut batch.transactions {
                one.again = random.random();
                one.id.token = random.random_range(0..2);
                let mut calls = one.calls.to_vec();
                shuffle(&mut calls, &mut random);
                for argument in calls
                    .iter_mut()
                    .filter_map(|call| call.arguments.get_mut(1))
                {
                    *argument = vec![random.random(); random.random_range(0..300)].into();
                }
                one.calls = calls.into();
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
    let mut responses: Vec<_> = responses()
        .into_iter()
        .map(|(_, response)| response)
        .collect();
    let mut response = responses.swap_remove(random.random_range(0..responses.len()));
    match &mut response {
        Response::Transacted(answers) => shuffle(answers, &mut random),
        Response::Replicated(answers) => shuffle(answers, &mut random),
        _ => {}
    }
    response
}

fn shuffle<T: Clone, L: Default + std::ops::Deref<Target = [T]> + FromIterator<T>>(
    items: &mut L,
    random: &mut SmallRng,
) {
    let count = random.random_range(0..2 * items.len().max(1));
    let all = std::mem::take(items);
    *items = (0..count)
        .filter_map(|_| all.get(random.random_range(0..all.len().max(1))).cloned())
        .collect();
}
