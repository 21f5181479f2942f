//! Coordinates writes, reads and scans for clients and other members.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use tracing::{Instrument, Span};

use super::responses::{closed, scan_response};
use super::scans::scan_strong;
use crate::NodeCore;
use crate::health::{Operation, Served};
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber, Time};
use ringkeep_causality::{CausalContext, encoding};
use ringkeep_commands::Call;
use ringkeep_engines::PAGE_ITEMS_MAX;
use ringkeep_engines::bucket_for;
use ringkeep_eventual::Eventual;
use ringkeep_eventual::replica::CopyRole;
use ringkeep_peers::{
    Caller, ReadRequest, ScanRequest, Scanned, TopologySource, TransactRequest, WriteRequest,
    Written,
};
use ringkeep_ring::Kind;
use ringkeep_ring::level_of;
use ringkeep_wire::{Connection, Request, Response, Role, Route, ScanPageRequest};

/// Coordinates a read, or forwards it to an owner. A fallback coordinates a read from a member, which has
/// checked the owners. For other reads, the router decides when it is the fallback's turn: it then
/// returns `None`, and this node coordinates.
pub(crate) async fn read_anywhere(
    core: &NodeCore,
    request: &ReadRequest,
    from_member: bool,
) -> Result<(Option<Bytes>, Time)> {
    let Eventual {
        coordinator,
        replica,
        ..
    } = &*core.serving()?.eventual;
    let mut role = role(
        core,
        request.bucket,
        &request.key,
        request.sloppy,
        from_member,
    )?;
    if coordinates(role, from_member) {
        match coordinator.get(request).await {
            Err(_)
                if !from_member && core.topology.is_outdated_for(request.bucket, &request.key) =>
            {
                role = None;
            }
            ended => return ended,
        }
    }
    let except = number_if_outdated(core, request.bucket, &request.key);
    match Box::pin(
        core.router
            .coordinate(request, role.map(|_| replica.number()), except),
    )
    .await?
    {
        Some(answer) => Ok(answer),
        None => Box::pin(coordinator.get(request)).await,
    }
}

/// The role in which this node may coordinate a key. `None` if it must forward the request.
fn role(
    core: &NodeCore,
    bucket: BucketId,
    key: &[u8],
    sloppy: bool,
    from_member: bool,
) -> Result<Option<CopyRole>> {
    if !from_member && core.topology.is_outdated_for(bucket, key) {
        return Ok(None);
    }
    core.serving()?
        .eventual
        .coordinator
        .holds(bucket, key, sloppy)
}

/// This node's number, if it could not store the key's new owners. The router must then skip this node.
fn number_if_outdated(core: &NodeCore, bucket: BucketId, key: &[u8]) -> Option<NodeNumber> {
    let number = core.topology.number()?;
    core.topology.is_outdated_for(bucket, key).then_some(number)
}

/// Sends a local write to another owner, because this node's disk is full or broken.
/// Clients do this themselves.
pub(crate) async fn write_elsewhere(
    core: &NodeCore,
    request: &WriteRequest,
    error: Error,
) -> Result<Written> {
    match core.topology.current() {
        Some(topology) if topology.members.len() > 1 => {
            let me = core.topology.number().unwrap_or_default();
            match Box::pin(core.router.coordinate(request, None, Some(me))).await {
                // No other owner is reachable, so report this node's own problem.
                Err(other)
                    if other.kind() == ErrorKind::QuorumUnavailable && !other.maybe_applied() =>
                {
                    Err(error)
                }
                ended => ended?.ok_or(error),
            }
        }
        _ => Err(error),
    }
}

/// Checks whether this node should coordinate writes of a key, or leave that to the other owners.
///
/// # Errors
/// `ClockSkew` if its clock is wrong, `Overloaded` if its disk hangs.
fn check_fitness(core: &NodeCore, bucket: BucketId, key: &[u8]) -> Result<()> {
    core.clock.check()?;
    let has_others = || {
        let topology = core.topology.current()?;
        let owners = topology.owners(
            topology.partition_of(bucket, key),
            topology.buckets.get(&bucket)?,
        );
        Some(owners.len() > 1)
    };
    if core.lease.runs_out() && has_others() == Some(true) {
        // Retried until the deadline, because the disk may answer again.
        return Err(Error::new(
            ErrorKind::Overloaded,
            "this node's disk fails or does not answer: check the disk",
        ));
    }
    Ok(())
}

/// Coordinates a write, or forwards it to an owner, as `read_anywhere` does.
pub(crate) async fn write_anywhere(
    core: &Arc<NodeCore>,
    request: &WriteRequest,
    from_member: bool,
) -> Result<Written> {
    let serving = core.serving()?;
    if !core.topology.sealed() {
        // Before there is data, seal the topology. From then on, partitions change owners only by moves.
        Box::pin(core.agreement.seal(request.deadline)).await?;
    }
    let Eventual {
        coordinator,
        replica,
        ..
    } = &*serving.eventual;
    let role = role(
        core,
        request.bucket,
        &request.key,
        request.sloppy,
        from_member,
    )?;
    let fit = check_fitness(core, request.bucket, &request.key);
    if coordinates(role, from_member) && fit.is_ok() {
        return coordinator.put(request).await;
    }
    let me = if role.is_some() && fit.is_ok() {
        Some(replica.number())
    } else {
        None
    };
    let except = number_if_outdated(core, request.bucket, &request.key);
    match (
        Box::pin(core.router.coordinate(request, me, except)).await,
        fit,
    ) {
        (Ok(Some(written)), _) => Ok(written),
        (Ok(None), _) => Box::pin(coordinator.put(request)).await,
        // Another owner could take the write. None did, so report this node's own problem.
        (Err(error), Err(unfit)) if role.is_some() && !error.maybe_applied() => Err(unfit),
        (Err(error), _) => Err(error),
    }
}

/// Coordinates a write. Its state is a single allocation, because thousands may be in progress.
pub(crate) fn take_write(
    core: Arc<NodeCore>,
    write: Request,
    peer: &Connection,
    span: Span,
) -> BoxFuture<'static, Response> {
    // A node that connected before it joined keeps the role of a joining node on that connection.
    let from_member = peer.hello().role != Role::Client;
    let epoch = match &write {
        Request::Write { route, .. } => route.epoch,
        _ => Epoch::default(),
    };
    let request = match span.in_scope(|| admit_write(&core, write, from_member)) {
        Ok(request) => request,
        Err(response) => return Box::pin(ready(response)),
    };
    let answer = async move {
        // The sender may have just changed the bucket's ttl.
        if core.topology.is_behind(epoch)
            && let Err(late) = Box::pin(request.deadline.limit(core.topology.catch_up(epoch))).await
        {
            return Response::Failed(late);
        }
        if !from_member && let Err(error) = core.check_opened() {
            return Response::Failed(error);
        }
        // Closing the node waits for coordinated requests, as for its own operations.
        let written = match core.gate.enter() {
            Ok(_guard) => write_anywhere(&core, &request, from_member).await,
            Err(error) => Err(error),
        };
        let WriteRequest { bucket, trace, .. } = request;
        let served = Served {
            operation: Operation::of(&request),
            bucket,
            trace,
            from_member,
        };
        match core.latencies.served(&served, request.deadline, written) {
            Ok(written) => Response::Written {
                dot: written.dot,
                seen: written.seen.encode(),
                owners: u8::try_from(written.owners).unwrap_or(u8::MAX),
                fallbacks: u8::try_from(written.fallbacks).unwrap_or(u8::MAX),
                now: written.now,
            },
            Err(error) => {
                if error.kind() == ErrorKind::ClockSkew {
                    core.rejections.report("write_clock", None, error.message());
                }
                Response::Failed(error)
            }
        }
    };
    Box::pin(answer.instrument(span))
}

/// Checks that the node is open and the write valid. The error is the response to send.
fn admit_write(
    core: &NodeCore,
    write: Request,
    from_member: bool,
) -> Result<WriteRequest, Response> {
    if core.gate.is_closed() {
        return Err(Response::Failed(closed()));
    }
    checked_write(core, write, from_member).map_err(Response::Failed)?
}

/// Checks a write from a client or another node. The inner error is the response to send.
fn checked_write(
    core: &NodeCore,
    request: Request,
    from_member: bool,
) -> Result<Result<WriteRequest, Response>> {
    let Request::Write {
        route,
        key,
        change,
        expires,
        context,
        need,
        floor,
        timeout_ms,
    } = request
    else {
        return Err(Error::invalid("not a write"));
    };
    core.checks.key(&key)?;
    if let ringkeep_causality::Payload::Value(value) = &change {
        core.checks.value(value)?;
    }
    let topology = match core.checks.current(route) {
        Ok(topology) => topology,
        Err(response) => return Ok(Err(response)),
    };
    let bucket = match bucket_for(&topology, route, Kind::Eventual) {
        Ok(bucket) => bucket,
        Err(response) => return Ok(Err(response)),
    };
    let context = context
        .map(|bytes| CausalContext::decode(&bytes))
        .transpose()?;
    let level = level_of(need, bucket.w)?;
    if from_member && core.replicas()?.role(&topology, bucket, route).is_none() {
        return Ok(Err(Response::NotOwner {
            epoch: topology.epoch,
        }));
    }
    if from_member {
        // A forwarded write is not forwarded again. On an error, its sender asks another owner.
        check_fitness(core, route.bucket, &key)?;
    }
    Ok(Ok(WriteRequest {
        bucket: route.bucket,
        key,
        change,
        expiry: expires,
        context,
        level,
        need,
        sloppy: route.sloppy,
        floor,
        deadline: core.limit(timeout_ms),
        caller: Caller::Thread,
        trace: route.trace,
    }))
}

pub(crate) async fn coordinate_read(
    core: &Arc<NodeCore>,
    route: Route,
    key: Bytes,
    need: ringkeep_ring::RequestedLevel,
    reply_bytes_max: u32,
    deadline: Deadline,
    from_member: bool,
) -> Result<Response> {
    if !from_member {
        core.check_opened()?;
    }
    core.checks.key(&key)?;
    let topology = match core.checks.current(route) {
        Ok(topology) => topology,
        Err(response) => return Ok(response),
    };
    let bucket = match bucket_for(&topology, route, Kind::Eventual) {
        Ok(bucket) => bucket,
        Err(response) => return Ok(response),
    };
    if from_member && core.replicas()?.role(&topology, bucket, route).is_none() {
        return Ok(Response::NotOwner {
            epoch: topology.epoch,
        });
    }
    let request = ReadRequest {
        reply_bytes_max,
        bucket: route.bucket,
        key,
        level: level_of(need, bucket.r)?,
        need,
        sloppy: route.sloppy,
        deadline,
        caller: Caller::Thread,
        trace: route.trace,
    };
    let read = read_anywhere(core, &request, from_member).await;
    let served = Served {
        operation: Operation::Read,
        bucket: request.bucket,
        trace: request.trace,
        from_member,
    };
    let (record, now) = core.latencies.served(&served, request.deadline, read)?;
    Ok(Response::Record { record, now })
}

pub(crate) async fn coordinate_scan(
    core: &Arc<NodeCore>,
    request: ScanPageRequest,
) -> Result<Response> {
    let ScanPageRequest {
        bucket,
        epoch,
        trace,
        after,
        inclusive,
        end,
        prefix,
        ..
    } = request;
    let ScanPageRequest {
        items_max,
        need,
        timeout_ms,
        sloppy,
        ..
    } = request;
    core.topology.catch_up_or_refuse(epoch).await?;
    core.check_opened()?;
    if let Some(stale) = core.checks.stale(epoch, None) {
        return Ok(stale);
    }
    let topology = core
        .topology
        .current()
        .ok_or_else(ringkeep_peers::no_cluster)?;
    let level = match topology.buckets.get(&bucket) {
        Some(settings) if epoch < settings.changed => {
            return Ok(Response::StaleEpoch {
                epoch: topology.epoch,
            });
        }
        Some(settings) => level_of(need, settings.r)?,
        None => {
            return Err(Error::new(
                ErrorKind::NoSuchBucket,
                format!(
                    "no bucket number {bucket}: it was dropped. Create it again, or use another bucket"
                ),
            ));
        }
    };
    let scan = ScanRequest {
        reply_bytes_max: Some(request.bytes_max),
        bucket,
        after,
        inclusive,
        prefix,
        end,
        items_max: items_max.clamp(1, PAGE_ITEMS_MAX),
        level,
        need,
        sloppy,
        deadline: core.limit(timeout_ms),
        caller: Caller::Thread,
        trace,
    };
    let scanned = scan_here(core, &scan).await;
    let page = scanned.and_then(|page| scan_response(&topology, bucket, page));
    let served = Served {
        operation: Operation::Scan,
        bucket,
        trace,
        from_member: false,
    };
    core.latencies.served(&served, scan.deadline, page)
}

/// Coordinates one page of a scan, in a bucket of either kind.
pub(crate) async fn scan_here(core: &Arc<NodeCore>, request: &ScanRequest) -> Result<Scanned> {
    // Lists leave out a large value, with which the page then ends. Its item has the version 0 or an empty clock,
    // and is read again here. It may have been deleted meanwhile.
    let ScanRequest {
        bucket,
        level,
        need,
        sloppy,
        deadline,
        caller,
        trace,
        ..
    } = *request;
    let reply_bytes_max = request.reply_bytes_max.unwrap_or(u32::MAX);
    if core.topology.is_strong(bucket) {
        let mut page = scan_strong(core, request).await?;
        if let Some((key, found)) = page
            .items
            .last_mut()
            .filter(|(_, found)| found.version == Time(0))
        {
            let topology = ringkeep_peers::current(core.topology.as_ref())?;
            let get = TransactRequest::on_keys(
                &topology,
                bucket,
                [Call::get(key.clone())],
                deadline,
                trace,
            );
            let get = TransactRequest {
                reply_bytes_max,
                ..get
            };
            if let Some(read) = Box::pin(core.route(&get))
                .await?
                .only()?
                .outcome
                .into_found()
            {
                *found = read;
            }
        }
        return Ok(Scanned::Strong(page));
    }
    let mut page = core.serving()?.eventual.coordinator.scan(request).await?;
    if let Some((key, record)) = page
        .items
        .last_mut()
        .filter(|(_, record)| record.clock.is_empty())
    {
        let read = ReadRequest {
            reply_bytes_max,
            bucket,
            key: key.clone(),
            level,
            need,
            sloppy,
            deadline,
            caller,
            trace,
        };
        let (read, _) = Box::pin(read_anywhere(core, &read, false)).await?;
        *record = read
            .as_ref()
            .map(encoding::decode)
            .transpose()?
            .unwrap_or_default();
    }
    Ok(Scanned::Eventual(page))
}

/// Whether this node coordinates a request itself, without asking the router.
fn coordinates(role: Option<CopyRole>, from_member: bool) -> bool {
    match role {
        Some(CopyRole::Owner) => true,
        Some(CopyRole::Fallback) => from_member,
        None => false,
    }
}
