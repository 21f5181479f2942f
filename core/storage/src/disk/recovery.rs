//! Opens a data directory: opens the tables, and replays the log into memtables.

use std::borrow::Cow;
use std::path::Path;

use super::DiskSettings;
use super::damage::{BLOCKS_START, calls_for_check};
use super::directory::{Directory, LOG, LastRun, OWN, OWN_EXPECTED, TABLES};
use super::dropped::Dropped;
use super::frame::Logged;
use super::frame::{Frame, Operations};
use super::log::Log;
use super::metadata::{MetadataFiles, Recalled};
use super::ranges::Ranges;
use super::replay::{ExpectedLog, replay};
use super::reserve::Reserve;
use super::shared::{Findings, Shared};
use super::stack::Stack;
use super::tables::Tables;
use crate::delta;
use crate::engine::{Lost, Lsn, Opening};
use crate::key::Bounds;
use crate::key::all_bounds;
use ringkeep_base::error::{Error, Result};

/// Builds the state of an engine. Writes nothing to the log yet.
pub(super) fn recover(mut directory: Directory, settings: DiskSettings) -> Result<Shared> {
    let last_run = directory.last_run()?;
    let mut opening = last_run.opening(&settings.boot);
    let mut metadata = Recalled::read(&directory.path().join(OWN))?;
    let lacks_files = metadata.last().is_none();
    // Records the loss before anything is repaired, so that an interrupted start cannot hide it.
    let mark_doubt = || {
        if lacks_files {
            return Err(metadata_lost(&damaged_without_files(directory.path())));
        }
        directory.mark_doubt()
    };
    let dropped = Dropped::default();
    let folder = directory.path().join(TABLES);
    let (tables, mut lost) = Tables::open(directory.home.clone(), folder, &settings, &mark_doubt)?;
    let remembered = remember_dropped(&tables, &dropped);
    let blocks_start = tables.folder.join(BLOCKS_START);
    if blocks_start.exists() || remembered.as_ref().is_err_and(calls_for_check) {
        let salvaged = tables.find_damage(&|_| true)?;
        if !salvaged.is_empty() {
            mark_doubt()?;
            tables.replace(&tables.open_salvaged(&salvaged)?)?;
        }
        lost.extend(salvaged.into_iter().map(|salvaged| salvaged.lost));
        remember_dropped(&tables, &dropped)?;
        let _checked_again = std::fs::remove_file(blocks_start);
    } else {
        remembered?;
    }

    let persisted = tables.persisted();
    // Node metadata has files of its own. If these are missing or behind the tables, its only copy is in the
    // tables and the log. Any loss there is then fatal.
    let has_metadata_files = metadata.covers(persisted);
    let earlier_loss = earlier_loss(&directory, &last_run, has_metadata_files, lacks_files)?;
    if !has_metadata_files {
        metadata
            .take_from(&tables.view(), persisted)
            .map_err(|error| metadata_lost(&error))?;
    }
    let mut stack = Stack::new();
    let log_directory = directory.path().join(LOG);
    let same_boot = last_run.ran_in(&settings.boot);
    let expected = ExpectedLog {
        persisted,
        last_run,
        same_boot,
        seen: metadata.last(),
        synced: metadata.synced(),
    };
    let mut last_segment = None;
    let mut baseless = Ranges::default();
    let mut apply = |segment, frame: &Frame<'_>| {
        // A flush must not part a delta from its base.
        let begins_segment = last_segment.replace(segment) != Some(segment);
        if begins_segment && stack.active.bytes() > settings.memtable_bytes / 2 {
            stack.seal();
        }
        let changes = changes_of(frame, &stack, &mut baseless)?;
        replay_batch(frame.lsn, &changes, &stack, &dropped, &mut metadata);
        Ok(())
    };
    let replayed = replay(&log_directory, &expected, &mut apply, &mark_doubt)?;
    lost.extend(replayed.lost);
    if !baseless.is_empty() {
        mark_doubt()?;
        lost.push(Lost {
            place: format!(
                "log {}: later changes of lost values cannot be applied",
                log_directory.display()
            ),
            ranges: baseless.into_bounds(),
        });
    }
    if let Some(lost) = lost.first()
        && !has_metadata_files
    {
        return Err(metadata_lost(&Error::corrupt(lost.place.clone())));
    }
    lost.extend(earlier_loss);
    if !lost.is_empty() {
        // Acknowledged writes may be gone, however the last run ended.
        opening = Opening {
            clean: false,
            same_boot: false,
            synced: false,
        };
    }
    let last = Lsn(replayed.next.0 - 1);
    if last > persisted {
        stack.active.cover(last);
    }
    directory.begin(opening, settings.durability, &settings.boot)?;
    let metadata = MetadataFiles::new(
        directory.home.clone(),
        directory.path().join(OWN),
        metadata,
        settings.faults.clone(),
    );
    let node_metadata = metadata.known();
    let reserve = Reserve::open(directory.path());
    let log = Log::new(
        directory.home.clone(),
        log_directory,
        replayed.segments,
        replayed.next,
        metadata,
        reserve,
        settings.faults.clone(),
    )?;
    let found = Findings {
        opening,
        torn_bytes: replayed.torn_bytes,
        lost,
    };
    let shared = Shared::new(
        settings,
        directory,
        log,
        stack,
        tables,
        dropped,
        node_metadata,
        found,
    );
    shared.flush_old_segments();
    Ok(shared)
}

/// The loss that an earlier start has found, but not handled. It may concern any key.
///
/// # Errors
/// `Corruption` if the metadata files have disappeared after a kill, or after damage.
fn earlier_loss(
    directory: &Directory,
    last_run: &LastRun,
    has_metadata_files: bool,
    lacks_files: bool,
) -> Result<Option<Lost>> {
    if !lacks_files && directory.was_refused() {
        directory.forget_refusal()?;
    }
    let is_in_doubt = *last_run == LastRun::Doubt;
    if is_in_doubt && !has_metadata_files && !directory.was_refused() {
        return Err(metadata_lost(&damaged_without_files(directory.path())));
    }
    let has_lost_files = lacks_files && directory.path().join(OWN_EXPECTED).exists();
    if has_lost_files && !matches!(last_run, LastRun::Clean(_)) {
        directory.mark_refused()?;
        return Err(logs_lost(directory.path()));
    }
    if directory.was_refused() {
        // The operator has chosen to start with what is left.
        directory.mark_doubt()?;
    } else if !is_in_doubt {
        return Ok(None);
    }
    Ok(Some(Lost {
        place: "a start has found damage or missed files, and has not repaired that".to_owned(),
        ranges: vec![all_bounds()],
    }))
}

fn damaged_without_files(directory: &Path) -> Error {
    let directory = directory.display();
    Error::corrupt(format!(
        "data in {directory} is damaged or missing, and so are the files in {OWN}"
    ))
}

/// Without the metadata files, nothing tells how far the log has reached.
fn logs_lost(directory: &Path) -> Error {
    Error::corrupt(format!(
        "files *.log in {} were deleted or emptied, so acknowledged writes may be missing: keep this directory, start \
        a new node on an empty one, and remove this one from the cluster. If this is the only member and you have no \
        backup, delete the file {OWN_EXPECTED} to start with what is left",
        directory.display()
    ))
}

/// Error for lost node metadata. Peers do not have it, and a node that forgot a Paxos promise could break it.
fn metadata_lost(error: &Error) -> Error {
    let message = format!(
        "{}; the damaged part may have contained this node's identity, which has no second copy: restore a \
        backup, or start a new node on an empty directory and remove this one from the cluster",
        error.message()
    );
    Error::new(error.kind(), message)
}

/// Loads the dropped ranges that may still have data in tables.
fn remember_dropped(tables: &Tables, dropped: &Dropped) -> Result<()> {
    let keys = Dropped::keys();
    let mut remembered = tables.view().range(&keys.from, &keys.to)?;
    while let Some((key, value)) = remembered.next()? {
        if value.is_none() {
            continue;
        }
        let bounds = Dropped::of_key(&key).ok_or_else(|| {
            Error::corrupt(format!("not an engine key for a dropped range: {key:02x?}"))
        })?;
        dropped.add(bounds, tables.persisted());
    }
    Ok(())
}

/// A key with its new value, or `None` for a delete.
type Change<'a> = (Cow<'a, [u8]>, Option<Cow<'a, [u8]>>);

/// Decodes the changes of a frame. A delta whose base is lost adds its key to `baseless` instead.
fn changes_of<'a>(
    frame: &Frame<'a>,
    stack: &Stack,
    baseless: &mut Ranges,
) -> Result<Vec<Change<'a>>> {
    let mut changes = Vec::new();
    for operation in Operations::new(frame.payload) {
        let (key, logged) = operation
            .ok_or_else(|| Error::corrupt(format!("batch {} holds no operations", frame.lsn)))?;
        match logged {
            Logged::Whole(value) => changes.push((key, value.map(Cow::from))),
            Logged::Delta(delta) => match stack
                .get(&key)
                .flatten()
                .and_then(|base| delta::decode(&base, delta))
            {
                Some(value) => changes.push((key, Some(value.into()))),
                None => baseless.add(Bounds::of_key(&key)),
            },
        }
    }
    Ok(changes)
}

fn replay_batch(
    lsn: Lsn,
    changes: &[Change<'_>],
    stack: &Stack,
    dropped: &Dropped,
    metadata: &mut Recalled,
) {
    for (key, value) in changes {
        stack.active.replay(lsn, key, value.as_deref());
        metadata.take(lsn, key, value.as_deref());
        if let Some(bounds) = Dropped::of_key(key) {
            if value.is_some() {
                // A drop removes its keys from the active memtable. The replay may seal memtables at other points
                // than the run that wrote the log, so these keys can now be in any of them.
                for table in stack.newest_first() {
                    table.remove_range(&bounds.from, &bounds.to);
                }
                dropped.add(bounds, lsn);
            } else {
                dropped.forget(&bounds);
            }
        }
    }
    stack.active.cover(lsn);
}
