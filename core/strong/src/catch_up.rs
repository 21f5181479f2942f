//! Builds the pages for a follower that one update cannot bring up to date. Each page brings all keys before some
//! key to the leader's present position, and the follower stores it in place. For each section of its keys, the
//! follower knows the position that they have. So any leader can continue:
//!
//! - If it knows which keys have changed since that position, it sends their records.
//! - Otherwise it compares hashes and sends what differs. For an empty replica, that is a copy.
//!
//! `docs/decisions/0046-catch-up.md` explains why this is safe.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::backlog::{self, RECORD_BYTES};
use super::message_size::{MESSAGE_BYTES, bytes_of};
use super::source::{Part, Records, Source};
use super::{changed, keys};
use ringkeep_base::CollectMap;
use ringkeep_base::error::Result;
use ringkeep_base::planted;
use ringkeep_ring::shard::{Position, ShardId};
use ringkeep_storage::Engine;
use ringkeep_storage::key::{after, prefix_bounds};
use ringkeep_wire::strong::{BatchInfo, Digest, Page, Progress};

/// The size of a page: small enough not to delay other requests.
pub(crate) const PAGE_BYTES: usize = 128 << 10;
/// The same if requests wait for the catch-up.
const URGENT_PAGE_BYTES: usize = 1 << 20;

/// The size of the pages of a catch-up.
fn page_bytes(urgent: bool) -> usize {
    if urgent {
        URGENT_PAGE_BYTES
    } else {
        PAGE_BYTES
    }
}

/// The keys from `from` to just before `end`. `None` is after all keys.
#[derive(Clone, Copy)]
struct Range<'a> {
    from: &'a Bytes,
    end: Option<&'a Bytes>,
}

impl Range<'_> {
    fn contains(&self, key: &[u8]) -> bool {
        **self.from <= *key && self.end.is_none_or(|end| *key < **end)
    }
}

/// Entries by the user's key, and the key at which a scan has stopped before the end of its range.
type Scanned = (Vec<(Bytes, Bytes)>, Option<Bytes>);

/// Reads about one page of the entries whose engine keys have this prefix.
fn scan(prefix: &Bytes, range: Range<'_>, bytes: usize, engine: &dyn Engine) -> Result<Scanned> {
    let engine_key = |key: &Bytes| Bytes::from([&**prefix, key].concat());
    let end = range
        .end
        .map_or_else(|| prefix_bounds(prefix).to, engine_key);
    let page = engine.scan(
        &engine_key(range.from),
        &end,
        bytes / (2 * RECORD_BYTES),
        bytes,
    )?;
    let stop = match page.items.last() {
        Some((key, _)) if page.more => Some(keys::user_key(after(key))),
        _ => None,
    };
    let items = page
        .items
        .into_iter()
        .map(|(key, value)| (keys::user_key(key), value))
        .collect();
    Ok((items, stop.filter(|stop| range.contains(stop))))
}

/// The hashes of about one page of a replica's records.
pub(crate) fn digest(
    id: ShardId,
    generation: u64,
    from: Bytes,
    urgent: bool,
    engine: &dyn Engine,
) -> Result<Digest> {
    let range = Range {
        from: &from,
        end: None,
    };
    let (items, stop) = scan(
        &keys::record(id, generation, &[]),
        range,
        page_bytes(urgent),
        engine,
    )?;
    let hashes = items
        .iter()
        .map(|(key, record)| (Bytes::copy_from_slice(key), xxh3_64(record)))
        .collect();
    Ok(Digest {
        from,
        hashes,
        more: stop.is_some(),
    })
}

/// The records of a page so far.
struct Builder<'a> {
    source: &'a Source<'a>,
    records: Records,
    bytes: usize,
    page_bytes: usize,
    /// The most bytes that fit into a message. A single record always does.
    bytes_max: usize,
}

impl Source<'_> {
    /// The page that follows a follower's progress. `since` is the last position that both may share.
    pub(crate) fn page(&self, progress: &Progress, since: Position, urgent: bool) -> Result<Part> {
        let bytes_max = self.bytes_max;
        let page_bytes = page_bytes(urgent);
        let mut builder = Builder {
            source: self,
            records: Records::new(),
            bytes: 0,
            page_bytes,
            bytes_max,
        };
        let mut page = Page {
            token: progress.token,
            urgent,
            ..Page::default()
        };
        for (index, section) in progress.sections.iter().enumerate() {
            let range = Range {
                from: &section.from,
                end: progress.sections.get(index + 1).map(|next| &next.from),
            };
            let known = section
                .position
                .filter(|position| self.state.knows_changes_since(*position));
            page.compare = known.is_none();
            let digest = progress
                .digest
                .as_ref()
                .filter(|digest| digest.from == section.from);
            page.to = match (known, digest) {
                (Some(position), _) => builder.add_changed(range, position, &progress.diverged)?,
                (None, Some(digest)) => builder.add_different(range, digest)?,
                // The page ends here, and `compare` asks the follower for the hashes of this section.
                (None, None) => Some(section.from.clone()),
            };
            if page.to.is_some() {
                break;
            }
        }
        planted!(AdoptsPartOfACopy if !builder.records.is_empty() => page.to = None);
        let backlog = &self.state.backlog;
        let position = backlog.position();
        let records = builder.records;
        let mut part = Part {
            since,
            position,
            page: None,
            batches: Default::default(),
            records,
        };
        if page.to.is_none() {
            // The follower continues with the leader's last batches. They get half of the room, and outcomes the rest.
            let room = bytes_max.saturating_sub(builder.bytes) / 2;
            part.since = backlog.tail(room.min(MESSAGE_BYTES));
            part.batches = backlog.later_than(part.since.version).cloned().collect();
            let mut bytes = 0;
            let fits = |info: &_| {
                bytes += backlog::bytes_of(info);
                bytes <= room
            };
            page.outcomes = self
                .state
                .outcomes
                .until(part.since.version)
                .take_while(fits)
                .collect();
        }
        Ok(Part {
            page: Some(Box::new(page)),
            ..part
        })
    }
}

impl Builder<'_> {
    /// Adds a record. Returns its key if it does not fit.
    fn add(&mut self, record: (Bytes, Option<Bytes>)) -> Result<(), Bytes> {
        if !self.records.is_empty() && self.bytes + bytes_of(&record) > self.bytes_max {
            return Err(record.0);
        }
        self.bytes += bytes_of(&record);
        self.records.push(record);
        Ok(())
    }

    /// Adds the keys of a range that have changed since a position. Returns where the page ends, if in this range.
    fn add_changed(
        &mut self,
        range: Range<'_>,
        since: Position,
        diverged: &[Bytes],
    ) -> Result<Option<Bytes>> {
        let Source {
            id, state, engine, ..
        } = *self.source;
        let mut listed = Vec::new();
        let mut stop = None;
        let mut enough = self.bytes_max;

        if state.backlog.since(since).is_none() {
            let prefix = keys::changed(id, state.hard_state.generation, &[]);
            (listed, stop) = scan(&prefix, range, self.page_bytes, engine)?;
            enough = self.bytes + self.page_bytes;
        }
        let listed = listed
            .iter()
            .filter(|(_, entry)| changed::version_of(entry) > since.version);
        let recent = state
            .backlog
            .later_than(since.version)
            .flat_map(BatchInfo::keys);
        let changed_keys = listed
            .map(|(key, _)| key)
            .chain(diverged)
            .map(|key| &**key)
            .chain(recent);
        let range = Range {
            end: stop.as_ref().or(range.end),
            ..range
        };
        let in_range: BTreeSet<_> = changed_keys.filter(|key| range.contains(key)).collect();
        for key in in_range {
            if self.bytes >= enough || self.add(self.source.read(key)?).is_err() {
                return Ok(Some(Bytes::copy_from_slice(key)));
            }
        }
        Ok(stop)
    }

    /// Adds the keys of a range whose hashes differ. Returns where the page ends, if in this range.
    fn add_different(&mut self, range: Range<'_>, digest: &Digest) -> Result<Option<Bytes>> {
        let Source {
            id, state, engine, ..
        } = *self.source;
        let last = match digest.hashes.last() {
            Some((key, _)) if digest.more => Some(after(key)),
            _ => None,
        };
        let last = last.filter(|last| range.contains(last));
        let range = Range {
            end: last.as_ref().or(range.end),
            ..range
        };
        let (own, stop) = scan(
            &keys::record(id, state.hard_state.generation, &[]),
            range,
            self.page_bytes,
            engine,
        )?;
        let range = Range {
            end: stop.as_ref().or(range.end),
            ..range
        };
        let mut theirs: BTreeMap<_, _> = digest
            .hashes
            .iter()
            .filter(|(key, _)| range.contains(key))
            .cloned()
            .collect_map();
        let differs = |(key, record): &(Bytes, Bytes)| {
            theirs
                .remove(key)
                .is_none_or(|hash| hash != xxh3_64(record))
        };
        let mut different: Vec<_> = own
            .into_iter()
            .filter(differs)
            .map(|(key, record)| (key, Some(record)))
            .collect();
        if !theirs.is_empty() {
            different.extend(theirs.into_keys().map(|key| (key, None)));
            different.sort();
        }
        self.records.reserve(different.len());
        for record in different {
            if let Err(key) = self.add(record) {
                return Ok(Some(key));
            }
        }
        Ok(stop.or(last))
    }
}
