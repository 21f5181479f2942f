//! Gives the routing of a write every order of answers.

use std::time::Duration;

use super::request::TransactRequest;
use super::routing::{Origin, Routing, Step, Target, View};
use crate::session::Session;
use ringkeep_base::Env;
use ringkeep_base::error::{Detail, Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, ClusterId, Epoch, NodeNumber, PartitionId, Time};
use ringkeep_commands::{Call, Outcome, Replies};
use ringkeep_ring::preference::Nodes;
use ringkeep_ring::shard::ShardId;
use ringkeep_wire::strong::{Answer, RequestId, Transacted, Transaction};

/// The deadline passes after this many answers.
const DEPTH: usize = 4;

/// Three owners, of which the last is out of reach.
#[derive(Clone, Copy)]
struct Scene {
    origin: Origin,
    answers_left: usize,
    /// The id of an attempt that may have been executed.
    uncertain: Option<RequestId>,
}

impl View for Scene {
    fn origin(&self) -> Origin {
        self.origin
    }

    fn epoch(&self) -> Epoch {
        Epoch::default()
    }

    fn owners(&self, _: PartitionId) -> Nodes {
        (1..=3).map(NodeNumber).collect()
    }

    fn known_leader(&self, _: PartitionId, _: &Nodes) -> Option<NodeNumber> {
        Some(NodeNumber(1))
    }

    fn nearest(&self, owners: &Nodes) -> Option<NodeNumber> {
        owners.first().copied()
    }

    fn answers(&self, node: NodeNumber) -> bool {
        node != NodeNumber(3)
    }

    fn is_late(&self) -> bool {
        self.answers_left == 0
    }
}

fn all_answers() -> Vec<Result<Answer>> {
    let ended = |outcome| {
        Ok(Answer::Transacted(Transacted {
            outcome,
            leader: NodeNumber(1),
            now: Time(9),
        }))
    };
    let mut answers = vec![
        ended(Outcome::Done {
            version: None,
            replies: Replies::new(),
        }),
        ended(Outcome::Unknown),
        Ok(Answer::NotLeader(NodeNumber(2))),
        Ok(Answer::NotLeader(NodeNumber(3))),
        Ok(Answer::Moved(Epoch { era: 0, number: 2 })),
        Ok(Answer::Failed(Error::new(ErrorKind::Overloaded, ""))),
        Ok(Answer::Failed(Error::new(ErrorKind::StorageFull, ""))),
        Err(Error::new(ErrorKind::Unauthorized, "")),
    ];
    for maybe_applied in [false, true] {
        let error = |kind| Error::new(kind, "").maybe_applied_if(maybe_applied);
        answers.push(Err(error(ErrorKind::Timeout)));
        answers.push(Ok(Answer::Failed(error(ErrorKind::Closed))));
        answers.push(Ok(Answer::Failed(error(ErrorKind::ClockSkew))));
        answers.push(Ok(Answer::Failed(
            error(ErrorKind::InvalidArgument).with_detail(Detail::RepliesTooLarge { bytes: None }),
        )));
        answers.push(Ok(Answer::Failed(ringkeep_commands::replies_too_large())));
    }
    answers
}

fn check_end(step: &Step, scene: Scene) {
    if let Step::Done(Err(error)) = step {
        assert_eq!(error.maybe_applied(), scene.uncertain.is_some(), "{error}");
        assert_eq!(error.request().is_some(), error.maybe_applied(), "{error}");
    }
}

/// Returns the number of ends.
fn explore(
    mut routing: Routing<'_>,
    step: &Step,
    scene: Scene,
    answers: &[Result<Answer>],
) -> usize {
    check_end(step, scene);
    let target = match step {
        Step::Done(_) => return 1,
        Step::Wait(_) => {
            check_end(&routing.fail(Error::invalid("the wait has failed")), scene);
            let next = routing.next(&scene);
            return explore(routing, &next, scene, answers);
        }
        Step::Ask(target) => *target,
    };
    assert_eq!(
        matches!(target, Target::Here(_)),
        scene.origin == Origin::Member(target.node())
    );
    assert_eq!(routing.transaction.again, scene.uncertain.is_some());
    assert!(
        scene
            .uncertain
            .is_none_or(|id| id == routing.transaction.id),
        "it could be executed twice"
    );
    if scene.is_late() {
        return 0;
    }
    let mut ends = 0;
    for answer in answers {
        let mut routing = routing.clone();
        let mut scene = Scene {
            answers_left: scene.answers_left - 1,
            ..scene
        };
        if matches!(answer, Ok(Answer::Failed(error)) | Err(error) if error.maybe_applied()) {
            scene.uncertain = Some(routing.transaction.id);
        }
        let step = routing.receive(target.node(), answer.clone(), &scene);
        ends += explore(routing, &step, scene, answers);
    }
    ends
}

fn delete() -> TransactRequest {
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    let shard = ShardId {
        partition: PartitionId(0),
        bucket: BucketId(0),
    };
    TransactRequest::new(
        shard,
        [Call::delete("k")],
        env.deadline(Duration::ZERO),
        env.trace(),
    )
}

fn start<'a>(request: &'a TransactRequest, session: &'a Session) -> Routing<'a> {
    let transaction = Transaction {
        id: session.begin(),
        seen: Time(1),
        ..request.transactions[0].clone()
    };
    Routing::new(ClusterId::default(), request, session, transaction)
}

#[tokio::test]
async fn no_order_of_answers_repeats_a_write_under_another_id_or_hides_that_it_may_be_applied() {
    let plain = delete();
    let member = Origin::Member(NodeNumber(2));
    for (origin, is_forwarded) in [
        (Origin::Client, false),
        (Origin::Attached, false),
        (member, false),
        (member, true),
    ] {
        let request = TransactRequest {
            is_forwarded,
            ..plain.clone()
        };
        let session = Session::new(1);
        let mut routing = start(&request, &session);
        let scene = Scene {
            origin,
            answers_left: DEPTH,
            uncertain: None,
        };
        let first = routing.next(&scene);
        assert!(explore(routing, &first, scene, &all_answers()) > 1_000);
    }
}

/// Checks that an attached process tries until its deadline, while no node answers or each one is closing.
fn check_wait_for_takeover(request: &TransactRequest, maybe_applied: bool) {
    let session = Session::new(1);
    let unreachable = Error::new(ErrorKind::QuorumUnavailable, "");
    let closed = Answer::Failed(Error::new(ErrorKind::Closed, ""));
    for away in [Err(unreachable.clone()), Ok(closed)] {
        let mut routing = start(request, &session);
        let mut scene = Scene {
            origin: Origin::Attached,
            answers_left: 1000,
            uncertain: None,
        };
        let lost = unreachable.clone().maybe_applied_if(maybe_applied);
        let mut step = routing.receive(NodeNumber(1), Err(lost), &scene);
        let error = loop {
            step = match step {
                Step::Ask(target) => {
                    scene.answers_left = scene.answers_left.saturating_sub(1);
                    routing.receive(target.node(), away.clone(), &scene)
                }
                Step::Wait(_) => routing.next(&scene),
                Step::Done(result) => break result.unwrap_err(),
            };
        };
        assert!(scene.is_late());
        assert!(error.retryable());
        assert_eq!(error.maybe_applied(), maybe_applied);
    }
}

#[tokio::test]
async fn an_uncertain_write_of_an_attached_process_waits_for_the_takeover_until_its_deadline() {
    check_wait_for_takeover(&delete(), true);
}

#[tokio::test]
async fn a_part_of_a_batch_waits_for_the_takeover_too() {
    let mut request = delete();
    request.transactions.push(request.transactions[0].clone());
    check_wait_for_takeover(&request, false);
}
