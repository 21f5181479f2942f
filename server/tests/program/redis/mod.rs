//! Tests the Redis protocol parser with arbitrary input, and the gateway with real nodes.

mod databases;
mod feature;
mod gateway;
mod limits;
mod refusals;
mod requests;
mod transactions;

use ringkeep_testing::{Cluster, ClusterOptions};

/// Starts three nodes whose timeouts are long enough for a busy machine.
async fn three() -> Cluster {
    let mut options = ClusterOptions::default();
    options.settings.timeout_ms = 60_000;
    options.settings.timeouts.peer_ms = 20_000;
    Cluster::start(options).await.unwrap()
}
