//! Replays the write-ahead log: applies every valid frame that is not yet in tables, in order. A torn tail is
//! truncated. An unreadable frame that must have been on disk is damage: it is skipped and reported. The
//! evidence is a later frame that records a sync, a clean shutdown, or the metadata files. Without a reboot,
//! any later frame is evidence.

use std::fs::{self, File, OpenOptions};
use std::path::{Path, PathBuf};

use super::directory::{LastRun, sync_directory};
use super::frame::{Frame, Framing, HEADER_BYTES, keys_in, without_filler};
use super::segment::Segment;
use crate::engine::{Lost, Lsn};
use crate::key::{Bounds, all_bounds};
use ringkeep_base::error::{Error, Result};

/// Result of a replay.
#[derive(Debug)]
pub(super) struct Replayed {
    /// Segments that are still needed, oldest first.
    pub(super) segments: Vec<Segment>,
    /// LSN of the next batch.
    pub(super) next: Lsn,
    /// Bytes truncated from a torn tail.
    pub(super) torn_bytes: u64,
    /// Unreadable or missing parts of the log.
    pub(super) lost: Vec<Lost>,
}

/// Facts known before the replay.
#[derive(Debug)]
pub(super) struct ExpectedLog {
    /// The last batch in tables.
    pub(super) persisted: Lsn,
    pub(super) last_run: LastRun,
    /// Whether the machine has not rebooted since the last run.
    pub(super) same_boot: bool,
    /// The last batch recorded in the metadata files.
    pub(super) seen: Option<Lsn>,
    /// The last batch that they record as durable.
    pub(super) synced: Lsn,
}

impl ExpectedLog {
    /// The last batch that the log must contain.
    fn end(&self) -> Lsn {
        match self.last_run {
            LastRun::Clean(last) => last.max(self.synced),
            _ if self.same_boot => self.seen.unwrap_or_default(),
            _ => self.synced,
        }
    }
}

#[derive(Debug)]
struct Loaded {
    number: u64,
    path: PathBuf,
    bytes: Vec<u8>,
    /// The first LSN, from the header. If the header is damaged, the first LSN that could be read.
    first: Option<Lsn>,
}

/// A position in the log, with the LSN expected there.
#[derive(Clone, Copy, Debug)]
struct LogPosition {
    segment: usize,
    offset: usize,
    expected: Lsn,
}

/// Passes each frame with the number of its segment to `apply`, then truncates a torn tail. If anything is lost, it first calls `doubt`,
/// before it changes any file.
pub(super) fn replay(
    directory: &Path,
    known: &ExpectedLog,
    apply: &mut dyn FnMut(u64, &Frame<'_>) -> Result<()>,
    doubt: &dyn Fn() -> Result<()>,
) -> Result<Replayed> {
    let mut segments = load(directory, known.persisted)?;
    let mut lost = Vec::new();
    let expected = Lsn(known.persisted.0 + 1);
    let first = segments.first().and_then(|segment| segment.first);
    if let Some(first) = first.filter(|first| *first > expected) {
        lost.push(missing(directory, expected, first));
    }
    let mut position = LogPosition {
        segment: 0,
        offset: 0,
        expected: first.unwrap_or(expected),
    };
    let torn = loop {
        position = read_on(&segments, position, known.persisted, apply)?;
        if position.segment >= segments.len() {
            break None;
        }
        if !is_damage(&segments, position, known) {
            break Some(position);
        }
        let Some(next) = find(&segments, position) else {
            // No valid frame follows. The damaged batch is lost, and the log ends before it.
            let torn = position;
            position.expected = Lsn(position.expected.0 + 1);
            lost.push(damaged(
                &segments,
                torn,
                LogPosition {
                    offset: usize::MAX,
                    ..position
                },
            ));
            break Some(torn);
        };
        lost.push(damaged(&segments, position, next));
        if let Some(segment) = segments.get_mut(next.segment) {
            segment.first.get_or_insert(next.expected);
        }
        position = next;
    };
    let end = known.end();
    if position.expected <= end && known.persisted < end {
        lost.push(missing(directory, position.expected, Lsn(end.0 + 1)));
        position.expected = Lsn(end.0 + 1);
    }
    if !lost.is_empty() {
        doubt()?;
    }
    let replayed = keep(directory, &segments, torn, position.expected, known)?;
    Ok(Replayed { lost, ..replayed })
}

/// Loads all segments and deletes those whose batches are all in tables.
fn load(directory: &Path, persisted: Lsn) -> Result<Vec<Loaded>> {
    let fault = |error| Error::io(format_args!("log {}", directory.display()), error);
    let mut numbers = Vec::new();
    for entry in fs::read_dir(directory).map_err(fault)? {
        let name = entry.map_err(fault)?.file_name();
        if let Some(number) = name.to_str().and_then(Segment::number_of) {
            numbers.push(number);
        }
    }
    numbers.sort_unstable();
    let mut loaded: Vec<Loaded> = Vec::new();
    for number in numbers {
        let path = Segment {
            number,
            first: Lsn(0),
            bytes: 0,
        }
        .path(directory);
        let fault = |error| Error::io(format_args!("log {}", path.display()), error);
        let bytes = fs::read(&path).map_err(fault)?;
        let first = Framing::new(number).read_header(&bytes);
        if first.is_some_and(|first| first.0 <= persisted.0 + 1) {
            for spent in loaded.drain(..) {
                remove(&spent.path)?;
            }
        }
        loaded.push(Loaded {
            number,
            path,
            bytes,
            first,
        });
    }
    Ok(loaded)
}

/// Applies consecutive frames. Returns the position after the last segment, or of the first frame that is
/// damaged or out of sequence.
fn read_on(
    segments: &[Loaded],
    mut position: LogPosition,
    persisted: Lsn,
    apply: &mut dyn FnMut(u64, &Frame<'_>) -> Result<()>,
) -> Result<LogPosition> {
    while let Some(segment) = segments.get(position.segment) {
        if position.offset == 0 {
            if segment.first != Some(position.expected) {
                return Ok(position);
            }
            position.offset = HEADER_BYTES;
        }
        let framing = Framing::new(segment.number);
        while let Some(frame) = segment
            .bytes
            .get(position.offset..)
            .and_then(|rest| framing.read(rest))
        {
            if frame.lsn != position.expected {
                return Ok(position);
            }
            if frame.lsn > persisted {
                apply(segment.number, &frame).map_err(|error| {
                    let path = segment.path.display();
                    let offset = position.offset;
                    Error::corrupt(format!(
                        "log {path} at offset {offset}: {}",
                        error.message()
                    ))
                })?;
            }
            position.offset += frame.len();
            position.expected = Lsn(frame.lsn.0 + 1);
        }
        if position.offset < without_filler(&segment.bytes).len() {
            return Ok(position);
        }
        position = LogPosition {
            segment: position.segment + 1,
            offset: 0,
            ..position
        };
    }
    Ok(position)
}

/// Finds the next valid frame at or after a position.
fn find(segments: &[Loaded], position: LogPosition) -> Option<LogPosition> {
    segments
        .iter()
        .enumerate()
        .skip(position.segment)
        .find_map(|(index, segment)| {
            let from = if index == position.segment {
                position.offset.max(HEADER_BYTES)
            } else {
                HEADER_BYTES
            };
            let after = Lsn(position.expected.0 - 1);
            let (skipped, frame) =
                Framing::new(segment.number).find(segment.bytes.get(from..)?, after)?;
            Some(LogPosition {
                segment: index,
                offset: from + skipped,
                expected: frame.lsn,
            })
        })
}

/// Whether the missing frame is damage (true) or part of a torn tail (false).
fn is_damage(segments: &[Loaded], position: LogPosition, known: &ExpectedLog) -> bool {
    let is_complete = |segment: &Loaded| {
        Framing::new(segment.number).was_complete(&segment.bytes, position.offset)
    };
    // A killed process leaves at most a partial frame, so a complete one was damaged later.
    let written = known.same_boot
        && position.offset > 0
        && segments.get(position.segment).is_some_and(is_complete);
    if written || position.expected <= known.end() {
        return true;
    }
    let mut from = position;
    while let Some(found) = find(segments, from) {
        let frame = segments.get(found.segment).and_then(|segment| {
            Framing::new(segment.number).read(segment.bytes.get(found.offset..).unwrap_or_default())
        });
        let Some(frame) = frame else { return false };
        // After a power failure, later blocks may be on disk without earlier ones. Only a frame written after
        // a sync of the missing one proves damage.
        if known.same_boot || frame.synced >= position.expected {
            return true;
        }
        from = LogPosition {
            offset: found.offset + frame.len(),
            expected: Lsn(frame.lsn.0 + 1),
            ..found
        };
    }
    false
}

fn missing(directory: &Path, from: Lsn, to: Lsn) -> Lost {
    let place = format!(
        "log {}: batches {from} to {} are missing",
        directory.display(),
        to.0 - 1
    );
    Lost {
        place,
        ranges: vec![all_bounds()],
    }
}

/// Describes the damage up to the next valid frame. The lost keys are known only if they all belong to one
/// batch that can still be decoded.
fn damaged(segments: &[Loaded], position: LogPosition, next: LogPosition) -> Lost {
    let Some(segment) = segments.get(position.segment) else {
        return Lost::default();
    };
    let end = if next.segment == position.segment {
        next.offset
    } else {
        usize::MAX
    };
    let frame = segment
        .bytes
        .get(position.offset..end.min(without_filler(&segment.bytes).len()))
        .unwrap_or_default();

    let (batches, ranges) = match next.expected.0 - position.expected.0 {
        0 => ("nothing is lost".to_owned(), Vec::new()),
        1 => {
            let ranges =
                keys_in(frame).map(|keys| keys.iter().map(|key| Bounds::of_key(key)).collect());
            (
                format!("batch {} cannot be read", position.expected),
                ranges.unwrap_or_else(|| vec![all_bounds()]),
            )
        }
        _ => {
            let batches = format!("{} to {}", position.expected, next.expected.0 - 1);
            (
                format!("batches {batches} cannot be read"),
                vec![all_bounds()],
            )
        }
    };
    let path = segment.path.display();
    let offset = position.offset;
    Lost {
        place: format!("log {path} is damaged at offset {offset}: {batches}"),
        ranges,
    }
}

/// Truncates the torn tail, deletes later segments and syncs the rest.
fn keep(
    directory: &Path,
    segments: &[Loaded],
    torn: Option<LogPosition>,
    expected: Lsn,
    known: &ExpectedLog,
) -> Result<Replayed> {
    let mut kept = Vec::new();
    let mut torn_bytes = 0;
    // Last segment first: if we crash midway, the next start sees the same torn tail.
    for (index, segment) in segments.iter().enumerate().rev() {
        let end = match torn {
            Some(torn) if index > torn.segment => 0,
            Some(torn) if index == torn.segment => torn.offset,
            _ => segment.bytes.len(),
        };
        torn_bytes += without_filler(&segment.bytes).len().saturating_sub(end) as u64;
        match segment.first {
            Some(first) if end >= HEADER_BYTES => {
                // A clean shutdown has already synced everything.
                if !matches!(known.last_run, LastRun::Clean(_)) || end < segment.bytes.len() {
                    settle(&segment.path, end).map_err(|error| {
                        Error::io(format_args!("log {}", segment.path.display()), error)
                    })?;
                }
                kept.push(Segment {
                    number: segment.number,
                    first,
                    bytes: end as u64,
                });
            }
            _ => remove(&segment.path)?,
        }
    }
    kept.reverse();
    sync_directory(directory)?;
    // After a power failure, the log may end before the tables do. Continue after the tables.
    let next = expected.max(Lsn(known.persisted.0 + 1));
    if expected < next {
        for segment in kept.drain(..) {
            remove(&segment.path(directory))?;
        }
    }
    Ok(Replayed {
        segments: kept,
        next,
        torn_bytes,
        lost: Vec::new(),
    })
}

fn settle(path: &Path, end: usize) -> std::io::Result<()> {
    let file: File = OpenOptions::new().write(true).open(path)?;
    file.set_len(end as u64)?;
    file.sync_data()
}

fn remove(path: &Path) -> Result<()> {
    fs::remove_file(path).map_err(|error| Error::io(format_args!("log {}", path.display()), error))
}
