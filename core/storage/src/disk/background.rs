//! The background threads of an engine: log sync, memtable flush, compaction with the scrub, and trimming. Failures are
//! reported to writers and retried. A panic stops all writes.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use super::compaction::Compaction;
use super::damage::calls_for_check;
use super::pace::RUNS_URGENT;
use super::scrub::{Scrub, TICK};
use super::shared::{Shared, Status};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::heap::Trimmer;
use ringkeep_base::settings::Durability;

/// Pause after a failed flush or compaction. Also the time until freed disk space is noticed.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Level-0 runs above which flushes wait for compaction, because each run slows down reads.
const RUNS_SLOW: usize = 8;
/// The wait of a flush for one such run. It grows with the square of their number.
const FLUSH_DELAY: Duration = Duration::from_millis(10);
/// Level-0 runs at which flushes stop. Tables with 256 runs could not be opened.
const RUNS_MAX: usize = 64;
/// Entries after which a step checks whether it should end early.
const CHECKED_ENTRIES: u32 = 256;
/// How often the size of the process is looked at.
const TRIM_INTERVAL: Duration = Duration::from_millis(250);
/// The pause after a trim is at least this many times as long as the trim.
const TRIM_PAUSE_FACTOR: u32 = 20;

type Body = fn(&Shared);

/// Thread names and functions.
pub(super) const BODIES: &[(&str, Body)] = &[
    ("ringkeep-sync", sync_body),
    ("ringkeep-flush", flush_body),
    ("ringkeep-merge", merge_body),
    ("ringkeep-trim", trim_body),
];

fn sync_body(shared: &Shared) {
    let interval = match shared.settings.durability {
        Durability::Sync => None,
        Durability::Interval => Some(shared.settings.sync_interval),
    };
    while shared.log.wait_for_work(interval) {
        shared.fail_if_replaced();
        // `sync_log` reports the error to all waiters and later calls.
        let _known = shared.sync_log();
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "a simulation has no disk engine and no threads"
)]
fn trim_body(shared: &Shared) {
    let Some(mut trimmer) = Trimmer::new(shared.settings.trim_step_bytes) else {
        return;
    };
    while !shared.progress().stop {
        let began = Instant::now();
        trimmer.trim_if_grown();
        shared.sleep(trim_pause(began.elapsed()));
    }
}

/// A trim locks the heaps of the application, too, and takes long if they are large. The application's own growth can
/// cause one at any time.
fn trim_pause(took: Duration) -> Duration {
    TRIM_INTERVAL.max(took * TRIM_PAUSE_FACTOR)
}

fn flush_body(shared: &Shared) {
    while shared.wait_for_sealed() {
        if !wait_for_merges(shared) {
            return;
        }
        let flushed = {
            let _in_order = shared.flushing.lock();
            shared.flush_oldest()
        };
        shared.log.reserve.relieve(&flushed);
        if let Err(error) = flushed {
            shared.record_failure(Some(error));
            shared.rest(RETRY_PAUSE);
        }
    }
}

/// The longest wait of a flush. It slows writers down to the pace of compaction, as RocksDB's delayed writes do. If a
/// flush waited for the end of a merge instead, all writes would stop for seconds.
fn flush_delay(runs: usize) -> Duration {
    FLUSH_DELAY * u32::try_from(runs.saturating_sub(RUNS_SLOW).pow(2)).unwrap_or(u32::MAX)
}

/// Delays a flush while too many runs are uncompacted. Returns false if the engine stops.
#[expect(
    clippy::disallowed_methods,
    reason = "a simulation has no disk engine and no threads"
)]
fn wait_for_merges(shared: &Shared) -> bool {
    let began = Instant::now();
    loop {
        let runs = shared.tables.view().runs;
        let delay = flush_delay(runs).saturating_sub(began.elapsed());
        let progress = shared.progress();
        if progress.stop {
            return false;
        }
        let has_failed = progress.merge_failed;
        drop(progress);
        if runs < RUNS_MAX && (delay.is_zero() || has_failed) {
            return true;
        }
        // A failed compaction repeats itself after a pause.
        if !has_failed {
            shared.request_merge();
        }
        shared.rest(if runs < RUNS_MAX {
            delay.min(RETRY_PAUSE)
        } else {
            RETRY_PAUSE
        });
    }
}

fn merge_body(shared: &Shared) {
    shared.order_replayed();
    let mut ticks = Ticks::new(shared);
    while shared.wait_for_merge_request(TICK) {
        let salvaged = shared.salvage();
        if let Some(error) = shared.damage.read_failure() {
            shared.fail_ingests(&error);
        }
        if !matches!(salvaged, Ok(true)) {
            // No tick comes without a compaction.
            let _alone = shared.merging.lock();
            shared.check_directory();
        }
        let merged = match salvaged {
            Ok(true) => merge(shared, &mut || ticks.run_if_due(shared)),
            // Compaction would fail until the disk reads again, or the loss is accepted. Flushes go on meanwhile.
            Ok(false) => {
                shared.notify(|progress| progress.merge_failed = true);
                refuse_writes_if_stuck(shared, None);
                continue;
            }
            Err(error) => Err(error),
        };
        // Unlike `noting`, this repeats no check that has found nothing: the error may come from a write.
        if merged.as_ref().is_err_and(calls_for_check) {
            shared.suspect_damage();
        }
        shared.log.reserve.relieve(&merged);
        shared.set_merge_failed(merged.is_err());
        if let Err(error) = merged {
            refuse_writes_if_stuck(shared, Some(error));
            shared.rest(RETRY_PAUSE);
        }
    }
}

/// Fails the waiting writers if flushes have stopped for a compaction that has just failed. A lack of file descriptors
/// or memory keeps its own error, for which the next writer waits for another attempt.
fn refuse_writes_if_stuck(shared: &Shared, cause: Option<Error>) {
    let runs = shared.tables.view().runs;
    if runs >= RUNS_MAX {
        let mut message = format!("compaction fails: {runs} runs of tables are waiting for it");
        if let Some(failure) = shared.damage.read_failure() {
            message = format!("{message}: {}", failure.message());
        }
        let error = match cause {
            Some(cause) if cause.is_exhaustion() => cause,
            _ => Error::new(ErrorKind::Io, message),
        };
        shared.record_failure(Some(error));
    }
}

/// The work that is due with time, not with writes.
struct Ticks {
    last: Instant,
    scrub: Scrub,
    deletes_weighed: u64,
}

#[expect(
    clippy::disallowed_methods,
    reason = "a simulation has no disk engine and no threads"
)]
impl Ticks {
    fn new(shared: &Shared) -> Self {
        Self {
            last: Instant::now(),
            scrub: Scrub::resume(&shared.tables),
            deletes_weighed: 0,
        }
    }

    fn run_if_due(&mut self, shared: &Shared) -> Result<()> {
        if self.last.elapsed() < TICK {
            return Ok(());
        }
        self.last = Instant::now();
        shared.check_directory();
        if let Some(id) = self.scrub.step(&shared.tables) {
            shared.suspect_table(id);
        }
        shared.flush_deletes(&mut self.deletes_weighed)
    }
}

/// Compacts full levels, and otherwise frees space, until nothing is left to do. Calls `tick` between the steps.
pub(super) fn merge(shared: &Shared, tick: &mut dyn FnMut() -> Result<()>) -> Result<()> {
    // An error once a compaction has found the disk full. From then on, only the steps that free space run.
    let mut lacks_space = Ok(());
    while !shared.progress().stop {
        let _alone = shared.merging.lock();
        tick()?;
        if shared.damage.is_pending() {
            break;
        }
        shared.add_finished();
        shared.adjust_pace();
        if lacks_space.is_ok() {
            match compact_level(shared) {
                Ok(true) => continue,
                Ok(false) => {}
                // Freeing space needs less of it.
                Err(error) if error.kind() == ErrorKind::StorageFull => lacks_space = Err(error),
                Err(error) => return Err(error),
            }
            shared.log.reserve.relieve(&lacks_space);
        }
        // These steps can wait, so they give way once level 0 fills up.
        let gives_way = || lacks_space.is_ok() && shared.tables.view().runs >= RUNS_URGENT;
        let mut go_on = paced(shared, &gives_way);
        let has_worked = shared.clear_dropped()?
            || shared.count_garbage(&mut go_on)?
            || rewrite(shared, &mut go_on)?;
        if !has_worked {
            break;
        }
    }
    lacks_space
}

fn compact_level(shared: &Shared) -> Result<bool> {
    let view = shared.tables.view();
    let table_bytes = shared.tables.table_bytes;
    // `Engine::reclaim` may have asked to free overwritten values.
    let step = if shared.take_reclaim(&view) {
        Compaction::of_level_0(&view, table_bytes)
    } else {
        None
    };
    let step =
        step.or_else(|| Compaction::of_full_level(&view, view.seeks.runs_max(), table_bytes));
    let Some(step) = step else { return Ok(false) };
    let step = step.sparing_untouched(table_bytes)?;
    let never_gives_way = || false;
    shared.compact(&view, &step, &mut paced(shared, &never_gives_way))?;
    Ok(true)
}

fn rewrite(shared: &Shared, go_on: &mut dyn FnMut() -> bool) -> Result<bool> {
    let view = shared.tables.view();
    let Some(step) = Compaction::of_garbage(&view) else {
        return Ok(false);
    };
    shared.compact(&view, &step, go_on)?;
    Ok(true)
}

/// Returns a function that a step calls for each entry. It rests, and returns false if the step should end.
fn paced<'a>(shared: &'a Shared, gives_way: &'a dyn Fn() -> bool) -> impl FnMut() -> bool + 'a {
    let mut rest = shared.merge_pace.start();
    let mut entries = 0;
    move || {
        rest();
        entries = (entries + 1) % CHECKED_ENTRIES;
        let should_end = entries == 0 && (gives_way() || shared.progress().stop);
        !should_end
    }
}

impl Shared {
    /// Runs a thread function. A panic in it stops all writes and fails all waiters.
    pub(super) fn guarded(&self, body: Body) {
        ringkeep_platform::signal::leave_to_application();
        if catch_unwind(AssertUnwindSafe(|| body(self))).is_err() {
            let error = Error::new(ErrorKind::Internal, "a thread of the engine panicked");
            self.set_status(Status::Failed);
            self.log.abandon(&error);
            self.record_failure(Some(error));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trims_take_at_most_a_twentieth_of_the_time() {
        let pauses = [0, 100].map(|ms| trim_pause(Duration::from_millis(ms)).as_millis());
        assert_eq!(pauses, [250, 2_000]);
    }
}
