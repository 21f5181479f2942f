//! Keeps the requests of a client within one cluster. In another one, the numbers of buckets, partitions and members
//! mean something else.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use super::pool::NoMember;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::ClusterId;
use ringkeep_wire::{Connection, Hello};

/// The cluster of a client's first topology. A node sets none, because its handshakes refuse other clusters.
#[derive(Debug, Default)]
pub struct OwnCluster {
    id: OnceLock<ClusterId>,
    /// The nonce of a relay that has joined the cluster after its handshake.
    relay: AtomicU64,
}

impl OwnCluster {
    /// Returns the cluster, once it is set.
    #[must_use]
    pub fn id(&self) -> Option<ClusterId> {
        self.id.get().copied()
    }

    /// Sets the cluster, unless one is set already. Returns the one that counts.
    pub fn adopt(&self, cluster: ClusterId) -> ClusterId {
        *self.id.get_or_init(|| cluster)
    }

    /// Notes that the relay with this nonce has sent a topology of the cluster. A node keeps its cluster as long as its
    /// nonce.
    pub fn accept_relay(&self, nonce: u64) {
        self.relay.store(nonce, Ordering::Release);
    }

    /// Returns what is needed to check a connection, once the cluster is set.
    pub(super) fn check(&self) -> Option<ClusterCheck> {
        Some(ClusterCheck {
            cluster: self.id()?,
            relay: self.relay.load(Ordering::Acquire),
        })
    }

    /// Whether the node with this hello is known to belong to the cluster.
    #[must_use]
    pub fn includes(&self, hello: &Hello) -> bool {
        self.check().is_some_and(|check| check.includes(hello))
    }
}

/// A copy of [`OwnCluster`], for a request that waits for its connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClusterCheck {
    cluster: ClusterId,
    relay: u64,
}

impl ClusterCheck {
    fn includes(self, hello: &Hello) -> bool {
        match hello.cluster {
            Some(cluster) => cluster == self.cluster,
            None => hello.nonce == self.relay,
        }
    }
}

/// Returns the connection, unless its node may belong to another cluster. The source of the error then tells the
/// circuit breaker that a stranger is at the address.
pub(super) fn in_cluster(
    connection: Arc<Connection>,
    check: Option<ClusterCheck>,
    is_relay: bool,
) -> Result<Arc<Connection>> {
    if check.is_none_or(|check| check.includes(connection.hello())) {
        return Ok(connection);
    }
    // The next handshake shows the cluster. The end of a relay's connection would mean that its process has ended.
    if connection.hello().cluster.is_none() && !is_relay {
        connection.close();
    }
    let text = "the process at its address is not a member of this cluster";
    Err(Error::new(ErrorKind::QuorumUnavailable, text).with_source(NoMember))
}
