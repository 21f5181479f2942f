//! Salvages damaged tables: copies the readable entries to a new table, which replaces the old one in the
//! table list, and reports the key ranges that are lost. Otherwise the damage would block every compaction,
//! and a table with a damaged index would prevent the engine from opening.

use std::fs::{self, File};
use std::io::{self, ErrorKind as IoErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use lsm_tree::coding::Decode;
use lsm_tree::table::block::{BlockType, Header};
use lsm_tree::table::{Scanner, Writer};
use lsm_tree::{Cache, Checksum, CompressionType, InternalValue, Table};
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use super::chunks;
use super::list::{List, Listed};
use super::manifest::FILES;
use super::sstable::write_error;
use super::table_errors::{check_section_count, table_error};
use crate::engine::Lost;
use crate::key::{Bounds, after, all_bounds};
use ringkeep_base::error::{Error, ErrorKind, Result};

/// Consecutive unreadable blocks after which the rest of a table counts as lost.
const PASSED_MAX: usize = 1 << 16;
/// Bytes read at a time.
const CHUNK: usize = 1 << 20;

/// A damaged table after salvage.
#[derive(Debug)]
pub(super) struct SalvagedTable {
    /// Number of the damaged table.
    pub(super) id: u64,
    /// The replacement and its temporary file; `None` if nothing was readable.
    by: Option<(Listed, Draft)>,
    /// The key ranges that could not be read.
    pub(super) lost: Lost,
}

/// The temporary file of a replacement. It is deleted unless it has been moved.
#[derive(Debug)]
pub(super) struct Draft(PathBuf);

impl Draft {
    pub(super) fn new(folder: &Path, id: u64) -> Self {
        Self(folder.join(format!(".tmp-table-{id}")))
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        let _moved = fs::remove_file(&self.0);
    }
}

impl SalvagedTable {
    /// A table of which nothing is left. `whole` bounds its keys.
    fn unreadable(id: u64, place: String, whole: Bounds) -> Self {
        let ranges = vec![whole];
        Self {
            id,
            by: None,
            lost: Lost { place, ranges },
        }
    }

    pub(super) fn replacement_id(&self) -> Option<u64> {
        self.by.as_ref().map(|(listed, _)| listed.id)
    }

    /// Moves the replacement into the table folder, and returns its entry for the list. Can be repeated.
    pub(super) fn enter(&self, folder: &Path) -> Result<Option<Listed>> {
        if let Some((listed, Draft(draft))) = &self.by {
            let to = folder.join(FILES).join(listed.id.to_string());
            match ringkeep_platform::files::rename(draft, &to) {
                // An earlier attempt has moved it.
                Err(error) if error.kind() == IoErrorKind::NotFound && to.exists() => {}
                Err(error) if error.kind() == IoErrorKind::NotFound => {
                    return Err(Error::corrupt(format!("{} is missing", draft.display())));
                }
                moved => moved.map_err(|error| Error::io(to.display(), error))?,
            }
        }
        Ok(self.by.as_ref().map(|(listed, _)| *listed))
    }
}

/// Whether a file exists and matches its checksum.
pub(super) fn is_whole(path: &Path, checksum: u128) -> Result<bool> {
    match checksum_of(path) {
        Ok(found) => Ok(found == checksum),
        Err(error) if error.kind() == IoErrorKind::NotFound => Ok(false),
        Err(error) => Err(Error::io(path.display(), error)),
    }
}

fn checksum_of(path: &Path) -> io::Result<u128> {
    let mut file = File::open(path)?;
    let mut hash = Xxh3::new();
    let mut chunk = vec![0; CHUNK];
    loop {
        match file.read(&mut chunk)? {
            0 => return Ok(hash.digest128()),
            count => hash.update(chunk.get(..count).unwrap_or_default()),
        }
    }
}

/// Salvages a damaged table that is open. Writes the readable entries to `draft`, as table `id`.
pub(super) fn salvage_open(table: &Table, draft: Draft, id: u64) -> Result<SalvagedTable> {
    let range = &table.metadata.key_range;
    let whole = Bounds {
        from: Bytes::copy_from_slice(range.min()),
        to: after(range.max()),
    };
    let place = format!("table {} is damaged", table.path.display());
    if number_in(&table.path)?.is_some_and(|number| number != table.id()) {
        return Ok(SalvagedTable::unreadable(table.id(), place, whole));
    }
    let (blocks, complete) = sound_blocks(&table.path)?;
    if complete {
        let items =
            Scanner::new(&table.path, blocks, CompressionType::None, 0).map_err(table_error)?;
        return write(table.id(), items, whole, place, draft, id);
    }
    write(table.id(), table.range(..), whole, place, draft, id)
}

/// Refuses a table under the name of another one. A salvage would delete it, although it may be the only copy.
pub(super) fn check_names(folder: &Path) -> Result<()> {
    for listed in List::read(folder)?.iter().flat_map(List::tables) {
        let path = folder.join(FILES).join(listed.id.to_string());
        if let Some(other) = number_in(&path)?.filter(|number| *number != listed.id) {
            return Err(Error::corrupt(format!(
                "the file {} contains table {other}: put the right file back, or move this one elsewhere",
                path.display()
            )));
        }
    }
    Ok(())
}

/// Salvages all tables that cannot be opened, and updates the table list.
///
/// # Errors
/// `Io`, `StorageFull`; the table list is unchanged then.
pub(super) fn mend_closed(folder: &Path, skipped_numbers: u64) -> Result<Vec<Lost>> {
    let Some(mut list) = List::read(folder)? else {
        return Ok(Vec::new());
    };
    let files = folder.join(FILES);
    let mut next = list.next_table.wrapping_add(skipped_numbers);
    let mut salvaged = Vec::new();
    for listed in list.tables() {
        let path = files.join(listed.id.to_string());
        if number_in(&path)?.is_some() {
            continue;
        }
        let place = format!("table {} is damaged and cannot be opened", path.display());
        let (blocks, complete) = sound_blocks(&path)?;
        if blocks == 0 {
            salvaged.push(SalvagedTable::unreadable(listed.id, place, all_bounds()));
            continue;
        }
        let items = Scanner::new(&path, blocks, CompressionType::None, 0).map_err(table_error)?;
        // The file ends in unreadable data, so all keys after the last readable one count as lost.
        let end = (!complete).then(|| Err(lsm_tree::Error::Unrecoverable));
        salvaged.push(write(
            listed.id,
            items.chain(end),
            all_bounds(),
            place,
            Draft::new(folder, next),
            next,
        )?);
        next += 1;
    }
    for salvaged in &salvaged {
        list.replace(salvaged.id, salvaged.enter(folder)?);
    }
    list.number += 1;
    list.next_table = next;
    list.write(folder)?;
    Ok(salvaged.into_iter().map(|salvaged| salvaged.lost).collect())
}

/// The number that a table was written with, or `None` if its file cannot be opened.
fn number_in(path: &Path) -> Result<Option<u64>> {
    let cache = Arc::new(Cache::with_capacity_bytes(0));
    let global_seqno = 0;
    let tree_id = 0;
    // Pinning reads the filter and the index, so that damage in them shows.
    let pins_filter = true;
    let pins_index = true;
    let recover = |()| {
        Table::recover(
            path.to_owned(),
            Checksum::from_raw(0),
            global_seqno,
            tree_id,
            cache,
            None,
            pins_filter,
            pins_index,
        )
    };
    match check_section_count(path).and_then(recover) {
        Ok(table) => Ok(Some(table.id())),
        Err(lsm_tree::Error::Io(error)) if error.kind() == IoErrorKind::NotFound => Ok(None),
        Err(error) => match table_error(error) {
            error if error.kind() == ErrorKind::Corruption => Ok(None),
            error => Err(error),
        },
    }
}

/// Counts the valid data blocks at the start of a table. Also returns whether these are all of its data
/// blocks. Blocks can only be found in order: each header contains the length that leads to the next one.
fn sound_blocks(path: &Path) -> Result<(usize, bool)> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == IoErrorKind::NotFound => return Ok((0, false)),
        read => read.map_err(|error| Error::io(path.display(), error))?,
    };
    let mut rest = &bytes[..];
    let mut count = 0;
    while let Ok(header) = Header::decode_from(&mut &rest[..]) {
        if header.block_type != BlockType::Data {
            return Ok((count, true));
        }
        let length = usize::try_from(header.data_length).unwrap_or(usize::MAX);
        let block = rest
            .get(Header::serialized_len()..)
            .and_then(|rest| rest.split_at_checked(length));
        let Some((data, behind)) = block else { break };
        if xxh3_128(data) != header.checksum.into_u128() {
            break;
        }
        rest = behind;
        count += 1;
    }
    Ok((count, false))
}

/// Copies the readable entries to a new table and records the gaps. `whole` bounds the table's keys.
fn write(
    damaged: u64,
    items: impl Iterator<Item = lsm_tree::Result<InternalValue>>,
    whole: Bounds,
    place: String,
    draft: Draft,
    id: u64,
) -> Result<SalvagedTable> {
    let mut writer = Writer::new(draft.0.clone(), id, 0).map_err(write_error)?;
    ringkeep_platform::files::inherit_owner(&draft.0);
    let mut ranges = Vec::new();
    let mut from = whole.from;
    // Unreadable blocks since the last whole value, which ends before `from`.
    let mut passed = 0;
    // The chunks of one value. It is lost if any of them is.
    let mut value: Vec<InternalValue> = Vec::new();
    for item in items {
        match item.map_err(table_error) {
            Ok(item) => {
                if chunks::is_first(&item) {
                    value.clear();
                } else if !value
                    .last()
                    .is_some_and(|last| chunks::continues(last, &item))
                {
                    continue;
                }
                value.push(item.clone());
                if chunks::bytes_after(&item) > 0 {
                    continue;
                }
                let key = &item.key.user_key;
                if passed > 0 {
                    ranges.push(Bounds {
                        from: from.clone(),
                        to: Bytes::copy_from_slice(key),
                    });
                }
                from = after(key);
                passed = 0;
                for chunk in value.drain(..) {
                    writer.write(chunk).map_err(write_error)?;
                }
            }
            Err(error) if error.kind() == ErrorKind::Corruption && passed < PASSED_MAX => {
                passed += 1;
            }
            Err(error) if error.kind() == ErrorKind::Corruption => break,
            Err(error) => return Err(error),
        }
    }
    if passed > 0 {
        ranges.push(Bounds { from, to: whole.to });
    }
    let written = writer.finish().map_err(write_error)?;
    let by = written.map(|(id, checksum)| (Listed::new(id, checksum.into_u128()), draft));
    Ok(SalvagedTable {
        id: damaged,
        by,
        lost: Lost { place, ranges },
    })
}
