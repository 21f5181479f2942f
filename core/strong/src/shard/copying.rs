//! The part of a catch-up in which a replica gets keys of a range that it has never used. Their records go straight into a
//! table. Later changes of them go through the log, and hide those of the table.
//!
//! On disk, the range of a table has no position until the table is added. So after a crash, the leader compares it.

use bytes::Bytes;

use super::{Shard, State};
use crate::keys;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::planted;
use ringkeep_ring::shard::ShardId;
use ringkeep_storage::key::{Bounds, after};
use ringkeep_storage::{Batch, Engine, TableWriter};
use ringkeep_wire::strong::Section;

/// The table of a replica.
#[derive(Default, Debug)]
pub(super) enum Copying {
    #[default]
    No,
    Writing(Box<Table>),
    /// The engine is adding it. The records must not change meanwhile.
    Adding,
}

/// A table with the keys from `from` up to the last section.
#[derive(Debug)]
pub(crate) struct Table {
    writer: Box<dyn TableWriter>,
    from: Bytes,
    /// The progress of the replica with this table.
    pub(super) sections: Vec<Section>,
}

impl Table {
    /// The key from which the replica has nothing.
    pub(super) fn end(&self) -> &Bytes {
        self.sections.last().map_or(&self.from, |last| &last.from)
    }

    /// The same after a page with these records.
    pub(super) fn end_after(&self, records: &[(Bytes, Option<Bytes>)]) -> Bytes {
        let end = records.last().map(|(last, _)| after(last));
        end.unwrap_or_default().max(self.end().clone())
    }

    pub(super) fn is_full(&self) -> bool {
        self.writer.is_full()
    }
}

impl Copying {
    pub(super) fn table(&self) -> Option<&Table> {
        match self {
            Self::Writing(table) => Some(table),
            Self::No | Self::Adding => None,
        }
    }

    /// Takes the table that is being written, and goes on to `next`. Without one, nothing changes.
    pub(super) fn take_table(&mut self, next: Self) -> Option<Box<Table>> {
        match std::mem::replace(self, next) {
            Self::Writing(table) => Some(table),
            other => {
                *self = other;
                None
            }
        }
    }

    pub(super) fn check_not_adding(&self) -> Result<()> {
        if let Self::Adding = self {
            return Err(Error::new(
                ErrorKind::QuorumUnavailable,
                "the replica is still storing a part of its copy",
            ));
        }
        Ok(())
    }
}

impl State {
    /// The table for the page that brings a replica with these sections up to the key `to`. `None` if it takes the log.
    pub(super) fn table_for(
        &mut self,
        id: ShardId,
        sections: &[Section],
        to: &Bytes,
        engine: &dyn Engine,
    ) -> Option<Box<Table>> {
        if let Some(table) = self.copying.take_table(Copying::No) {
            return Some(table);
        }
        let last = sections
            .last()
            .filter(|last| last.position.is_none() && last.from < *to)?;
        let generation = self.hard_state.generation;
        let range = Bounds {
            from: keys::record(id, generation, &last.from),
            to: keys::records(id, generation).to,
        };
        if !engine.is_unused(&range).ok()? {
            return None;
        }
        Some(Box::new(Table {
            writer: engine.table_writer(range)?,
            from: Bytes::copy_from_slice(&last.from),
            sections: sections.to_vec(),
        }))
    }

    /// Stores a page that leads to these sections. After an error, the table is gone.
    pub(super) fn copy_page(
        &mut self,
        id: ShardId,
        mut table: Box<Table>,
        records: &[(Bytes, Option<Bytes>)],
        sections: &[Section],
        engine: &dyn Engine,
    ) -> Result<()> {
        let (changed, new) =
            records.split_at(records.partition_point(|(key, _)| key < table.end()));
        let mut batch = self.page_batch(id, changed, engine);
        for (key, record) in new {
            if let Some(record) = record {
                keys::index_record(&mut batch, id, &self.has_expiries, key, record);
                table.writer.put(
                    keys::record(id, self.hard_state.generation, key),
                    record.clone(),
                )?;
            }
        }
        let mut stored = sections.to_vec();
        stored.retain(|section| section.from < table.from);
        stored.push(Section {
            from: table.from.clone(),
            position: None,
        });
        planted!(CopyOutlivesItsTable => let stored = sections.to_vec());
        self.store_sections(id, batch, stored, engine)?;
        table.sections = sections.to_vec();
        self.copying = Copying::Writing(table);
        Ok(())
    }
}

impl Shard {
    /// Adds the table of an answer to the engine. It must run to its end, because the replica takes no pages until then.
    ///
    /// # Errors
    /// Errors from the storage engine. The catch-up then continues at the start of the table.
    pub(crate) async fn add_table(&self, table: Box<Table>, engine: &dyn Engine) -> Result<()> {
        let Table {
            writer, sections, ..
        } = *table;
        let added = writer.finish().await;
        let mut state = self.writable()?;
        state.copying = Copying::No;
        // Damage has made the earlier pages void.
        if !state.is_partial() {
            return added;
        }
        let stored = added.and_then(|()| {
            state.store_sections(self.id, Batch::new().freeing_space(), sections, engine)
        });
        stored.inspect_err(|_| state.reported = None)
    }
}
