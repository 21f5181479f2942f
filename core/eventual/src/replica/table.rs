//! Tables for the first copy of a partition. Nothing is merged: a record that the copy gets in any other way hides that of
//! the table. So the copy is complete only after a comparison with its source.

use bytes::Bytes;

use super::Replica;
use ringkeep_base::error::Result;
use ringkeep_base::ids::{BucketId, CopyNumber, PartitionId, Time};
use ringkeep_causality::encoding;
use ringkeep_storage::TableWriter;
use ringkeep_storage::key::{bucket_bounds, data_key};

/// A table with records of one bucket.
#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) writer: Box<dyn TableWriter>,
    pub(crate) bucket: BucketId,
    partition: PartitionId,
    generation: CopyNumber,
}

impl Replica {
    /// Begins a table. `None` if the records have to be merged instead. Call `end_tables` after the last one.
    pub(crate) fn begin_table(&self, partition: PartitionId, bucket: BucketId) -> Option<Table> {
        let open = self.open_copy(partition.into()).ok()?;
        let generation = open.state.generation;
        let writer = self
            .engine
            .table_writer(bucket_bounds(partition, generation, bucket))?;
        // From now on, a drop of the bucket ends the table.
        self.retired.check(bucket).ok()?;
        self.trees.begin_tables(partition, generation).ok()?;
        Some(Table {
            writer,
            bucket,
            partition,
            generation,
        })
    }

    /// Adds sorted records that were read at this time. Returns false if that was too long ago.
    pub(crate) fn extend_table(
        &self,
        table: &mut Table,
        records: Vec<(Bytes, Bytes)>,
        captured: Time,
    ) -> Result<bool> {
        if self.clock.check_age(captured).is_err() {
            return Ok(false);
        }
        for (key, record) in records {
            self.sibling_stats()
                .note(encoding::merge(None, &record)?.siblings);
            table.writer.put(
                data_key(table.partition, table.generation, table.bucket, &key),
                record,
            )?;
        }
        Ok(true)
    }

    /// Lets the Merkle trees and the collection of tombstones find the records of the tables. Returns false if there was none.
    pub(crate) fn end_tables(&self, partition: PartitionId) -> bool {
        // A write that has not seen a table must not count in the new trees.
        self.locks.pass_all();
        let has_tables = self.trees.end_tables(partition);
        if has_tables {
            self.gc_schedule.expect_due(partition, 0);
        }
        has_tables
    }
}
