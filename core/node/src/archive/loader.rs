//! The only way into shards that are being loaded. It writes only under a lease, so that a member which has paused
//! during a restore cannot overwrite what the application has written since.

use std::sync::Arc;

use bytes::Bytes;

use crate::NodeCore;
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::ids::Time;
use ringkeep_base::sync::Mutex;
use ringkeep_base::{Error, ErrorKind, Result, Settings};
use ringkeep_peers::{
    ReadRequest, ScanRequest, Scanned, TopologySource, TransactRequest, TransactResults,
    WriteRequest, Written,
};
use ringkeep_ring::Topology;
use ringkeep_store::{Backend, Control, Driver, Store, Target};
use ringkeep_wire::feed::{FeedPage, FeedRequest};

/// A request gets one usual timeout for this many bytes.
const BYTES_PER_TIMEOUT: u64 = 512 << 10;

/// The backend through which a restore writes.
#[derive(Debug)]
pub(super) struct Loader {
    core: Arc<NodeCore>,
    lease: Mutex<Option<Deadline>>,
}

impl Loader {
    pub(super) fn new(core: &Arc<NodeCore>) -> Arc<Self> {
        Arc::new(Self {
            core: Arc::clone(core),
            lease: Mutex::default(),
        })
    }

    /// A store with enough time to write this many bytes. The node keeps running when it is dropped.
    pub(super) fn store(self: &Arc<Self>, bytes: usize) -> Store {
        let mut settings = Settings::clone(&self.core.settings);
        settings.timeout_ms *= (bytes as u64 / BYTES_PER_TIMEOUT).max(1);
        let target = Target::Fixed(Arc::clone(self) as _);
        let driver = Driver::new(self.core.env.clone(), settings, target);
        Store::borrowing(driver)
    }

    pub(super) fn allow_until(&self, lease: Deadline) {
        *self.lease.lock() = Some(lease);
    }

    pub(super) fn check_lease(&self) -> Result<()> {
        let has_lease = self.lease.lock().is_some_and(|lease| !lease.passed());
        let is_loading = self
            .core
            .topology
            .current()
            .is_some_and(|known| known.loads().is_loading_any());
        if !has_lease || !is_loading {
            let text = "this member could not record the progress of the restore";
            return Err(Error::new(ErrorKind::QuorumUnavailable, text));
        }
        Ok(())
    }
}

impl Backend for Loader {
    fn topology(&self) -> Option<Arc<Topology>> {
        self.core.topology.current()
    }

    fn read(
        self: Arc<Self>,
        request: ReadRequest,
    ) -> BoxFuture<'static, Result<(Option<Bytes>, Time)>> {
        Arc::clone(&self.core).read(request)
    }

    fn write(self: Arc<Self>, request: WriteRequest) -> BoxFuture<'static, Result<Written>> {
        Arc::clone(&self.core).write(request)
    }

    fn transact(
        self: Arc<Self>,
        request: TransactRequest,
    ) -> BoxFuture<'static, Result<TransactResults>> {
        Box::pin(async move {
            let _guard = self.core.gate.enter()?;
            self.check_lease()?;
            self.core.route(&request).await
        })
    }

    fn scan(self: Arc<Self>, request: ScanRequest) -> BoxFuture<'static, Result<Scanned>> {
        Arc::clone(&self.core).scan(request)
    }

    fn feed(
        self: Arc<Self>,
        request: FeedRequest,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<FeedPage>> {
        Arc::clone(&self.core).feed(request, deadline)
    }

    fn control(self: Arc<Self>) -> Arc<dyn Control> {
        Arc::clone(&self.core) as _
    }
}
