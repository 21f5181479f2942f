//! A peer that speaks the protocol but is no node. Tests use it to send forged messages.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use ringkeep_base::env::Env;
use ringkeep_base::error::Result;
use ringkeep_base::ids::{Actor, CopyNumber, Dot, NodeNumber, Time};
use ringkeep_base::versions::VersionRange;
use ringkeep_causality::{Payload, Record, Sibling, encode};
use ringkeep_node::Node;
use ringkeep_peers::no_cluster;
use ringkeep_wire::{Connection, Hello, Limits, Role, Transport};

/// Time limit for a node to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// The handshake of a node that connected before it joined: it has the id of `node` itself, and no number.
/// Tests change it to impersonate other peers.
///
/// # Errors
/// `QuorumUnavailable` if the node belongs to no cluster.
pub fn hello(node: &Node) -> Result<Hello> {
    let topology = node.topology().ok_or_else(no_cluster)?;
    Ok(Hello {
        token: None,
        cluster_name: String::new(),
        is_large: false,
        versions: VersionRange::SUPPORTED,
        role: Role::Member,
        cluster: Some(topology.cluster),
        number: None,
        start: 1,
        nonce: 1,
        address: String::new(),
        epoch: topology.epoch,
        now: Time(0),
        id: node.id(),
    })
}

/// Connects to a node.
///
/// # Errors
/// The node rejected the handshake, or cannot be reached.
pub async fn dial(
    env: &Env,
    transport: &dyn Transport,
    node: &Node,
    hello: Hello,
) -> Result<Arc<Connection>> {
    let limits = Limits::default();
    let deadline = env.deadline(CONNECT_TIMEOUT);
    let address = node.address().unwrap_or_default();
    Connection::dial(env, transport, address, hello, None, limits, deadline).await
}

/// An encoded record with one value from an author outside the cluster. Its time increases with `number`.
#[must_use]
pub fn record(number: u64, value: Bytes) -> Bytes {
    record_at(1_700_000_000_000 + number, value)
}

/// Like `record`, with a time in Unix milliseconds.
#[must_use]
pub fn record_at(unix_ms: u64, value: Bytes) -> Bytes {
    let dot = Dot {
        time: Time::from_unix_ms(unix_ms),
        actor: Actor {
            node: NodeNumber(77),
            copy: CopyNumber(1),
        },
    };
    encode(&Record::default().replace(Sibling {
        dot,
        payload: Payload::Value(value),
        expires: None,
    }))
}
