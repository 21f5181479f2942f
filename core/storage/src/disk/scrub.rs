//! The scrub reads all tables again and again, slowly, and compares them with their checksums. So damage is found
//! while other owners still have the data, even on a replica that nobody reads. It continues after a restart.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::time::Duration;

use xxhash_rust::xxh3::Xxh3;

use super::sstable::Sstable;
use super::tables::Tables;
use ringkeep_platform::machine::is_exhaustion;

/// How often the scrub reads on, and the deletes in the memtable are weighed.
pub(super) const TICK: Duration = Duration::from_secs(5);

/// The longest time for a pass over all tables.
const PASS_TIME_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// The least bytes that a step reads. Small databases are checked more often.
const STEP_BYTES_MIN: u64 = 1 << 20;
/// The file with the position, in the table folder.
const POSITION: &str = "scrub";

/// The position of the scrub. A pass goes from the newest table to the oldest, so new tables do not prolong it.
pub(super) struct Scrub {
    /// The tables with this number and above are checked.
    checked: u64,
    begun: Option<PartlyRead>,
}

/// A table whose bytes before `offset` are in `hash`.
struct PartlyRead {
    id: u64,
    offset: u64,
    hash: Xxh3,
}

impl Scrub {
    /// Continues where the last run has ended.
    pub(super) fn resume(tables: &Tables) -> Self {
        let stored = fs::read_to_string(tables.folder.join(POSITION)).ok();
        Self {
            checked: stored
                .and_then(|text| text.parse().ok())
                .unwrap_or(u64::MAX),
            begun: None,
        }
    }

    /// Reads the share of one `TICK`. Returns the number of a table that seems damaged, or cannot be read.
    pub(super) fn step(&mut self, tables: &Tables) -> Option<u64> {
        let view = tables.view();
        let before = self.checked;
        let mut budget =
            (view.bytes / (PASS_TIME_MAX.as_secs() / TICK.as_secs())).max(STEP_BYTES_MIN);
        let mut damaged = None;
        while budget > 0 && damaged.is_none() {
            let begun = self
                .begun
                .as_ref()
                .and_then(|begun| view.iter().find(|table| table.id() == begun.id));
            let next = || {
                view.iter()
                    .filter(|table| table.id() < self.checked)
                    .max_by_key(|table| table.id())
            };
            let Some(table) = begun.or_else(next) else {
                self.checked = u64::MAX;
                break;
            };
            let is_whole = match self.read(table, &mut budget) {
                Ok(None) => break,
                Ok(Some(checksum)) => checksum == table.table.checksum().into_u128(),
                // A lack of file descriptors or memory says nothing about the table.
                Err(error) => is_exhaustion(&error),
            };
            self.checked = table.id();
            if !is_whole {
                damaged = Some(table.id());
            }
        }
        if self.checked != before && damaged.is_none() && !tables.home().is_replaced() {
            // Without the file, the next run starts a new pass.
            let path = tables.folder.join(POSITION);
            let _lost = fs::write(&path, self.checked.to_string());
            ringkeep_platform::files::inherit_owner(&path);
        }
        damaged
    }

    /// Reads on in a table, at most `budget` bytes. Returns its checksum at the end of the file.
    fn read(&mut self, table: &Sstable, budget: &mut u64) -> io::Result<Option<u128>> {
        let mut begun = match self.begun.take() {
            Some(begun) if begun.id == table.id() => begun,
            _ => PartlyRead {
                id: table.id(),
                offset: 0,
                hash: Xxh3::new(),
            },
        };
        let mut file = File::open(&*table.table.path)?;
        let mut chunk = vec![0; 64 << 10];
        file.seek(SeekFrom::Start(begun.offset))?;
        while *budget > 0 {
            let count = file.read(&mut chunk)?;
            if count == 0 {
                return Ok(Some(begun.hash.digest128()));
            }
            let (filled, _) = chunk.split_at(count);
            begun.hash.update(filled);
            begun.offset += count as u64;
            *budget = budget.saturating_sub(count as u64);
        }
        self.begun = Some(begun);
        Ok(None)
    }
}
