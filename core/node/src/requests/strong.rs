//! Serves strong buckets: transactions of this process and of clients, scans, and messages from
//! other owners.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryFutureExt;
use futures_util::future::{join, join_all};

use crate::NodeCore;
use crate::health::{Operation, Served};
use crate::lifecycle::Serving;
use ringkeep_base::account;
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{NodeNumber, PartitionId, Time};
use ringkeep_base::settings::Durability;
use ringkeep_causality::Record;
use ringkeep_engines::{bucket_for, check_kind};
use ringkeep_eventual::coordinator::tally::Coverage;
use ringkeep_membership::chain::TopologyChange;
use ringkeep_peers::{
    Caller, LocalReplica, Origin, ScanRequest, ScannedPage, TopologySource, TransactRequest, Transacted,
    record_of,
};
use ringkeep_ring::{Kind, Topology, majority};
use ringkeep_strong::{Answer, Strong, Transaction};
use ringkeep_wire::listing::{Listed, Listing, share};
use ringkeep_wire::strong::{FoundValue, Outcome, RequestId, ShardId, Step};
use ringkeep_wire::{Connection, Request, Response, Role};

impl NodeCore {
    /// Runs a transaction at the leader of its shard, which may be this node.
    pub(crate) async fn transact_anywhere(self: &Arc<Self>, request: &TransactRequest) -> Result<Transacted> {
        request.check_steps()?;
        let Serving { strong, eventual, .. } = self.serving()?;
        let replica = &eventual.replica;
        if request.caller == Caller::EventLoop && self.may_wait_for_disk(request, strong) {
            // Leave the event loop's thread. Another thread continues.
            tokio::task::yield_now().await;
        }
        let number = replica.number();
        if let Some(shard) = self.led_alone(request, strong) {
            // It gets no request id, because its answer cannot get lost on the way.
            let (id, again, seen) = (RequestId::default(), false, Time(0));
            let (steps, deadline) = (&*request.steps, request.deadline);
            let transaction = Transaction { shard, id, again, seen, steps, deadline };
            // If another node has just got the keys, the router finds it.
            if let Answer::Outcome(outcome, now) = strong.transact(&transaction).await? {
                return Ok(Transacted { outcome, leader: number, now });
            }
        }
        if !request.stale && !self.topology.sealed() {
            // Before there is data, seal the topology. From then on, partitions change owners only
            // by moves.
            Box::pin(self.agreement.propose(&TopologyChange::Seal, request.deadline)).await?;
        }
        let answer = |message: Request| -> BoxFuture<'_, Result<Response>> {
            Box::pin(async move {
                let deadline = self.deadline_of(&message)?;
                Ok(self.transact_here(&message, &deadline).await.unwrap_or_else(Response::Failed))
            })
        };
        let now = self.clock.trusted(replica.now());
        // Boxed, so that the future of a local operation stays small.
        Box::pin(self.router.transact(request, Some(&LocalReplica { number, now, answer: &answer }))).await
    }

    /// The shard of a transaction, if only this node owns it. `None` for writes that wait for the disk: they
    /// may time out, and the caller then needs a request id to repeat them.
    fn led_alone(&self, request: &TransactRequest, strong: &Strong) -> Option<ShardId> {
        let topology = self.topology.current()?;
        let partition = topology.partition_of(request.bucket, request.steps.first()?.key());
        let apart = |step: &Step| topology.partition_of(request.bucket, step.key()) != partition;
        let shard = ShardId { partition, bucket: request.bucket };
        let waits = self.engine.durability() == Durability::Sync && request.steps.iter().any(Step::writes);
        let needs_router = request.origin.is_some()
            || request.retry.is_some()
            || request.partition.is_some_and(|given| given != partition)
            || waits
            || !strong.leads_alone(shard, &topology)
            || request.steps.len() > 1 && request.steps.iter().any(apart);
        (!needs_router).then_some(shard)
    }

    /// Whether a transaction may have to wait for the disk: for a key that is not in memory, or
    /// because the disk does not keep up with the writes.
    fn may_wait_for_disk(&self, request: &TransactRequest, strong: &Strong) -> bool {
        let Some(topology) = self.topology.current() else { return true };
        let is_in_memory = |step: &Step| {
            let known = request.partition;
            let partition = known.unwrap_or_else(|| topology.partition_of(request.bucket, step.key()));
            strong.is_in_memory(ShardId { partition, bucket: request.bucket }, step.key())
        };
        // An engine without tables has all of its data in memory.
        self.engine.is_behind() || !request.steps.iter().all(is_in_memory) && self.engine.stats().tables > 0
    }

    /// The deadline of a transaction that the router passes to this node now.
    ///
    /// # Errors
    /// `QuorumUnavailable` if the router used a topology that this node could not store.
    fn deadline_of(&self, request: &Request) -> Result<Deadline> {
        match request {
            Request::Transact { route, .. } if self.topology.is_behind(route.epoch) => {
                Err(Error::new(ErrorKind::QuorumUnavailable, "this node cannot store the new topology"))
            }
            Request::Transact { timeout_ms, .. } => Ok(self.limit(*timeout_ms)),
            _ => Err(Error::invalid("not a transaction")),
        }
    }

    /// Runs a transaction as an owner of its keys.
    async fn transact_here(&self, request: &Request, deadline: &Deadline) -> Result<Response> {
        let Request::Transact { route, id, again, seen, steps, .. } = request else {
            return Err(Error::invalid("not a transaction"));
        };
        let (id, again, seen) = (*id, *again, *seen);
        let topology = match self.checks.accept(*route) {
            Ok(topology) => topology,
            Err(response) => return Ok(response),
        };
        let bucket = match bucket_for(&topology, *route, Kind::Strong) {
            Ok(bucket) => bucket,
            Err(response) => return Ok(response),
        };
        for step in steps.iter().filter(|step| !matches!(step, Step::Cancel | Step::Snapshot { .. })) {
            self.checks.key(step.key())?;
            self.checks.value(step.value())?;
            if topology.partition_of(route.bucket, step.key()) != route.partition {
                return Err(Error::invalid(
                    "the keys of the transaction are in different partitions: give them the same {tag}",
                ));
            }
        }
        let serving = self.serving()?;
        if !topology.leaders(route.partition, bucket).contains(&serving.number) {
            return Ok(Response::NotOwner { epoch: topology.epoch });
        }
        let shard = ShardId { partition: route.partition, bucket: route.bucket };
        if route.sloppy
            && let Some(results) = serving.strong.read_stale(shard, steps)?
        {
            let outcome = Outcome::Done { version: None, results };
            let (leader, now) = (serving.number, self.clock.trusted(serving.eventual.replica.now()));
            return Ok(Response::Transacted { outcome, leader, now });
        }
        let transaction = Transaction { shard, id, again, seen, steps, deadline: *deadline };
        Ok(match serving.strong.transact(&transaction).await? {
            Answer::Outcome(outcome, latest) => {
                // `latest` is later than all versions in the shard. Some may come from a leader with
                // a wrong clock, so only a client that has to repeat its request gets it.
                let now = match outcome {
                    Outcome::Unknown => latest,
                    _ => self.clock.trusted(serving.eventual.replica.now()),
                };
                Response::Transacted { outcome, leader: serving.number, now }
            }
            // A client with an old topology may not know the leader's address.
            Answer::Leader(leader) => self
                .checks
                .stale(route.epoch, Some(route.partition))
                .unwrap_or(Response::NotLeader { leader }),
        })
    }

    /// Answers requests of other owners of a strong bucket: replication, ballots and listings.
    pub(crate) async fn answer_strong(
        self: &Arc<Self>,
        request: Request,
        peer: &Arc<Connection>,
    ) -> Result<Response> {
        let hello = peer.hello();
        let from_member = hello.role != Role::Client;
        match request {
            Request::Replicate { epoch, updates } => {
                self.topology.catch_up_or_refuse(epoch).await?;
                self.handshakes.check_sender(from_member, self.handshakes.speaker(hello))?;
                self.serving()?.strong.update(&updates).await.map(Response::Replicated)
            }
            Request::Ballot(ballot) => {
                self.topology.catch_up_or_refuse(ballot.epoch).await?;
                self.handshakes.check_sender(from_member, self.handshakes.speaker(hello))?;
                if let Some(sender) = self.handshakes.speaker(hello) {
                    // If only this node has the latest batches, it must lead even if it cannot open connections.
                    self.peers.note_inbound(sender, peer);
                }
                Box::pin(self.serving()?.strong.vote(&ballot)).await.map(Response::Vote)
            }
            Request::List(listing) => {
                self.topology.catch_up(listing.epoch).await;
                self.handshakes.check_asker(hello)?;
                let limit = self.env.deadline(Duration::from_millis(self.settings.timeouts.peer_ms));
                let strong = &self.serving()?.strong;
                let listed = Box::pin(account::attempt(limit, || strong.list(&listing, limit))).await?;
                Ok(Response::Listed(listed.without_large_values(listing.bytes_max)))
            }
            _ => Err(Error::invalid("not a request to a replica of a strong bucket")),
        }
    }

    /// Answers a transaction. A member has chosen this node as an owner. A client may ask any node,
    /// which then finds the leader.
    pub(crate) async fn answer_transaction(
        self: &Arc<Self>,
        request: &Request,
        from_member: bool,
    ) -> Result<Response> {
        let _guard = self.gate.enter()?;
        let Request::Transact { route, forward, timeout_ms, steps, .. } = request else {
            return Err(Error::invalid("not a transaction"));
        };
        let deadline = self.limit(*timeout_ms);
        // The bucket may have been created a moment ago.
        self.topology.catch_up_or_refuse(route.epoch).await?;
        if route.sloppy && steps.is_empty() {
            // A client asks for the time.
            let replica = &self.serving()?.eventual.replica;
            let (outcome, now) = (Outcome::Done { version: None, results: Vec::new() }, replica.now());
            return Ok(Response::Transacted {
                outcome,
                leader: replica.number(),
                now: self.clock.trusted(now),
            });
        }
        if from_member && !forward {
            return account::attempt(deadline, || self.transact_here(request, &deadline)).await;
        }
        let shard = ShardId { partition: route.partition, bucket: route.bucket };
        let ended = account::attempt(deadline, || self.lead_or_forward(request, shard, deadline)).await;
        if steps.is_empty() || from_member {
            // An empty transaction only finds the leader, and a member measures its own requests.
            return ended;
        }
        let served =
            Served { operation: operation(steps), bucket: route.bucket, trace: route.trace, from_member };
        self.latencies.served(&served, deadline, ended)
    }

    /// Runs a client's transaction here if this node leads its shard, and otherwise at the leader.
    async fn lead_or_forward(
        self: &Arc<Self>,
        request: &Request,
        shard: ShardId,
        deadline: Deadline,
    ) -> Result<Response> {
        let leads = self.topology.sealed() && self.serving()?.strong.leads(shard);
        let here = if leads { Some(self.transact_here(request, &deadline).await) } else { None };
        // If this node fails, another owner may be able to lead the shard, for example if this disk is full.
        let tried = match &here {
            Some(Ok(Response::Transacted { .. } | Response::Failed(_))) => None,
            Some(Err(error))
                if matches!(error.kind(), ErrorKind::InvalidArgument | ErrorKind::Overloaded) =>
            {
                None
            }
            Some(Err(error)) => Some(error.maybe_applied()),
            _ => Some(false),
        };
        match (tried, here) {
            (None, Some(ended)) => ended,
            (tried, _) => Box::pin(self.forward(request, deadline, tried == Some(true))).await,
        }
    }

    /// Runs a client's transaction at the leader of its shard. `tried` says whether this node may have executed
    /// it already.
    async fn forward(
        self: &Arc<Self>,
        request: &Request,
        deadline: Deadline,
        tried: bool,
    ) -> Result<Response> {
        let Request::Transact { route, id, again, seen, steps, .. } = request else {
            return Err(Error::invalid("not a transaction"));
        };
        if let Some(Some(bucket)) =
            self.topology.current().as_ref().map(|known| known.buckets.get(&route.bucket))
        {
            check_kind(bucket, Kind::Strong)?;
        }
        let request = TransactRequest {
            partition: Some(route.partition),
            origin: Some(Origin { id: *id, again: *again || tried, seen: *seen }),
            stale: route.sloppy,
            ..TransactRequest::new(route.bucket, steps.clone(), deadline, route.trace)
        };
        let Transacted { outcome, leader, now } = self.transact_anywhere(&request).await?;
        Ok(Response::Transacted { outcome, leader, now })
    }
}

/// The kind of operation under which a transaction is measured. One that stores and deletes counts as a put.
pub(crate) fn operation(steps: &[Step]) -> Operation {
    let deletes = |step: &Step| matches!(step, Step::Delete { .. });
    if steps.iter().any(|step| step.writes() && !deletes(step)) {
        Operation::Put
    } else if steps.iter().any(deletes) {
        Operation::Delete
    } else {
        Operation::Read
    }
}

/// Maximum size of one member's page, in bytes.
const PAGE_BYTES_MAX: u32 = 4 << 20;
/// Number of shards for which leaders are elected concurrently.
const CONCURRENCY: usize = 32;

impl NodeCore {
    /// Lists a page of a strong bucket. Every member lists the shards that it leads, and this node
    /// merges the lists.
    pub(crate) async fn scan_strong(self: &Arc<Self>, request: &ScanRequest) -> Result<ScannedPage> {
        if request.caller == Caller::EventLoop {
            // A scan reads the disk, which must not block an event loop's thread.
            tokio::task::yield_now().await;
        }
        if !self.topology.sealed() {
            // Owners can only tell that a shard is unused once they change by moves alone.
            Box::pin(self.agreement.propose(&TopologyChange::Seal, request.deadline)).await?;
        }
        loop {
            let topology = self.topology.current().ok_or_else(ringkeep_peers::no_cluster)?;
            let lists = self.ask_lists(request, &topology).await?;
            let missing = unlisted(&lists, request, &topology);
            if missing.is_empty() {
                return Ok(merged(lists, request.items_max as usize));
            }
            account::check_room()?;
            // Run an empty transaction on each missing shard, which elects a leader.
            for some in missing.chunks(CONCURRENCY) {
                let lead = some.iter().map(|partition| {
                    let (bucket, deadline, trace) = (request.bucket, request.deadline, request.trace);
                    TransactRequest {
                        partition: Some(*partition),
                        ..TransactRequest::new(bucket, Vec::new(), deadline, trace)
                    }
                });
                let lead: Vec<_> = lead.collect();
                for led in join_all(lead.iter().map(|request| self.transact_anywhere(request))).await {
                    led?;
                }
            }
            if request.deadline.passed() {
                return Err(Error::new(ErrorKind::Timeout, "the deadline passed"));
            }
        }
    }

    /// Asks the members that may have keys of the scan for their lists. Members that do not answer are left out.
    async fn ask_lists(&self, request: &ScanRequest, topology: &Topology) -> Result<Vec<Listed>> {
        let Serving { strong, eventual, .. } = self.serving()?;
        let (coordinator, replica) = (&eventual.coordinator, &eventual.replica);
        let members = listers(request, topology, strong, replica.number());
        let leaders = topology.partitions_with(request.bucket, &request.prefix).take(members.len()).count();
        let listing = Listing {
            epoch: topology.epoch,
            trace: request.trace,
            bucket: request.bucket,
            after: request.after.clone(),
            inclusive: request.inclusive,
            end: request.end.clone(),
            prefix: request.prefix.clone(),
            // Each member leads about the same number of shards.
            items_max: share(request.items_max, leaders),
            bytes_max: account::page_bytes(PAGE_BYTES_MAX, leaders),
        };
        let limit = self.env.deadline(Duration::from_millis(self.settings.timeouts.peer_ms));
        let limit = request.deadline.min(limit);
        let others = members.into_iter().filter(|node| *node != replica.number());
        let accept = |response| match response {
            Response::Listed(listed) => Ok(listed),
            other => Err(other),
        };
        let asked = coordinator.ask_all(Request::List(listing.clone()), limit, Coverage::all(others), accept);
        let own = strong.list(&listing, limit).map_ok(|own| match topology.members.len() {
            1 => own,
            _ => own.without_large_values(listing.bytes_max),
        });
        let (asked, own) = join(asked, own).await;
        // The caller finds new leaders for the shards of members that did not answer, or asks them again.
        Ok(asked.replies.into_values().chain(own.ok()).collect())
    }
}

/// The members to ask for their lists. A scan of one partition needs only its owners, or this node if it leads.
fn listers(request: &ScanRequest, topology: &Topology, strong: &Strong, me: NodeNumber) -> Vec<NodeNumber> {
    let ScanRequest { bucket, prefix, .. } = request;
    match topology.partition_of_prefix(*bucket, prefix).zip(topology.buckets.get(bucket)) {
        Some((partition, _)) if strong.lists(ShardId { partition, bucket: *bucket }, topology) => vec![me],
        Some((partition, settings)) => topology.owners(partition, settings).to_vec(),
        None => topology.members.keys().copied().collect(),
    }
}

/// The partitions that may have keys of the scan, and that no leader has listed. A majority has each committed batch,
/// so a shard that a majority has never written is empty.
fn unlisted(lists: &[Listed], request: &ScanRequest, topology: &Topology) -> Vec<PartitionId> {
    let listed: BTreeSet<_> = lists.iter().flat_map(|list| &list.partitions).collect();
    let mut unused = BTreeMap::<_, usize>::new();
    lists
        .iter()
        .flat_map(|list| &list.unused)
        .for_each(|partition| *unused.entry(partition).or_default() += 1);
    let is_empty = |partition: &PartitionId| {
        let owners = topology.buckets.get(&request.bucket).map(|bucket| topology.present(*partition, bucket));
        unused.get(partition).zip(owners).is_some_and(|(count, owners)| *count >= majority(owners.len()))
    };
    let partitions = topology.partitions_with(request.bucket, &request.prefix);
    partitions.filter(|partition| !listed.contains(partition) && !is_empty(partition)).collect()
}

/// Merges lists. The page ends at the smallest last key of the unfinished lists, so that no key is
/// skipped.
fn merged(lists: Vec<Listed>, items_max: usize) -> ScannedPage {
    let last = |list: &Listed| list.items.last().map(|(key, _)| key.clone()).unwrap_or_default();
    let bound = lists.iter().filter(|list| list.more).map(last).min();
    let now = lists.iter().map(|list| list.now).max().unwrap_or_default();
    let mut items = Vec::new();
    for Listed { items: mut list, .. } in lists {
        list.truncate(list.partition_point(|(key, _)| bound.as_ref().is_none_or(|bound| key <= bound)));
        if items.is_empty() {
            items = list;
        } else {
            items.append(&mut list);
        }
    }
    if !items.is_sorted_by(|(one, _), (other, _)| one < other) {
        // A stable sort merges the sorted lists in linear time.
        items.sort_by(|(one, _), (other, _)| one.cmp(other));
        // While the leader changes, a shard can be in two lists.
        items.dedup_by(|(later, _), (earlier, _)| later == earlier);
    }
    let more = bound.is_some() || items.len() > items_max;
    items.truncate(items_max);
    let end = items.last().map(|(key, _)| key.clone()).unwrap_or_default();
    let record =
        |found: FoundValue| if found.version == Time(0) { Record::default() } else { record_of(found) };
    let items = items.into_iter().map(|(key, found)| (key, record(found))).collect();
    ScannedPage { items, more, last: end, now }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ringkeep_wire::Expiry;

    use super::*;

    #[test]
    fn a_transaction_counts_as_what_it_does() {
        let key = Bytes::from("k");
        let get = Step::Get { key: key.clone() };
        let put = Step::Put { key: key.clone(), expires: Expiry::Never, value: Bytes::new() };
        let delete = Step::Delete { key };
        for (steps, expected) in [
            (vec![get.clone()], Operation::Read),
            (vec![get, delete.clone()], Operation::Delete),
            (vec![delete, put], Operation::Put),
        ] {
            assert_eq!(operation(&steps), expected, "{steps:?}");
        }
    }
}
