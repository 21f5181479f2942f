//! The successive clusters behind one client. Each has its own backend, because epochs, members and leaders begin again in
//! a cluster that was restored from the archive. The backends share their connections.

use std::sync::{Arc, Weak};
use std::time::Duration;

use super::ClientCore;
use crate::{Backend, Control, ReadyWait, Succession};
use ringkeep_base::env::{BoxFuture, Deadline, Env};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::sync::Mutex;

/// How often a client asks for the topology.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(3);

/// The backend of the newest cluster that a client has found.
#[derive(Debug)]
pub(super) struct Generations(Mutex<Arc<ClientCore>>);

impl Generations {
    pub(super) fn new(first: ClientCore) -> Arc<Self> {
        Arc::new(Self(Mutex::new(Arc::new(first))))
    }

    /// Returns the backend. First replaces it, if it has found a successor.
    pub(super) fn current(&self) -> Arc<ClientCore> {
        let mut current = self.0.lock();
        if let Some(next) = current.next() {
            *current = Arc::new(next);
        }
        Arc::clone(&current)
    }

    /// Keeps the topology current. Requests alone do not: the members that a client knows may serve it until the last
    /// of them has been replaced.
    pub(super) async fn follow(generations: Weak<Self>, env: Env) {
        loop {
            env.sleep(FOLLOW_INTERVAL).await;
            let Some(core) = generations
                .upgrade()
                .map(|generations| generations.current())
            else {
                return;
            };
            let _failed = core.source.fetch(env.deadline(FOLLOW_INTERVAL)).await;
        }
    }
}

impl Succession for Generations {
    fn backend(&self) -> Arc<dyn Backend> {
        self.current()
    }

    fn nonce(&self) -> Option<u64> {
        Some(self.current().predecessors)
    }

    fn await_successor(
        &self,
        nonce: Option<u64>,
        error: Error,
        _: Deadline,
    ) -> BoxFuture<'_, Result<()>> {
        let result = if self.nonce() == nonce {
            Err(error)
        } else {
            Ok(())
        };
        Box::pin(std::future::ready(result))
    }

    fn await_ready(self: Arc<Self>, wait: ReadyWait) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            loop {
                let nonce = self.nonce();
                let ended = wait(self.current()).await;
                if self.nonce() == nonce {
                    return ended;
                }
            }
        })
    }

    fn close(self: Arc<Self>, timeout: Duration) -> BoxFuture<'static, Result<()>> {
        self.current().close(timeout)
    }

    fn abandon(&self) {
        self.current().abandon();
    }
}
