//! Tests of whole nodes in one process, of gossip, and of stored formats. One binary, because linking
//! one per file would be slow.

#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "a test ends where something cannot be set up"
)]

mod anti_entropy;
mod attached;
mod backup;
mod buckets;
mod cluster;
mod corruption;
mod damaged;
mod ephemeral;
mod feeds;
mod formats;
mod from_env;
mod generations;
mod gossip;
mod handoff;
mod hostile_gossip;
mod hostile_requests;
mod inquiry;
mod local;
mod lost;
mod memory;
mod moves;
mod overload;
mod promises;
mod recover;
mod requests;
mod secret;
mod settled;
mod size;
mod sloppy;
mod strong;
mod tasks;
mod timeouts;
mod tls;
mod tokens;
mod traces;
mod waiting;

use std::time::Duration;

use ringkeep::{Env, Kind, Node, Settings};
use ringkeep_testing::ClusterOptions;

/// Time limit for everything that a test waits for. A busy machine can be many times slower than usual.
const TIMEOUT: Duration = Duration::from_secs(180);

/// Settings with fast gossip, and with long time limits, because a busy machine can stand still for seconds.
/// The limits delay no test: requests to nodes that are killed or cut off fail at once.
fn patient() -> Settings {
    let mut settings = Settings {
        timeout_ms: 60_000,
        ..Settings::default()
    };
    settings.tuning.gossip_interval_ms = 100;
    settings.tuning.connect_ms = Some(10_000);
    settings.timeouts.peer_ms = 20_000;
    settings
}

/// The same for a node whose default bucket is eventual.
fn eventual() -> Settings {
    Settings {
        kind: Kind::Eventual,
        ..patient()
    }
}

/// Three nodes whose default bucket is eventual.
fn eventual_cluster() -> ClusterOptions {
    ClusterOptions {
        settings: eventual(),
        ..ClusterOptions::default()
    }
}

/// Three nodes whose default bucket is strong.
fn strong_cluster() -> ClusterOptions {
    ClusterOptions {
        settings: patient(),
        ..ClusterOptions::default()
    }
}

/// Waits until a condition holds.
async fn until(env: &Env, what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = env.deadline(TIMEOUT);
    while !holds() {
        assert!(!deadline.passed(), "timeout: {what}");
        env.sleep(Duration::from_millis(10)).await;
    }
}

/// Waits until a node considers the cluster healthy. A busy machine can delay gossip, so that a running
/// member is suspected for a moment.
async fn until_healthy(node: &Node) {
    let healthy = async {
        while node.status().await.unwrap().health != "healthy" {
            node.env().sleep(Duration::from_millis(10)).await;
        }
    };
    assert!(
        node.env().deadline(TIMEOUT).limit(healthy).await.is_ok(),
        "{:?}",
        node.status().await
    );
}
