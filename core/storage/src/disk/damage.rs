//! Handles damage found while the engine runs. After a failed read or compaction all tables are checked, after the
//! scrub only one. The lost key ranges are reported. Once the caller has accepted the loss, salvaged tables replace
//! the damaged ones. An error of the disk is no evidence of damage: the check is repeated until the disk reads again.

use std::sync::Arc;

use bytes::Bytes;

use super::background::RETRY_PAUSE;
use super::log::is_disk_failure;
use super::salvage::SalvagedTable;
use super::shared::{Shared, Status};
use super::tables::Replacements;
use super::view::range as entries_of;
use crate::engine::{Batch, Lost, Older};
use crate::key::{Bounds, ENGINE};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::watched::Watched;

/// Keys deleted in one batch.
const REMOVED_MAX: usize = 1_024;
/// This file in the table folder exists from a suspicion until its repair.
const SUSPECTED: &str = "suspected";
/// This file in the table folder exists from a start that has failed on damage until the next one has salvaged it.
pub(super) const BLOCKS_START: &str = "blocks-start";

/// Whether a check of the tables may find the cause of this error.
pub(super) fn calls_for_check(error: &Error) -> bool {
    error.kind() == ErrorKind::Corruption || is_disk_failure(error)
}

/// State of damage detection and repair.
#[derive(Debug, Default)]
pub(super) struct Damage {
    state: Watched<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Whether all tables have to be checked.
    suspected: bool,
    /// A table that the scrub suspects.
    suspect: Option<u64>,
    /// The error of the disk that has ended the last check or repair.
    read_failure: Option<Error>,
    /// Damaged tables that have not been replaced yet.
    found: Arc<Vec<SalvagedTable>>,
    /// The table list in which a check found nothing. `Corruption` there is no damage on disk.
    in_vain: Option<u64>,
    /// Whether the loss was reported, and how the caller accepted it.
    reported: bool,
    accepted: Option<Older>,
    count: u64,
    /// Why the damage cannot be repaired, or that the engine has stopped.
    failure: Option<Error>,
}

impl Damage {
    /// Starts with the number of damaged places that opening found.
    pub(super) fn after_opening(count: usize) -> Self {
        Self {
            state: Watched::new(State {
                count: count as u64,
                ..State::default()
            }),
        }
    }

    /// Number of damaged places found so far.
    pub(super) fn count(&self) -> u64 {
        self.state.look(|state| state.count)
    }

    /// Whether damage waits for its check or its repair.
    pub(super) fn is_pending(&self) -> bool {
        self.state
            .look(|state| state.suspected || state.suspect.is_some() || !state.found.is_empty())
    }

    pub(super) fn read_failure(&self) -> Option<Error> {
        self.state.look(|state| state.read_failure.clone())
    }

    /// Notes and returns whether a check or a repair has ended with an error of the disk.
    fn note_disk_failure(&self, ended: &Result<()>) -> bool {
        let failure = ended.as_ref().err().filter(|error| is_disk_failure(error));
        self.state
            .change(|state| state.read_failure = failure.cloned());
        failure.is_some()
    }

    /// Whether damage was found, and waits for its repair.
    pub(super) fn is_found(&self) -> bool {
        self.state.look(|state| !state.found.is_empty())
    }

    /// Waits for damage and returns what was lost. Each loss is reported once.
    pub(super) async fn lost(&self) -> Vec<Lost> {
        self.state
            .wait(|state| (!state.found.is_empty() && !state.reported).then_some(()))
            .await;
        self.state.change(|state| {
            state.reported = true;
            state
                .found
                .iter()
                .map(|salvaged| salvaged.lost.clone())
                .collect()
        })
    }

    /// Forgets the damage that was found, and wakes the caller that has accepted it.
    fn end_repair(&self) {
        self.state.change(|state| {
            state.found = Arc::default();
            state.accepted = None;
        });
    }

    /// Fails all waiters, because the engine stops.
    pub(super) fn end(&self, error: Error) {
        self.state.change(|state| state.failure = Some(error));
    }
}

impl Shared {
    /// Passes a read result through. `Corruption` and errors of the disk start a check.
    pub(super) fn noting<T>(&self, read: Result<T>) -> Result<T> {
        if read.as_ref().is_err_and(calls_for_check) {
            self.tables.home().check()?;
        }
        read.inspect_err(|error| {
            if is_disk_failure(error) {
                // A disk can fail again after a check has found nothing.
                self.damage.state.change(|state| state.in_vain = None);
            }
            if calls_for_check(error) {
                self.suspect_damage();
            }
        })
    }

    pub(super) fn suspect_damage(&self) {
        let number = self.tables.view().number;
        let known = |state: &State| {
            state.suspected || !state.found.is_empty() || state.in_vain == Some(number)
        };
        if !self.damage.state.look(known) {
            self.damage.state.change(|state| state.suspected = true);
            self.store_suspicion();
            self.request_merge();
        }
    }

    /// Lets the file say whether damage is pending. Without it, only a read or the scrub finds that again.
    fn store_suspicion(&self) {
        // A read can outlast the close, after which the directory is no longer ours.
        let directory = self.directory.lock();
        if directory.is_none() || self.tables.home().is_replaced() {
            return;
        }
        let path = self.tables.folder.join(SUSPECTED);
        if self.damage.is_pending() {
            let _best_effort = std::fs::write(&path, "");
            ringkeep_platform::files::inherit_owner(&path);
        } else if !self.progress().stop {
            let _checked_again = std::fs::remove_file(path);
        }
    }

    /// Checks the tables now, if the last run has ended before it could repair them.
    pub(super) fn resume_suspicion(&self) {
        if self.tables.folder.join(SUSPECTED).exists() {
            self.suspect_damage();
            let _repeated_in_the_background = self.salvage();
        }
    }

    /// Starts a check of one table.
    pub(super) fn suspect_table(&self, id: u64) {
        self.damage.state.change(|state| state.suspect = Some(id));
        self.store_suspicion();
        self.request_merge();
    }

    /// Accepts the reported loss and waits until the damaged tables are replaced. If further damage prevents that, they
    /// are reported again.
    pub(super) async fn accept_damage(&self, older: Older) -> Result<()> {
        let accepted = self.damage.state.change(|state| {
            state.accepted = (state.reported && !state.found.is_empty()).then_some(older);
            state.accepted.is_some()
        });
        if !accepted {
            return Ok(());
        }
        self.request_merge();
        let ended = |state: &State| match &state.failure {
            Some(error) => Some(Err(error.clone())),
            None => state.accepted.is_none().then_some(Ok(())),
        };
        self.damage.state.wait(ended).await
    }

    /// Checks the tables if damage is suspected, and replaces damaged ones once the loss is accepted. Returns
    /// false while the disk fails or a loss is not accepted yet: compactions would fail on it.
    pub(super) fn salvage(&self) -> Result<bool> {
        let _alone = self.merging.lock();
        if !self.damage.is_found() {
            let checked = self.check_suspects();
            if self.damage.note_disk_failure(&checked) {
                return Ok(false);
            }
            checked?;
        }
        if !self.damage.is_found() {
            return Ok(true);
        }
        let Some(older) = self.damage.state.look(|state| state.accepted.clone()) else {
            return Ok(false);
        };
        let found = self.damage.state.look(|state| Arc::clone(&state.found));
        let replaced = self.replace_damaged(&found, &older);
        self.damage.note_disk_failure(&replaced);
        if let Err(error) = replaced {
            // Another table or a salvaged one is damaged, too. The next check finds all, and reports them together.
            if error.kind() == ErrorKind::Corruption {
                self.tables.discard_salvaged(&found)?;
                self.damage.end_repair();
                self.suspect_damage();
            }
            return Err(error);
        }
        // A lost tombstone uncovers an older value.
        self.gaps.clear();
        // A damaged table may have contained the markers of dropped ranges.
        let remember = || {
            self.dropped
                .list()
                .iter()
                .try_for_each(|bounds| self.mark_dropped(bounds))
        };
        if let Err(error) = self.retry_while_exhausted(remember) {
            self.set_status(Status::Failed);
            self.damage.end(error.clone());
            return Err(error);
        }
        self.damage.end_repair();
        self.store_suspicion();
        Ok(true)
    }

    /// Checks the suspected tables, and salvages the damaged ones. After an error, they stay suspected.
    fn check_suspects(&self) -> Result<()> {
        let (suspects_all, suspect) = self
            .damage
            .state
            .look(|state| (state.suspected, state.suspect));
        if !suspects_all && suspect.is_none() {
            return Ok(());
        }
        let number = self.tables.view().number;
        let should_check = |id: u64| (suspects_all || suspect == Some(id)) && !self.progress().stop;
        let found = self.tables.find_damage(&should_check)?;
        self.tables.hide_lost(&found);
        self.damage.state.change(|state| {
            state.suspected = state.suspected && !suspects_all;
            state.suspect = None;
            state.in_vain = (suspects_all && found.is_empty()).then_some(number);
            state.count += found.len() as u64;
            state.found = Arc::new(found);
            state.reported = false;
            state.accepted = None;
        });
        self.store_suspicion();
        Ok(())
    }

    /// After an error, the damaged tables are still the ones in use, so a later attempt may succeed.
    fn replace_damaged(&self, found: &[SalvagedTable], older: &Older) -> Result<()> {
        self.settings
            .faults
            .of_open()
            .map_err(|error| Error::io("tables", error))?;
        let replacements = self.tables.open_salvaged(found)?;
        if let Older::Removed(exempt) = older {
            self.remove_older(found, &replacements, exempt)?;
        }
        self.tables.replace(&replacements)
    }

    /// Repeats a step while the process lacks file descriptors or memory, or the disk lacks space. Returns other
    /// errors, and any error once the engine stops.
    fn retry_while_exhausted(&self, step: impl Fn() -> Result<()>) -> Result<()> {
        loop {
            let done = step();
            self.log.reserve.relieve(&done);
            let is_temporary =
                |error: &Error| error.is_exhaustion() || error.kind() == ErrorKind::StorageFull;
            if !done.as_ref().is_err_and(is_temporary) || self.progress().stop {
                return done;
            }
            self.rest(RETRY_PAUSE);
        }
    }

    /// Deletes older versions of lost keys, except in the ranges `exempt`. Only keys that cannot be read count
    /// as lost. No concurrent write is deleted: a writer reads the key first, which fails until the repair.
    fn remove_older(
        &self,
        found: &[SalvagedTable],
        replacements: &Replacements,
        exempt: &[Bounds],
    ) -> Result<()> {
        let repaired = replacements.applied_to(&self.tables.view().all);
        for range in found.iter().flat_map(|salvaged| &salvaged.lost.ranges) {
            let to = range.to.clone().min(Bytes::from_static(&[ENGINE]));
            if range.from >= to {
                continue;
            }
            let mut below = entries_of(&repaired, &range.from, &to)?;
            let mut batch = Batch::new();
            while let Some((key, _)) = below.next()? {
                let stays = exempt
                    .iter()
                    .any(|range| range.from <= key && key < range.to);
                if !stays && self.is_lost(&key)? {
                    batch.delete(key);
                }
                if batch.len() >= REMOVED_MAX {
                    self.apply(&std::mem::take(&mut batch))?;
                }
            }
            self.apply(&batch)?;
        }
        // After a power failure, the salvaged tables would otherwise show the older versions.
        self.sync_log()
    }

    fn is_lost(&self, key: &[u8]) -> Result<bool> {
        match self.get(key) {
            Err(error) if error.kind() == ErrorKind::Corruption => Ok(true),
            read => read.map(|_| false),
        }
    }
}
