//! Answers requests of peers and clients. Each request is checked against the topology, then passed to the
//! replica or the coordinator. Requests may be wrong or hostile; they then get an error and change nothing.

use std::sync::{Arc, Weak};

use super::control::answer_control;
use super::coordinating::{coordinate_read, coordinate_scan, take_write};
use super::feeds::answer_feed;
use super::responses::{boxed, closed};
use super::strong::{answer_batch, answer_strong, confirm, follow};
use ringkeep_base::ids::Epoch;
use ringkeep_wire::Handled;
use ringkeep_wire::strong::Transact;
use tracing::{Span, debug_span};

use crate::NodeCore;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, TraceId};
use ringkeep_base::quota::Pool;
use ringkeep_eventual::service::ReplicaService;
use ringkeep_peers::TopologySource;
use ringkeep_wire::{Connection, Grant, Handler, Hello, Request, Response, Role, Token};

/// Handles the requests of connections. The weak reference keeps no closed node alive.
pub(crate) struct Service {
    pub(crate) core: Weak<NodeCore>,
    /// `None` for connections that this node has opened.
    pub(crate) pool: Option<Arc<Pool>>,
}

impl Service {
    /// The handler for the ports of a node.
    pub(crate) fn of(core: &Arc<NodeCore>) -> Arc<Self> {
        Arc::new(Self {
            core: Arc::downgrade(core),
            pool: Some(Arc::clone(&core.pool)),
        })
    }
}

impl Handler for Service {
    fn handle(&self, peer: &Arc<Connection>, mut request: Request) -> Handled {
        let Some(core) = self.core.upgrade() else {
            return Handled::Now(Response::Failed(closed()));
        };
        let span = span_of(&mut request, peer);
        match request {
            Request::Write { .. } => return Handled::Later(take_write(core, request, peer, span)),
            Request::Transact(Transact { epoch, .. }) | Request::Replicate { epoch, .. }
                if core.topology.is_behind(epoch) =>
            {
                return boxed(core.step_in(epoch, request, Arc::clone(peer)), span);
            }
            Request::Transact(_) | Request::Replicate { .. } | Request::Confirm(_) => {
                return span.in_scope(|| core.step(request, peer));
            }
            _ => {}
        }
        let peer = Arc::clone(peer);
        let answer = async move {
            match core.answer(request, &peer).await {
                Ok(response) => response,
                Err(error) => Response::Failed(error),
            }
        };
        boxed(answer, span)
    }

    fn partitions(&self) -> usize {
        let topology = self.core.upgrade().and_then(|core| core.topology.current());
        topology.map_or(0, |topology| topology.partitions as usize)
    }

    fn pool(&self) -> Option<&Arc<Pool>> {
        self.pool.as_ref()
    }

    fn greet(&self, theirs: &Hello) -> Result<Hello> {
        let core = self.core.upgrade().ok_or_else(closed)?;
        core.handshakes.check_hello(theirs)?;
        Ok(core.introduce())
    }

    fn is_member(&self, id: &str) -> bool {
        let Some(core) = self.core.upgrade() else {
            return false;
        };
        let Some(topology) = ringkeep_peers::TopologySource::current(&*core.topology) else {
            return id == core.identity.id;
        };
        topology
            .member_with_id(id)
            .is_some_and(|member| !topology.is_removed(member.number))
    }

    fn grant(&self, token: &Token) -> Result<Grant> {
        let core = self.core.upgrade().ok_or_else(closed)?;
        let none = || {
            Error::new(
                ErrorKind::Unauthorized,
                "this node accepts no tokens: its tls.tokens is not set. Set it, or connect with a \
                certificate",
            )
        };
        core.tokens.as_ref().ok_or_else(none)?.grant(token)
    }

    fn tokens_edition(&self) -> u64 {
        self.core
            .upgrade()
            .and_then(|core| Some(core.tokens.as_ref()?.edition()))
            .unwrap_or_default()
    }

    fn refused(&self, what: &'static str, reason: &str) {
        if let Some(core) = self.core.upgrade() {
            core.rejections.count(what, reason);
        }
    }

    fn bucket_name(&self, bucket: BucketId) -> Option<String> {
        let topology = self.core.upgrade()?.topology.current()?;
        topology
            .buckets
            .get(&bucket)
            .map(|settings| settings.name.clone())
    }
}

/// The tracing span of a request that belongs to a caller's operation.
fn span_of(request: &mut Request, peer: &Connection) -> Span {
    let kind = request.kind();
    let Some(trace) = request.trace() else {
        return Span::none();
    };
    if *trace == TraceId(0) {
        return Span::none();
    }
    debug_span!("answer", %trace, ?kind, from = peer.remote())
}

impl NodeCore {
    /// Runs one of the frequent requests of strong buckets. Most end without a future.
    fn step(self: &Arc<Self>, request: Request, peer: &Connection) -> Handled {
        let handled = match request {
            Request::Confirm(terms) => confirm(self, &terms, peer.hello())
                .map(|follows| Handled::Now(Response::Confirmed(follows))),
            Request::Replicate { updates, .. } => follow(self, &updates, peer.hello()),
            Request::Transact(mut batch) => {
                let from_member = peer.hello().role != Role::Client;
                if !from_member {
                    for transaction in &mut batch.transactions {
                        transaction.id = transaction.id.with_token(peer.token_name());
                        transaction.sender = None;
                    }
                }
                answer_batch(self, batch, from_member)
            }
            _ => unreachable!("`handle` passes other requests to `answer`"),
        };
        handled.unwrap_or_else(|error| Handled::Now(Response::Failed(error)))
    }

    /// Like `step`, once this node has the sender's epoch. The bucket may have been created a moment ago.
    async fn step_in(
        self: Arc<Self>,
        epoch: Epoch,
        mut request: Request,
        peer: Arc<Connection>,
    ) -> Response {
        let began = self.env.now();
        if let Err(error) = self.topology.catch_up_or_refuse(epoch).await {
            return Response::Failed(error);
        }
        if let Request::Transact(batch) = &mut request {
            let waited = self.env.now().saturating_duration_since(began);
            batch.timeout_ms = batch
                .timeout_ms
                .saturating_sub(u32::try_from(waited.as_millis()).unwrap_or(u32::MAX));
        }
        self.step(request, &peer).response().await
    }

    async fn answer(
        self: &Arc<Self>,
        request: Request,
        peer: &Arc<Connection>,
    ) -> Result<Response> {
        // A node that connected before it joined keeps the role of a joining node on that connection.
        let hello = peer.hello();
        let from_member = peer.hello().role != Role::Client;
        if self.gate.is_closed() {
            return Err(closed());
        }
        // Rare or large branches are boxed, because every request's future is as large as its largest branch.
        match request {
            Request::Control(bytes) => Box::pin(answer_control(self, bytes, peer))
                .await
                .map(Response::Control),
            Request::Apply {
                route,
                key,
                captured,
                record,
            } => {
                self.topology.catch_up(route.epoch).await;
                self.handshakes
                    .check_sender(from_member, self.handshakes.speaker(hello))?;
                Box::pin(self.replicas()?.apply(route, &key, captured, &record)).await
            }
            Request::Fetch { route, key, full } => {
                self.topology.catch_up(route.epoch).await;
                self.handshakes.check_asker(hello)?;
                self.replicas()?.fetch(route, &key, full).await
            }
            Request::Ingest(batch) => {
                self.topology.catch_up(batch.route.epoch).await;
                self.handshakes
                    .check_sender(from_member, self.handshakes.speaker(hello))?;
                Box::pin(self.replicas()?.ingest(&batch)).await
            }
            Request::Ship(shipment) => {
                self.handshakes
                    .check_sender(from_member, self.handshakes.speaker(hello))?;
                let batches = shipment.unpack()?;
                let latest = batches
                    .iter()
                    .map(|shipped| shipped.batch.route.epoch)
                    .max();
                self.topology.catch_up(latest.unwrap_or_default()).await;
                Box::pin(self.replicas()?.take_shipment(&batches)).await
            }
            Request::Page(page) => {
                self.topology.catch_up(page.epoch).await;
                self.handshakes.check_asker(hello)?;
                Box::pin(self.replicas()?.page(page)).await
            }
            Request::Collect(collect) => {
                self.topology.catch_up(collect.epoch).await;
                self.handshakes
                    .check_sender(from_member, self.handshakes.speaker(hello))?;
                Box::pin(self.replicas()?.collect(collect)).await
            }
            Request::Merkle(request) => {
                self.topology.catch_up(request.epoch()).await;
                self.handshakes.check_asker(hello)?;
                Box::pin(
                    self.replicas()?
                        .answer_merkle(request, self.handshakes.speaker(hello)),
                )
                .await
            }
            strong @ (Request::Ballot(_) | Request::Lease(_) | Request::List(_)) => {
                Box::pin(answer_strong(self, strong, peer)).await
            }
            Request::Feed(request) => Box::pin(answer_feed(self, request, peer))
                .await
                .map(Response::Fed),
            Request::Write { .. }
            | Request::Transact { .. }
            | Request::Replicate { .. }
            | Request::Confirm(_) => {
                unreachable!("`handle` answers these itself")
            }
            // Closing the node waits for coordinated requests, as for its own operations.
            Request::Read {
                route,
                key,
                need,
                timeout_ms,
                reply_bytes_max,
            } => {
                let _guard = self.gate.enter()?;
                Box::pin(coordinate_read(
                    self,
                    route,
                    key,
                    need,
                    reply_bytes_max,
                    self.limit(timeout_ms),
                    from_member,
                ))
                .await
            }
            Request::Scan(scan) => {
                let _guard = self.gate.enter()?;
                Box::pin(coordinate_scan(self, scan)).await
            }
        }
    }

    pub(super) fn replicas(&self) -> Result<&ReplicaService> {
        Ok(&self.serving()?.eventual.service)
    }

    pub(crate) fn limit(&self, timeout_ms: u32) -> Deadline {
        self.env
            .deadline(std::time::Duration::from_millis(timeout_ms.into()))
    }
}
