//! The members' part of a restore: they note that it has begun or ended, and raise their versions above those of
//! the old cluster. So fences keep rising.

use super::Administration;
use ringkeep_base::env::Env;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::Time;
use ringkeep_base::settings::Settings;
use ringkeep_membership::chain::TopologyChange;
use ringkeep_peers::TopologySource;
use ringkeep_ring::{RestoreId, RestoreStep};

impl Administration {
    /// The change that begins, resumes or ends a restore.
    ///
    /// # Errors
    /// `ClockSkew` for a backup from the future, whose time would become that of all versions.
    pub(super) fn restoring(
        &self,
        RestoreId(id): RestoreId,
        step: RestoreStep,
        taken_ms: Option<u64>,
    ) -> Result<TopologyChange> {
        let ahead_ms = taken_ms.unwrap_or(0).saturating_sub(self.env.unix_ms());
        if ahead_ms > self.settings.tuning.clock_skew_ms {
            let text =
                format!("the backup is {ahead_ms} ms ahead of the cluster's clock. Check NTP");
            return Err(Error::new(ErrorKind::ClockSkew, text));
        }
        let floor = taken_ms.map_or(Time(0), |taken_ms| {
            version_floor(&self.settings, &self.env, taken_ms)
        });
        Ok(match step {
            RestoreStep::Begin => TopologyChange::BeginRestore(id, floor),
            RestoreStep::Resume => {
                // A higher floor needs a new epoch. So the voters decide, and not this node's topology, which may be stale.
                let known = self.topology.current().map(|now| now.version_floor);
                let raised = Time(known.unwrap_or_default().0.saturating_add(1));
                TopologyChange::ResumeRestore(id, raised)
            }
            RestoreStep::End => TopologyChange::EndRestores([id].into(), floor),
        })
    }
}

/// A time above all versions that the old cluster may have issued since its backup. Its clocks may have been
/// ahead by the allowed skew, and its versions by a lease more after a restart.
pub(crate) fn version_floor(settings: &Settings, env: &Env, backup_ms: u64) -> Time {
    let ahead_ms = settings.tuning.clock_skew_ms + 2 * settings.tuning.clock_lease_ms;
    Time::from_unix_ms(backup_ms.max(env.unix_ms()) + ahead_ms)
}
