//! Answers questions about a key's replicas and about cluster events, for the local store and for peers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use ringkeep_commands::{Outcome, Reply};
use ringkeep_engines::has_lost_data;

use crate::{Node, NodeCore};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::events::Event;
use ringkeep_base::ids::{Actor, BucketId, CopyNumber, Dot, Epoch, NodeNumber, TraceId};
use ringkeep_causality::{Payload, Record, Sibling};
use ringkeep_commands::{Command, FoundValue};
use ringkeep_eventual::coordinator::explain::predict_reads;
use ringkeep_peers::{
    ClusterEvent, EVENTS_PAGE_MAX, EventsPage, EventsRequest, ExplainRequest, Explanation,
    HeldRecord, KeyState, ReadAnswer, ReadOutcome, ReplicaInfo, ReplicaReply, TopologySource,
    TransactRequest, ask_member, gone, no_cluster, role,
};
use ringkeep_ring::majority;
use ringkeep_ring::preference::Nodes;
use ringkeep_ring::shard::ShardId;
use ringkeep_wire::control::{self, Kind, MemoryUse};

/// Maximum wait for an event in one request. Readers ask again, so the wait for a reader that has gone ends.
const EVENTS_WAIT_MAX: Duration = Duration::from_secs(10);

/// Asks all replicas of a key what they hold.
pub(crate) async fn explain_now(
    core: &Arc<NodeCore>,
    request: &ExplainRequest,
) -> Result<Explanation> {
    let me = core.serving()?.number;
    let now_ms = core.env.unix_ms();
    let is_strong = core.topology.is_strong(request.bucket);
    // The owners' records do not show who leads the key. A read finds out.
    let read = if is_strong {
        Some(read_strong(core, request).await?)
    } else {
        None
    };
    // This may read the disk, so it leaves an event loop's thread first.
    tokio::task::yield_now().await;
    let topology = core.topology.current().ok_or_else(no_cluster)?;
    let bucket = topology.buckets.get(&request.bucket);
    let bucket = bucket.ok_or_else(|| gone(request.bucket))?;
    let partition = topology.partition_of(request.bucket, &request.key);
    let owners = topology.owners(partition, bucket);
    let fallbacks = if is_strong {
        Nodes::new()
    } else {
        topology.replica_set(partition, bucket).fallbacks()
    };
    let replies = inspect_replicas(core, request, topology.epoch, &owners, &fallbacks).await;
    // Each replica that took a write may hold a hint for a node that missed it.
    let missing_owners: Vec<NodeNumber> = replies
        .iter()
        .filter_map(|reply| reply.held.as_ref().ok())
        .flat_map(|key_state| key_state.missing_owners.iter().copied())
        .collect();
    let replica = |reply: ReplicaReply| {
        let (key_state, error) = match reply.held {
            Ok(key_state) => (key_state, None),
            Err(reason) => (KeyState::default(), Some(reason)),
        };
        ReplicaInfo {
            id: topology
                .members
                .get(&reply.node)
                .map(|member| member.id.clone())
                .unwrap_or_default(),
            number: reply.node.0,
            role: match &read {
                Some((Some(leader), _)) if *leader == reply.node => "leader".to_owned(),
                _ => role(reply.owner),
            },
            state: core.topology.state_of(reply.node).to_owned(),
            reachable: error.is_none(),
            counts: reply.owner && error.is_none() && !key_state.recovering,
            recovering: key_state.recovering,
            record: key_state.record.map(|record| held_record(&record, now_ms)),
            error,
            hints_pending: missing_owners
                .iter()
                .filter(|owner| **owner == reply.node)
                .count() as u64,
        }
    };
    let reads = match &read {
        Some((_, answer)) => vec![answer.clone()],
        None => (1..)
            .zip(predict_reads(
                &topology, partition, bucket, me, &replies, now_ms,
            ))
            .map(|(r, answer)| read_answer(r, answer))
            .collect(),
    };
    Ok(Explanation {
        bucket: bucket.name.clone(),
        partition: partition.0.into(),
        epoch: topology.epoch.number,
        answered_by: core.identity.id.clone(),
        replicas: replies.into_iter().map(replica).collect(),
        reads,
    })
}

/// Asks owners and fallbacks what they hold. Those that do not reply are part of the result.
async fn inspect_replicas(
    core: &NodeCore,
    request: &ExplainRequest,
    epoch: Epoch,
    owners: &[NodeNumber],
    fallbacks: &[NodeNumber],
) -> Vec<ReplicaReply> {
    let peer_timeout = Duration::from_millis(core.settings.timeouts.peer_ms);
    let deadline = request.deadline.min(core.env.deadline(peer_timeout));
    let nodes = [owners, fallbacks].concat();
    let me = core.topology.number();
    let ask = async |node: NodeNumber| {
        if Some(node) == me {
            return None;
        }
        let inspect = Kind::Inspect(control::Inspect {
            bucket: request.bucket,
            key: request.key.clone(),
            epoch,
        });
        Some(ask_member(&core.peers, node, inspect, deadline).await)
    };
    let mut asked = Vec::new();
    for node in &nodes {
        asked.push(ask(*node));
    }
    let answers = join_all(asked).await;

    let mut replies = Vec::new();
    for (node, answer) in nodes.into_iter().zip(answers) {
        let held = match answer {
            Some(Ok(Kind::InspectReply(key_state))) => Ok(key_state),
            Some(Ok(_)) => Err(control::unexpected_reply("an inspection")),
            Some(Err(error)) => Err(error),
            None => key_state(core, request.bucket, &request.key),
        };
        replies.push(ReplicaReply {
            node,
            owner: owners.contains(&node),
            held: held.map_err(|error| error.message().to_owned()),
        });
    }
    replies
}

/// Reads this node's replica of a key.
fn key_state(core: &NodeCore, bucket: BucketId, key: &Bytes) -> Result<KeyState> {
    let serving = core.serving()?;
    if !core.topology.is_strong(bucket) {
        return serving.eventual.coordinator.inspect(bucket, key);
    }
    let partition = core
        .topology
        .current()
        .ok_or_else(no_cluster)?
        .partition_of(bucket, key);
    let (found, counts) = serving
        .strong
        .replicas
        .inspect(ShardId { partition, bucket }, key)?;
    // A strong value is shown as a record with one sibling, without its bytes and without an actor.
    let sibling = |found: FoundValue| Sibling {
        dot: Dot {
            time: found.version,
            actor: Actor {
                node: NodeNumber(0),
                copy: CopyNumber(0),
            },
        },
        payload: Payload::Value(Bytes::new()),
        expires: found.expires,
    };
    let record = found.map(|found| Record::first(sibling(found)));
    Ok(KeyState {
        record,
        recovering: !counts,
        ..KeyState::default()
    })
}

/// Reads a key of a strong bucket. Returns its leader and the result.
async fn read_strong(
    core: &Arc<NodeCore>,
    request: &ExplainRequest,
) -> Result<(Option<NodeNumber>, ReadAnswer)> {
    // Leaves half of the time for inspecting the owners, which follows even if this read fails.
    let deadline = core.env.deadline(request.deadline.remaining() / 2);
    let topology = core.topology.current();
    let owners = topology.as_ref().and_then(|topology| {
        let settings = topology.buckets.get(&request.bucket)?;
        let partition = topology.partition_of(request.bucket, &request.key);
        Some(topology.replica_set(partition, settings).present().len())
    });
    let r = u32::try_from(majority(owners.unwrap_or_default())).unwrap_or(u32::MAX);
    let read = async {
        let topology = topology.ok_or_else(no_cluster)?;
        let get = [Command::Exists.call([request.key.clone()])];
        let get =
            TransactRequest::on_keys(&topology, request.bucket, get, deadline, TraceId::default());
        core.route(&get).await?.only()
    };
    match read.await {
        Ok(read) => {
            let outcome = match read.outcome {
                Outcome::Done { replies, .. } if replies[..] == [Reply::Integer(1)] => {
                    ReadOutcome::Value
                }
                _ => ReadOutcome::Absent,
            };
            Ok((Some(read.leader), read_answer(r, outcome)))
        }

        Err(error) => {
            let outcome = ReadOutcome::Unavailable(error.message().to_owned());
            Ok((None, read_answer(r, outcome)))
        }
    }
}

/// Answers a client's or member's question about a key or about events.
pub(crate) async fn answer_inquiry(core: &Arc<NodeCore>, kind: Kind) -> Result<Kind> {
    match kind {
        Kind::Inspect(inspect) => {
            core.checks.key(&inspect.key)?;
            core.topology.catch_up(inspect.epoch).await;
            let key_state = key_state(core, inspect.bucket, &inspect.key)?;
            Ok(Kind::InspectReply(key_state))
        }
        Kind::Explain(explain) => {
            core.checks.key(&explain.key)?;
            core.topology.catch_up(explain.epoch).await;
            let within = Duration::from_millis(explain.timeout_ms.into());
            let request = ExplainRequest {
                bucket: explain.bucket,
                key: Bytes::copy_from_slice(&explain.key),
                deadline: core.env.deadline(within),
            };
            Ok(Kind::ExplainReply(explain_now(core, &request).await?))
        }
        Kind::AskLoss(ask) => {
            let has_lost_keys = if ask.of_all {
                has_lost_keys(core).await
            } else {
                knows_loss(core)
            };
            Ok(Kind::LossReply(control::LossReply { has_lost_keys }))
        }
        Kind::FetchMemory(_) => Ok(Kind::MemoryReply(memory_use(core))),
        Kind::FetchEvents(fetch) => {
            let page = events_page(core, &fetch).await?;
            Ok(Kind::EventsReply(page))
        }
        _ => Err(Error::invalid("not an inquiry")),
    }
}

/// Returns the events after a number. Waits if there are none; a shutdown ends the wait.
pub(crate) async fn events_page(core: &NodeCore, request: &EventsRequest) -> Result<EventsPage> {
    let source = format!("{}/{}", core.identity.id, core.identity.start);
    let foreign = !request.source.is_empty() && request.source != source;
    let Some(asked_after) = request.after else {
        return Ok(page_of(core, source, Vec::new(), core.events.last(), 0));
    };
    let after = if foreign {
        // The numbers of another log mean nothing here, so `since_ms` selects the events.
        0
    } else {
        // A number above the latest event is from another log too, such as this node's before a restart.
        core.events.last().min(asked_after)
    };
    let wait = Duration::from_millis(request.wait_ms.into()).min(EVENTS_WAIT_MAX);
    let deadline = core.env.deadline(wait);
    let mut number = after;
    loop {
        let page = core
            .events
            .after(number, request.max.clamp(1, EVENTS_PAGE_MAX) as usize);
        let last = page.events.last().map_or(number, |event| event.number);
        let mut events = page.events;
        if foreign {
            events.retain(|event| event.unix_ms >= request.since_ms);
        }
        if !events.is_empty() || last == number && deadline.passed() {
            let missed = if foreign { 0 } else { page.missed };
            return Ok(page_of(core, source, events, last, missed));
        }
        if core.events.has_ended() {
            return Err(Error::new(
                ErrorKind::Closed,
                "the store was closed: open it again",
            ));
        }
        if last > number {
            number = last;
            continue;
        }
        tokio::select! {
            biased;
            () = core.env.stopping() => {
                return Err(Error::new(ErrorKind::Closed, "the store was closed: open it again"));
            }
            _elapsed = deadline.limit(core.events.wait(number)) => {}
        }
    }
}

fn page_of(
    core: &NodeCore,
    source: String,
    events: Vec<Event>,
    last: u64,
    missed: u64,
) -> EventsPage {
    let topology = core.topology.current();
    let id = |number: NodeNumber| {
        topology
            .as_ref()
            .and_then(|topology| topology.members.get(&number))
            .map(|member| member.id.clone())
    };
    let event = |event: Event| ClusterEvent {
        number: event.number,
        time_ms: event.unix_ms,
        kind: event.kind.name().to_owned(),
        node: event.node.and_then(id),
        node_number: event.node.map(|number| number.0),
        detail: event.detail,
    };
    let events = events.into_iter().map(event).collect();
    EventsPage {
        events,
        last,
        missed,
        source,
        time_ms: core.env.unix_ms(),
    }
}

fn held_record(record: &Record, now_ms: u64) -> HeldRecord {
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let live = record.live(now_ms).count();
    let is_tombstone = |sibling: &&ringkeep_causality::Sibling| {
        matches!(sibling.payload, ringkeep_causality::Payload::Tombstone)
    };
    let tombstones = record.siblings.iter().filter(is_tombstone).count();
    let time_ms = record.clock.greatest().unix_ms();
    HeldRecord {
        values: count(live),
        tombstones: count(tombstones),
        expired: count(record.siblings.len() - live - tombstones),
        hash: format!("{:?}", record.hash()),
        time_ms,
        age_ms: now_ms.saturating_sub(time_ms),
        clock_entries: count(record.clock.len()),
    }
}

fn read_answer(r: u32, answer: ReadOutcome) -> ReadAnswer {
    let (answer, siblings, reason) = match answer {
        ReadOutcome::Value => ("value", 1, None),
        ReadOutcome::Absent => ("absent", 0, None),
        ReadOutcome::Siblings(count) => {
            ("siblings", u32::try_from(count).unwrap_or(u32::MAX), None)
        }
        ReadOutcome::Unavailable(reason) => ("unavailable", 0, Some(reason)),
    };
    ReadAnswer {
        r,
        answer: answer.to_owned(),
        siblings,
        reason,
    }
}

fn memory_use(core: &NodeCore) -> MemoryUse {
    MemoryUse {
        process_bytes: ringkeep_base::heap::anonymous_bytes().unwrap_or(0),
        memory_bytes: core.settings.memory_bytes,
    }
}

impl Node {
    /// Asks the members for their memory. Returns the answers by the numbers of the members.
    pub async fn memory_of_members(&self) -> BTreeMap<u32, MemoryUse> {
        let core = &self.core();
        let Some(topology) = core.topology.current() else {
            return BTreeMap::new();
        };
        let deadline = core
            .env
            .deadline(Duration::from_millis(core.settings.timeouts.peer_ms));
        let ask = |node: NodeNumber| async move {
            if core.topology.number() == Some(node) {
                return Some((node.0, memory_use(core)));
            }
            let question = Kind::FetchMemory(control::FetchMemory {});
            match ask_member(&core.peers, node, question, deadline).await {
                Ok(Kind::MemoryReply(memory)) => Some((node.0, memory)),
                _ => None,
            }
        };
        let answers = join_all(topology.members.keys().copied().map(ask)).await;
        answers.into_iter().flatten().collect()
    }
}

fn knows_loss(core: &NodeCore) -> bool {
    let topology = core.topology.current();
    has_lost_data(core.engine.as_ref())
        || topology.is_some_and(|topology| !topology.lost.is_empty())
}

/// Whether a member that answers knows of a loss. Each notes its damage before it serves without those keys.
pub(crate) async fn has_lost_keys(core: &NodeCore) -> bool {
    if knows_loss(core) {
        return true;
    }
    let Some(topology) = core.topology.current() else {
        return false;
    };
    let deadline = core
        .env
        .deadline(Duration::from_millis(core.settings.timeouts.peer_ms));
    let is_asked =
        |node: &NodeNumber| Some(*node) != core.topology.number() && !core.peers.is_down(*node);
    let others = topology.members.keys().copied().filter(is_asked);
    let question = Kind::AskLoss(control::AskLoss { of_all: false });
    let replies =
        join_all(others.map(|node| ask_member(&core.peers, node, question.clone(), deadline)))
            .await;
    replies
        .iter()
        .any(|reply| matches!(reply, Ok(Kind::LossReply(reply)) if reply.has_lost_keys))
}
