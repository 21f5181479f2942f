//! Scans strong buckets: asks each leader for the keys of its partitions, and merges the lists.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};

use crate::NodeCore;
use crate::lifecycle::Serving;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{NodeNumber, PartitionId};
use ringkeep_peers::{
    Caller, ScanRequest, TopologySource, TransactRequest, TransactResults, no_cluster,
};
use ringkeep_ring::shard::ShardId;
use ringkeep_ring::{Topology, majority};
use ringkeep_strong::Strong;
use ringkeep_wire::listing::{Listed, Listing, share};
use ringkeep_wire::strong::Transaction;
use ringkeep_wire::{Request, Response};

/// Lists a page of a strong bucket. Every member lists the shards that it leads, and this node
/// merges the lists.
pub(crate) async fn scan_strong(core: &Arc<NodeCore>, request: &ScanRequest) -> Result<Listed> {
    if request.caller == Caller::EventLoop {
        // A scan reads the disk, which must not block an event loop's thread.
        tokio::task::yield_now().await;
    }
    if !core.topology.sealed() {
        // Owners can only tell that a shard is unused once they change by moves alone.
        Box::pin(core.agreement.seal(request.deadline)).await?;
    }
    loop {
        let topology = core.topology.current().ok_or_else(no_cluster)?;
        topology
            .loads()
            .check_range_loaded(request.bucket, &request.prefix)?;
        let lists = ask_lists(core, request, &topology).await?;
        let missing = unlisted(&lists, request, &topology);
        if missing.is_empty() {
            return Ok(merged(lists, request.items_max as usize));
        }
        // Run an empty transaction on each missing shard, which elects a leader.
        let empty = missing
            .into_iter()
            .map(|partition| Transaction::new(partition, []))
            .collect();
        let lead = TransactRequest::of(request.bucket, empty, request.deadline, request.trace);
        let TransactResults(results) = core.route(&lead).await?;
        let mut unreached = None;
        for result in results {
            let leader = result?.leader;
            if !core.peers.reaches(leader) {
                unreached = Some(leader);
            }
        }
        if let Some(leader) = unreached {
            await_link(core, leader, request.deadline).await?;
        }
        if request.deadline.passed() {
            return Err(Error::new(ErrorKind::Timeout, "the deadline passed"));
        }
    }
}

/// Pauses a scan whose leader only other members reach. The link gets half of the scan's time to recover.
async fn await_link(core: &NodeCore, leader: NodeNumber, deadline: Deadline) -> Result<()> {
    const PAUSE: Duration = Duration::from_millis(100);
    if deadline.remaining() < deadline.age() {
        let text = format!(
            "this node cannot reach n{leader}, which leads keys of the scan: scan through another member, and \
            check the network between the two"
        );
        return Err(Error::new(ErrorKind::QuorumUnavailable, text));
    }
    core.env.sleep(PAUSE.min(deadline.remaining() / 2)).await;
    Ok(())
}

/// Asks the members that may have keys of the scan for their lists. Members that do not answer are left out.
async fn ask_lists(
    core: &NodeCore,
    request: &ScanRequest,
    topology: &Topology,
) -> Result<Vec<Listed>> {
    let Serving { strong, number, .. } = core.serving()?;
    let members = listers(request, topology, strong, *number);
    let leaders = topology
        .partitions_with(request.bucket, &request.prefix)
        .take(members.len())
        .count();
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
        bytes_max: request.list_bytes(&core.settings, leaders),
    };
    let limit = core
        .env
        .deadline(Duration::from_millis(core.settings.timeouts.peer_ms));
    let limit = request.deadline.min(limit);
    // A member that hangs would delay each page. If it still leads a shard, the caller finds that out.
    let others: Vec<_> = members
        .into_iter()
        .filter(|node| node != number && core.peers.reaches(*node))
        .collect();

    let ask = |node| core.peers.call(node, Request::List(listing.clone()), limit);
    let asked = join_all(others.into_iter().map(ask));
    let (replies, own) = join(asked, strong.leader.list(&listing, limit)).await;
    let own = own.map_or_else(Response::Failed, Response::Listed);
    let mut lists = Vec::new();
    for response in replies.into_iter().flatten().chain([own]) {
        if let Response::Listed(listed) = response {
            lists.push(listed);
        }
    }
    // The caller finds new leaders for the shards of members that did not answer, or asks them again.
    Ok(lists)
}

/// The members to ask for their lists. A scan of one partition needs only its owners, or this node if it leads.
fn listers(
    request: &ScanRequest,
    topology: &Topology,
    strong: &Strong,
    me: NodeNumber,
) -> Vec<NodeNumber> {
    let ScanRequest { bucket, prefix, .. } = request;
    if let Some(partition) = topology.partition_of_prefix(*bucket, prefix)
        && let Some(settings) = topology.buckets.get(bucket)
    {
        let shard = ShardId {
            partition,
            bucket: *bucket,
        };
        if strong.leader.lists(shard, topology) {
            return vec![me];
        }
        return topology.owners(partition, settings).to_vec();
    }
    topology.members.keys().copied().collect()
}

/// The partitions that may have keys of the scan, and that no leader has listed. A majority has each committed batch,
/// so a shard that a majority has never written is empty.
fn unlisted(lists: &[Listed], request: &ScanRequest, topology: &Topology) -> Vec<PartitionId> {
    let listed: BTreeSet<_> = lists.iter().flat_map(|list| &list.partitions).collect();
    let mut unused = BTreeMap::<_, usize>::new();
    for partition in lists.iter().flat_map(|list| &list.unused) {
        *unused.entry(partition).or_default() += 1;
    }
    let is_empty = |partition: &PartitionId| {
        let Some(bucket) = topology.buckets.get(&request.bucket) else {
            return false;
        };
        let owners = topology.replica_set(*partition, bucket).present();
        unused
            .get(partition)
            .is_some_and(|count| *count >= majority(owners.len()))
    };
    let partitions = topology.partitions_with(request.bucket, &request.prefix);
    partitions
        .filter(|partition| !listed.contains(partition) && !is_empty(partition))
        .collect()
}

/// Merges lists. The page ends at the smallest last key of the unfinished lists, so that no key is
/// skipped.
fn merged(lists: Vec<Listed>, items_max: usize) -> Listed {
    let last = |list: &Listed| {
        list.items
            .last()
            .map(|(key, _)| key.clone())
            .unwrap_or_default()
    };
    let bound = lists.iter().filter(|list| list.more).map(last).min();
    let now = lists.iter().map(|list| list.now).max().unwrap_or_default();
    let mut items = Vec::new();
    for Listed {
        items: mut list, ..
    } in lists
    {
        list.truncate(
            list.partition_point(|(key, _)| bound.as_ref().is_none_or(|bound| key <= bound)),
        );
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
    Listed {
        items,
        more,
        now,
        ..Listed::default()
    }
}
