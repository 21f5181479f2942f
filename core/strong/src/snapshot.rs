//! Snapshots of whole shards, which backups read page by page. The leader takes one between two transactions, and
//! answers like any read: once that state is committed. Writers do not wait for the pages.

use std::iter::Peekable;
use std::time::Duration;

use super::StrongDeps;
use super::keys;
use super::record::Record;
use super::shard::State;
use ringkeep_base::budget;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::Result;
use ringkeep_base::ids::Time;
use ringkeep_base::sync::Mutex;
use ringkeep_commands::{FoundValue, Outcome, Reply};
use ringkeep_ring::shard::ShardId;
use ringkeep_storage::engine::Snapshot;
use ringkeep_wire::listing::Listed;

/// The most keys and bytes in a page. A larger value has its own. It fits into the smallest frame.
const PAGE: (usize, usize) = (4_096, 512 << 10);
/// The most open snapshots of a node. Another one replaces the one that was read least recently.
const OPEN_MAX: usize = 4;
/// How long a snapshot waits for the request of its next page.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The unread rest of a snapshot.
struct Open {
    shard: ShardId,
    cursor: Time,
    records: Peekable<Snapshot>,
    expires: Deadline,
}

/// The open snapshots of a node, least recently read first.
#[derive(Default)]
pub(crate) struct Snapshots(Mutex<Vec<Open>>);

impl std::fmt::Debug for Snapshots {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Snapshots").finish_non_exhaustive()
    }
}

impl Snapshots {
    /// Frees the snapshots whose reader has gone.
    pub(crate) fn expire(&self) {
        self.0.lock().retain(|open| !open.expires.passed());
    }

    fn take(&self, shard: ShardId, cursor: Time) -> Option<Peekable<Snapshot>> {
        let mut snapshots = self.0.lock();
        let index = snapshots
            .iter()
            .position(|open| (open.shard, open.cursor) == (shard, cursor))?;
        Some(snapshots.remove(index).records)
    }

    fn keep(&self, open: Open) {
        let mut snapshots = self.0.lock();
        if snapshots.len() == OPEN_MAX {
            snapshots.remove(0);
        }
        snapshots.push(open);
    }

    /// Runs `Command::Snapshot`. The caller holds the lock of the shard.
    pub(crate) fn read(
        &self,
        shard: ShardId,
        state: &State,
        cursor: Time,
        deps: &StrongDeps,
    ) -> Result<Outcome> {
        budget::take(2 * PAGE.1)?;
        let mut records = if cursor == Time(0) {
            let bounds = keys::records(shard, state.hard_state.generation);
            deps.engine.snapshot(&bounds.from, &bounds.to)?.peekable()
        } else if let Some(records) = self.take(shard, cursor) {
            records
        } else {
            return Ok(Outcome::Refused {
                index: 0,
                found: None,
            });
        };
        let mut page = Listed::default();
        let mut bytes = 0;
        while let Some(item) = records.next_if(|item| {
            bytes += item
                .as_ref()
                .map_or(0, |(key, record)| key.len() + record.len());
            page.items.is_empty() || page.items.len() < PAGE.0 && bytes <= PAGE.1
        }) {
            let (key, record) = item?;
            page.items
                .push((keys::user_key(key), Record::decode(&record)?.into_found()));
        }
        page.more = records.peek().is_some();
        // Each page has a new cursor, so that a repeated request cannot skip a page.
        let cursor = Time(deps.env.random() >> 1 | 1);
        if page.more {
            self.keep(Open {
                shard,
                cursor,
                records,
                expires: deps.env.deadline(IDLE_TIMEOUT),
            });
        }
        let found = FoundValue {
            version: cursor,
            expires: None,
            value: page.encode(),
        };
        Ok(Outcome::Done {
            version: None,
            replies: [Reply::Value(found)].into(),
        })
    }
}
