//! The table list: which files are tables, their order in the levels, and the last batch in them. The section with
//! the levels has the format of `lsm-tree`.

use std::fs;
use std::io::{Cursor, ErrorKind as IoErrorKind, Write};
use std::path::Path;

use xxhash_rust::xxh3::xxh3_128;

use super::directory::write_whole;
use crate::engine::Lsn;
use ringkeep_base::error::{Error, Result};

/// The file with the list.
const CURRENT: &str = "current";
/// Before the list come its number, its checksum, and the checksum type.
const HEADER_BYTES: usize = 8 + 16 + 1;
/// Section of the list that contains the tables.
const TABLES: &[u8] = b"tables";
/// Section with the last flushed batch and the next table number, then the garbage of each table and whether it is
/// counted. All are 64-bit numbers.
const STATE: &[u8] = b"state";
/// Size of a table entry: table number, checksum type, checksum, and eight unused bytes.
const ENTRY_BYTES: usize = 8 + 1 + 16 + 8;

/// One table in the list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Listed {
    /// Table number; also the file name.
    pub(super) id: u64,
    /// The xxh3-128 checksum of the file.
    pub(super) checksum: u128,
    /// See `Sstable`.
    pub(super) garbage: u64,
    pub(super) is_counted: bool,
}

impl Listed {
    pub(super) fn new(id: u64, checksum: u128) -> Self {
        Self {
            id,
            checksum,
            garbage: 0,
            is_counted: false,
        }
    }
}

/// A decoded table list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct List {
    pub(super) number: u64,
    /// The last batch in the tables.
    pub(super) flushed: Lsn,
    /// No table has ever had this number or a greater one.
    pub(super) next_table: u64,
    /// Levels, then runs (newest first), then tables (in key order).
    pub(super) levels: Vec<Vec<Vec<Listed>>>,
}

impl List {
    /// Reads the current list. Returns `None` if there has never been one.
    ///
    /// # Errors
    /// `Corruption` naming the damaged or missing file, `Io`.
    pub(super) fn read(folder: &Path) -> Result<Option<Self>> {
        let Some(raw) = read_raw(folder)? else {
            return Ok(None);
        };
        let damaged = || {
            Error::corrupt(format!(
                "the list of tables in {} is damaged",
                folder.display()
            ))
        };
        let (number, content) = check(&raw).ok_or_else(damaged)?;
        let archive = sfa::Reader::from_reader(&mut Cursor::new(content)).map_err(|_| damaged())?;
        let section = |name: &[u8]| {
            let section = archive
                .toc()
                .iter()
                .find(|section| section.name() == name)?;
            let start = usize::try_from(section.pos()).ok()?;
            let length = usize::try_from(section.len()).ok()?;
            content.get(start..)?.get(..length)
        };
        let mut levels = section(TABLES).and_then(decode).ok_or_else(damaged)?;
        let (words, _) = section(STATE).ok_or_else(damaged)?.as_chunks::<8>();
        let mut state = words.iter().copied().map(u64::from_le_bytes);
        let mut next = || state.next().unwrap_or(0);
        let flushed = Lsn(next());
        let mut next_table = next();
        for table in levels.iter_mut().flatten().flatten() {
            table.garbage = next();
            table.is_counted = next() != 0;
            next_table = next_table.max(table.id.saturating_add(1));
        }
        Ok(Some(Self {
            number,
            flushed,
            next_table,
            levels,
        }))
    }

    /// All tables, newest first.
    pub(super) fn tables(&self) -> impl Iterator<Item = &Listed> {
        self.levels.iter().flatten().flatten()
    }

    /// Replaces a table by another one, or removes it.
    pub(super) fn replace(&mut self, id: u64, by: Option<Listed>) {
        for level in &mut self.levels {
            for run in level.iter_mut() {
                if let Some(at) = run.iter().position(|table| table.id == id) {
                    run.splice(at..=at, by);
                }
            }
            level.retain(|run| !run.is_empty());
        }
    }

    /// Makes this list the current one. Durable on return.
    ///
    /// # Errors
    /// `Io`, `StorageFull`; the previous list stays current.
    pub(super) fn write(&self, folder: &Path) -> Result<()> {
        let fault = |error| {
            Error::io(
                format_args!("the list of tables in {}", folder.display()),
                error,
            )
        };
        let mut archive = sfa::Writer::from_writer(Cursor::new(Vec::new()));
        let garbage = self
            .tables()
            .flat_map(|table| [table.garbage, table.is_counted.into()]);
        let state = [self.flushed.0, self.next_table]
            .into_iter()
            .chain(garbage)
            .flat_map(u64::to_le_bytes);
        for (name, bytes) in [(TABLES, encode(&self.levels)), (STATE, state.collect())] {
            archive.start(name).map_err(fault)?;
            archive.write_all(&bytes).map_err(fault)?;
        }
        let content = archive
            .into_inner()
            .map_err(|error| fault(std::io::Error::other(error)))?
            .into_inner();
        let mut raw = Vec::with_capacity(HEADER_BYTES + content.len());
        raw.extend_from_slice(&self.number.to_le_bytes());
        raw.extend_from_slice(&xxh3_128(&content).to_le_bytes());
        // The checksum type: xxh3.
        raw.push(0);
        raw.extend_from_slice(&content);
        write_raw(folder, &raw)
    }
}

/// Reads the file with the list, if it exists.
pub(super) fn read_raw(folder: &Path) -> Result<Option<Vec<u8>>> {
    let path = folder.join(CURRENT);
    match fs::read(&path) {
        Ok(raw) => Ok(Some(raw)),
        Err(error) if error.kind() == IoErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::io(path.display(), error)),
    }
}

/// Verifies a raw list. Returns its number and content, or `None` if it is damaged.
pub(super) fn check(raw: &[u8]) -> Option<(u64, &[u8])> {
    let (current, content) = raw.split_at_checked(HEADER_BYTES)?;
    let number = u64::from_le_bytes(*current.first_chunk()?);
    let checksum = u128::from_le_bytes(*current.get(8..)?.first_chunk()?);
    (current.last() == Some(&0) && xxh3_128(content) == checksum).then_some((number, content))
}

/// Replaces the list atomically. Durable on return.
pub(super) fn write_raw(folder: &Path, raw: &[u8]) -> Result<()> {
    write_whole(folder, CURRENT, raw)
}

fn decode(bytes: &[u8]) -> Option<Vec<Vec<Vec<Listed>>>> {
    let (count, mut rest) = bytes.split_first()?;
    let mut levels = Vec::new();
    for _ in 0..*count {
        let (runs, after) = rest.split_first()?;
        rest = after;
        let mut level = Vec::new();
        for _ in 0..*runs {
            let (tables, after) = rest.split_first_chunk::<4>()?;
            rest = after;
            let mut run = Vec::new();
            for _ in 0..u32::from_le_bytes(*tables) {
                let (entry, after) = rest.split_first_chunk::<ENTRY_BYTES>()?;
                rest = after;
                let checksum = u128::from_le_bytes(*entry.get(9..)?.first_chunk()?);
                run.push(Listed::new(
                    u64::from_le_bytes(*entry.first_chunk()?),
                    checksum,
                ));
            }
            level.push(run);
        }
        levels.push(level);
    }
    rest.is_empty().then_some(levels)
}

fn encode(levels: &[Vec<Vec<Listed>>]) -> Vec<u8> {
    let byte = |count: usize| u8::try_from(count).expect("levels and runs are bounded below 256");
    let mut bytes = vec![byte(levels.len())];
    for level in levels {
        bytes.push(byte(level.len()));
        for run in level {
            let tables =
                u32::try_from(run.len()).expect("a run has fewer than four billion tables");
            bytes.extend_from_slice(&tables.to_le_bytes());
            for table in run {
                bytes.extend_from_slice(&table.id.to_le_bytes());
                bytes.push(0);
                bytes.extend_from_slice(&table.checksum.to_le_bytes());
                bytes.extend_from_slice(&[0; 8]);
            }
        }
    }
    bytes
}
