//! Closes a node: waits for the operations in progress, then for clients to receive their responses, then stops
//! all tasks and closes the disk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{NodeContext, ShutdownGate, engines};
use crate::archive::CLOSING_TIME;
use crate::ephemeral::Departures;
use crate::topology::NodeTopology;
use crate::{NodeCore, archive};
use ringkeep_base::NodeNumber;
use ringkeep_base::env::{BoxFuture, poll_once};
use ringkeep_base::error::Result;
use ringkeep_base::sync::Mutex;
use ringkeep_wire::Serving;

/// How long a closing node waits for peers to read its responses.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Set if a closing node hands over its data and leaves. It gives that up if the future ends first.
pub(crate) type LeaveUntil = Option<BoxFuture<'static, ()>>;

impl NodeCore {
    /// Shuts down once, and returns the result to every caller. If it `leaves`, it hands over its data first.
    pub(crate) async fn shut_down(
        self: Arc<Self>,
        timeout: Duration,
        leaves: LeaveUntil,
    ) -> Result<()> {
        // A fenced node is closed already, but not shut down.
        if !self.gate.ending.swap(true, Ordering::AcqRel) {
            let core = Arc::clone(&self);
            let mut end = Box::pin(async move { core.shutdown.end(&core, timeout, leaves).await });
            match poll_once(end.as_mut()).await {
                Some(ended) => {
                    self.gate.ended.replace(Some(ended));
                }
                None => {
                    let core = Arc::clone(&self);
                    // Runs outside the node's environment, because closing stops all tasks there. Callers may
                    // give up, or call `close` again.
                    let end = async move {
                        let ended = end.await;
                        core.gate.ended.replace(Some(ended));
                    };
                    drop(self.env.handle().spawn(end));
                }
            }
        }
        self.gate.ended.wait(Clone::clone).await
    }
}

fn identity(path: &str) -> Option<String> {
    let file = std::fs::metadata(path).ok()?;
    Some(ringkeep_platform::files::identity(&file))
}

/// Stops the parts of a node in order, and owns its ports until then.
pub(crate) struct Shutdown {
    context: NodeContext,
    topology: Arc<NodeTopology>,
    gate: Arc<ShutdownGate>,
    departures: Arc<Departures>,
    /// The listeners through which clients and other members connect.
    listeners: Mutex<Vec<Serving>>,
    /// The path and the identity of the socket in the data directory.
    socket: Mutex<Option<(String, String)>>,
    /// The members that did not answer when this one stopped serving.
    missed: Mutex<BTreeSet<NodeNumber>>,
}

impl Shutdown {
    pub(crate) fn new(
        context: &NodeContext,
        topology: &Arc<NodeTopology>,
        gate: &Arc<ShutdownGate>,
        departures: &Arc<Departures>,
    ) -> Self {
        Self {
            context: context.clone(),
            topology: Arc::clone(topology),
            gate: Arc::clone(gate),
            departures: Arc::clone(departures),
            listeners: Mutex::default(),
            socket: Mutex::default(),
            missed: Mutex::default(),
        }
    }

    /// Keeps a port open until the node closes.
    pub(crate) fn keep(&self, listener: Serving) {
        self.listeners.lock().push(listener);
    }

    pub(crate) fn missed_at_close(&self) -> BTreeSet<NodeNumber> {
        self.missed.lock().clone()
    }

    /// Shuts down. Operations in progress have until `timeout`. Then their connections close and they fail.
    async fn end(&self, core: &Arc<NodeCore>, timeout: Duration, leaves: LeaveUntil) -> Result<()> {
        let deadline = self.context.env.deadline(timeout);
        // Until the end, so that no other member takes this one for one that stays.
        let _closing = leaves
            .is_some()
            .then(|| self.topology.standing.announce_closing());
        // Another process takes over the node of an ephemeral member that does not leave.
        let archives = leaves.is_some() || !self.context.settings.ephemeral;
        // The handover must end early enough for the last responses and the last upload.
        let mut last_steps = DRAIN_TIMEOUT.min(timeout / 4);
        if self.context.settings.archive.is_some() {
            last_steps += CLOSING_TIME.min(timeout / 4);
        }
        if let Some(until) = leaves
            && !self.gate.is_closed()
        {
            tokio::select! {
                biased;
                () = until => {}
                () = self.leave_within(timeout.saturating_sub(last_steps)) => {}
            }
        }
        let limit = deadline.min(self.context.env.deadline(DRAIN_TIMEOUT / 2));
        let _fetched = limit.limit(self.context.sessions.drained()).await;
        *self.missed.lock() = self.topology.missed().into_keys().collect();
        self.gate.close();
        self.context.events.end();
        self.context.sessions.close();
        let _drained = deadline.limit(self.gate.empty()).await;
        let limit = deadline.min(self.context.env.deadline(DRAIN_TIMEOUT));
        for engine in engines(&self.context.serving) {
            let _handed_over = limit.limit(engine.hand_over()).await;
        }
        let limit = deadline.min(self.context.env.deadline(DRAIN_TIMEOUT));
        let _answered = limit.limit(self.answered()).await;
        self.context.peers.pool().close();
        let mut archived = Ok(());
        if archives {
            // Operations that did not end may have used up all the time.
            let limit = self
                .context
                .env
                .deadline(deadline.remaining().max(timeout / 4));
            archived = Box::pin(archive::archive_at_close(core, limit)).await;
        }
        self.remove_socket();
        self.context.env.stop();
        for engine in engines(&self.context.serving) {
            engine.close();
        }
        if self.context.settings.ephemeral {
            // `Incarnations` has the disk, and may still have to set writes aside.
            return archived;
        }
        self.context.engine.close().and(archived)
    }

    /// Remembers the socket at which this node has begun to listen.
    pub(crate) fn note_socket(&self, path: &str) {
        *self.socket.lock() = identity(path).map(|identity| (path.to_owned(), identity));
    }

    /// Many tools cannot copy a socket. After a kill of this node or a move of its directory, the path may be that of
    /// another one.
    fn remove_socket(&self) {
        let NodeContext { env, settings, .. } = &self.context;
        if let Some((socket, own)) = self.socket.lock().take()
            && identity(&socket) == Some(own)
            && !settings.ephemeral
            && !env.stopped()
        {
            let _harmless = std::fs::remove_file(socket);
        }
    }

    /// Ends all requests of a member that yields its place. Its replicas then change no more.
    pub(crate) async fn stop_serving(&self) {
        self.gate.suspend();
        self.context.sessions.close();
        self.context.events.end();
        let limit = self.context.env.deadline(self.context.settings.timeout());
        let _drained = limit.limit(self.gate.empty()).await;
        let _answered = limit.limit(self.answered()).await;
    }

    async fn leave_within(&self, time: Duration) {
        match self
            .context
            .env
            .deadline(time)
            .limit(self.departures.leave(&|_| {}))
            .await
        {
            Ok(left) => self.departures.log_outcome(&left),
            Err(_) => self.departures.log_overdue(time),
        }
    }

    /// Ends an incarnation that is replaced, and frees its ports. The engine stays open.
    pub(crate) async fn retire(&self) {
        self.context.sessions.close();
        self.context.events.end();
        let _answered = self
            .context
            .env
            .deadline(DRAIN_TIMEOUT)
            .limit(self.answered())
            .await;
        self.stop();
        let _ended = self
            .context
            .env
            .deadline(DRAIN_TIMEOUT)
            .limit(self.context.env.drained())
            .await;
    }

    /// Stops all tasks, without a flush or a graceful disconnect.
    pub(crate) fn stop(&self) {
        self.gate.close();
        self.context.env.stop();
    }

    /// Waits until peers and clients have received their responses, then closes their connections.
    async fn answered(&self) {
        let listeners = std::mem::take(&mut *self.listeners.lock());
        for listener in &listeners {
            listener.close();
        }
        for listener in listeners {
            listener.closed().await;
        }
    }
}
