//! Finishes an upgrade once all members have run the new release for `finish_upgrade_after_ms`. The voters count that
//! time in ticks, and add it to the topology. So it outlives the members, and no wall clock can shorten it.

use std::sync::Arc;
use std::time::Duration;

use super::{Agreement, NodeTopology};
use ringkeep_base::env::Env;
use ringkeep_base::ids::Epoch;
use ringkeep_base::settings::Settings;
use ringkeep_membership::chain::TopologyChange;
use ringkeep_peers::TopologySource;
use ringkeep_ring::Topology;

const TICK_MS: u64 = 1_000;
/// Counted time is recorded after this time, or after a tenth of the wait. Each record is an epoch, and a process that
/// ends loses what it has not recorded.
const UNRECORDED_MS_MAX: u64 = 600_000;

/// Counts the time for which a version is pending, and then raises the version in use.
pub(crate) struct UpgradeTimer {
    pub(crate) env: Env,
    pub(crate) settings: Arc<Settings>,
    pub(crate) topology: Arc<NodeTopology>,
    pub(crate) agreement: Arc<Agreement>,
}

impl UpgradeTimer {
    /// Runs until the node closes.
    pub(crate) async fn run(self) {
        if self.settings.finish_upgrade_after_ms == 0 {
            return;
        }
        let mut seen = Epoch::default();
        loop {
            let topology = self.topology.newer_than(seen).await;
            seen = topology.epoch;
            if let Some(version) = self.awaited_version(&topology) {
                self.count(version, topology.upgrade_waited_ms).await;
            }
        }
    }

    /// The pending version, if this node is one of those that count.
    fn awaited_version(&self, topology: &Topology) -> Option<u8> {
        let me = self.topology.number()?;
        if topology.loads().is_loading_any() || !topology.voters.contains(&me) {
            return None;
        }
        topology.compatibility().pending_version()
    }

    /// Counts until the topology has another time or version, be it from this voter or from another.
    async fn count(&self, version: u8, recorded_ms: u64) {
        let wait_ms = self.settings.finish_upgrade_after_ms;
        let step_ms = UNRECORDED_MS_MAX.min(wait_ms / 10);
        let mut waited_ms = recorded_ms;
        loop {
            self.env.sleep(Duration::from_millis(TICK_MS)).await;
            let Some(topology) = self.topology.current() else {
                return;
            };
            if self.awaited_version(&topology) != Some(version)
                || topology.upgrade_waited_ms != recorded_ms
            {
                return;
            }
            // A silent member may be crashing with the new release, or be back at the previous one.
            let missed = self.topology.missed();
            if missed.keys().any(|node| !topology.is_removed(*node)) {
                continue;
            }
            waited_ms = waited_ms.saturating_add(TICK_MS);
            let change = if waited_ms >= wait_ms {
                TopologyChange::UseVersion(version)
            } else if waited_ms - recorded_ms >= step_ms {
                TopologyChange::UpgradeWaited(topology.epoch, waited_ms)
            } else {
                continue;
            };
            let deadline = self.env.deadline(self.settings.timeout());
            // After a failure, the next tick tries again.
            let _agreed = self.agreement.propose(&change, deadline).await;
        }
    }
}

/// Tells what an upgrade still waits for.
pub(crate) fn upgrade_note(topology: &Topology, settings: &Settings) -> Option<String> {
    let next = topology.compatibility().next_version()?;
    let version = topology.version;
    let behind = topology.compatibility().members_without(next);
    if !behind.is_empty() {
        let names: Vec<String> = behind
            .iter()
            .map(|member| format!("{} (n{})", member.id, member.number))
            .collect();
        return Some(format!(
            "version {version} stays in use until these are upgraded: {}",
            names.join(", ")
        ));
    }
    let wait_ms = settings.finish_upgrade_after_ms;
    let left_ms = wait_ms.saturating_sub(topology.upgrade_waited_ms);
    let timer = if wait_ms == 0 {
        String::new()
    } else {
        let hours = left_ms.div_ceil(3_600_000);
        format!("all members have been up for about {hours} h more, or until ")
    };
    Some(format!(
        "version {next} is pending: the release can be rolled back until {timer}you run `ringkeep cluster finish-upgrade`"
    ))
}
