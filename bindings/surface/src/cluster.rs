//! Real nodes in this process, for tests of applications: a handle to the core's testing cluster.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::sync::Mutex;
use ringkeep_testing::{Cluster, ClusterOptions};

use crate::op::{Kind, Op, leak_if_forked};
use crate::scope::Scope;
use crate::store::{Opened, StoreHandle};

/// A cluster of real nodes in this process. Cheap to clone. It runs until it is closed, or until the
/// last handle of it, of its nodes and of its clients is dropped.
#[derive(Clone, Debug)]
pub struct ClusterHandle(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    running: Arc<Running>,
    nodes: Mutex<Vec<StoreHandle>>,
}

/// The nodes of a cluster. Dropping this stops them.
#[derive(Debug)]
pub(crate) struct Running {
    scope: Arc<Scope>,
    // Taken by `drop`, which leaks it in a forked child.
    cluster: Option<Cluster>,
}

impl Inner {
    fn cluster(&self) -> Result<&Cluster> {
        self.running
            .cluster
            .as_ref()
            .ok_or_else(|| Error::new(ErrorKind::Internal, "the cluster is gone"))
    }

    fn handle(&self, index: usize) -> Result<StoreHandle> {
        StoreHandle::in_cluster(
            &self.running,
            Opened::Node(self.cluster()?.node(index)?, Default::default()),
        )
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        leak_if_forked(&self.scope, self.cluster.take());
    }
}

impl ClusterHandle {
    /// Starts `size` nodes, in memory or under a directory. The default bucket has `n` replicas.
    pub fn start(size: usize, n: u32, path: Option<&str>) -> Op<Self> {
        let scope = match Scope::new(0) {
            Ok(scope) => scope,
            Err(error) => return Op::ready(Err(error)),
        };
        let options = ClusterOptions {
            size,
            n,
            path: path.map(PathBuf::from),
            ..ClusterOptions::patient()
        };
        let own = Arc::clone(&scope);
        Op::new(&scope, Kind::Lifecycle, async move {
            let cluster = Some(Cluster::start(options).await?);
            let inner = Inner {
                running: Arc::new(Running {
                    scope: own,
                    cluster,
                }),
                nodes: Mutex::default(),
            };
            let nodes = (0..size)
                .map(|index| inner.handle(index))
                .collect::<Result<_>>()?;
            *inner.nodes.lock() = nodes;
            Ok(Self(Arc::new(inner)))
        })
    }

    /// All nodes by index. A killed node keeps its index, with a closed handle.
    #[must_use]
    pub fn nodes(&self) -> Vec<StoreHandle> {
        self.0.nodes.lock().clone()
    }

    /// Connects a client to the cluster.
    pub fn client(&self) -> Op<StoreHandle> {
        self.op(|inner| async move {
            let client = inner.cluster()?.client().await?;
            StoreHandle::in_cluster(&inner.running, Opened::Client(client))
        })
    }

    /// Kills a node like `kill -9`: nothing is flushed.
    pub fn kill(&self, index: usize) -> Op<()> {
        self.op(move |inner| async move {
            if let Some(node) = inner.nodes.lock().get(index) {
                node.mark_closed();
            }
            inner.cluster()?.kill(index).await
        })
    }

    /// Restarts a killed member. `nodes` then has a new handle at its index.
    pub fn restart(&self, index: usize) -> Op<()> {
        self.op(move |inner| async move {
            inner.cluster()?.restart(index).await?;
            let handle = inner.handle(index)?;
            if let Some(place) = inner.nodes.lock().get_mut(index) {
                *place = handle;
            }
            Ok(())
        })
    }

    /// Cuts the network between groups of node indexes. Nodes in no group form one more group.
    pub fn partition(&self, groups: Vec<Vec<usize>>) -> Op<()> {
        self.op(move |inner| async move { inner.cluster()?.partition(&groups) })
    }

    /// Reconnects all nodes.
    pub fn heal(&self) -> Op<()> {
        self.op(|inner| async move {
            inner.cluster()?.heal();
            Ok(())
        })
    }

    /// Waits until all replicas have converged.
    pub fn settle(&self, timeout: Duration) -> Op<()> {
        self.op(move |inner| async move { inner.cluster()?.settle(timeout).await })
    }

    /// Closes all nodes. Idempotent.
    pub fn close(&self) -> Op<()> {
        self.op(|inner| async move {
            let nodes = inner.nodes.lock().clone();
            for node in nodes {
                node.close(None).into_future().await?;
            }
            inner.cluster()?.close().await
        })
    }

    fn op<T, F>(&self, work: impl FnOnce(Arc<Inner>) -> F) -> Op<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        Op::new(
            &self.0.running.scope,
            Kind::Lifecycle,
            work(Arc::clone(&self.0)),
        )
    }
}
