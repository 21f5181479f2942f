//! A collection while a command uses it. Its head holds the roots of two trees, so a small one is a single record.
//!
//! The *sequence* has the elements of a list, the entries of a stream, or the members of a sorted set by score. The
//! *names* have the fields of a hash, or the members of a set or sorted set. They sort by their hash, which is the
//! cursor of a scan.

use std::ops::Range;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::arguments::index;
use super::context::{Context, topic};
use super::tree::{ENTRY_WORK, Entry, Page, Pager, Reader, damaged, put_number};
use ringkeep_base::error::Result;
use ringkeep_commands::collections::{Pages, Type, release_pages, split_head, wrong_type};
use ringkeep_commands::{Call, Done, Expiry, Reply, Stop, View, unpack};

/// How often the leader checks that the pages of a collection still belong to its key, in milliseconds. Only `SET`
/// and the like replace a head without releasing its pages, because they do not read it.
const CHECK_INTERVAL_MS: u64 = 3_600_000;
/// The memory of an open collection, with full roots.
pub(crate) const OPEN_BYTES: usize = 16 << 10;
/// The bytes of the hash before each name.
const HASH_BYTES: usize = 4;

/// An open collection. It changes nothing until `save`.
#[derive(Debug)]
pub(crate) struct Collection {
    pub(crate) key: Bytes,
    kind: Type,
    pub(crate) expiry: Expiry,
    pub(crate) exists: bool,
    /// A hash counts its insertions here. A stream keeps its last id.
    pub(crate) numbers: [u64; 2],
    pub(crate) is_changed: bool,
    sequence: Page,
    names: Page,
    pager: Pager,
}

/// The hash of a name.
pub(crate) fn hash_of(name: &[u8]) -> u32 {
    u32::try_from(xxh3_64(name) >> 32).unwrap_or(0)
}

fn name_key(name: &[u8]) -> Bytes {
    [&hash_of(name).to_be_bytes(), name].concat().into()
}

impl Collection {
    /// Creates an empty collection.
    pub(crate) fn new(key: &Bytes, kind: Type) -> Self {
        let (sequence, names, pager) = Default::default();
        let (key, expiry) = (key.clone(), Expiry::Bucket);
        Self { key, kind, expiry, exists: false, numbers: [0; 2], is_changed: false, sequence, names, pager }
    }

    /// Opens the collection of a key. An absent one is empty. Fails with `WRONGTYPE` if the key has another type.
    pub(crate) fn open(cx: &mut Context<'_>, key: &Bytes, kind: Type) -> Result<Self, Stop> {
        let Some(found) = cx.view.get(key)? else { return Ok(Self::new(key, kind)) };
        if Type::of(&found.value) != Some(kind) {
            return Err(wrong_type().into());
        }
        let (pages, contents) = split_head(&found.value).ok_or_else(damaged)?;
        let mut reader = Reader::new(&contents);
        Ok(Self {
            key: key.clone(),
            kind,
            expiry: found.expires.map_or(Expiry::Never, Expiry::AtMs),
            exists: true,
            is_changed: false,
            pager: Pager::new(pages, reader.number()?),
            numbers: [reader.number()?, reader.number()?],
            sequence: Page::decode(&mut reader)?,
            names: Page::decode(&mut reader)?,
        })
    }

    /// Deletes a key of any type, and returns an empty collection in its place.
    pub(crate) fn replacing(cx: &mut Context<'_>, key: &Bytes, kind: Type) -> Result<Self> {
        delete(cx.view, key)?;
        Ok(Self::new(key, kind))
    }

    /// The number of elements.
    pub(crate) fn len(&self) -> u64 {
        self.sequence.len().max(self.names.len())
    }

    /// The entries of the sequence with these ranks.
    pub(crate) fn read(&mut self, cx: &mut Context<'_>, range: Range<u64>) -> Result<Vec<Entry>> {
        let mut entries = Vec::new();
        self.pager.read(cx.view, &self.sequence, &range, &mut entries).map(|()| entries)
    }

    /// The number of entries in the sequence whose keys are less, and the value of the key.
    pub(crate) fn find(&mut self, cx: &mut Context<'_>, key: &[u8]) -> Result<(u64, Option<Bytes>)> {
        self.pager.find(cx.view, &self.sequence, key)
    }

    /// Inserts an entry into the sequence at a rank, or else by its key.
    pub(crate) fn insert(&mut self, cx: &mut Context<'_>, rank: Option<u64>, entry: Entry) -> Result<()> {
        self.is_changed = true;
        self.pager.insert(cx.view, &mut self.sequence, rank, entry)
    }

    /// Removes the entries of the sequence with these ranks.
    pub(crate) fn remove(&mut self, cx: &mut Context<'_>, range: Range<u64>) -> Result<()> {
        if range.is_empty() {
            return Ok(());
        }
        self.is_changed = true;
        self.pager.remove(cx.view, &mut self.sequence, &range)
    }

    /// The value of a name.
    pub(crate) fn get(&mut self, cx: &mut Context<'_>, name: &[u8]) -> Result<Option<Bytes>> {
        cx.view.work(4 * ENTRY_WORK + name.len())?;
        Ok(self.pager.find(cx.view, &self.names, &name_key(name))?.1)
    }

    /// Sets the value of a name.
    pub(crate) fn set(&mut self, cx: &mut Context<'_>, name: &[u8], value: Bytes) -> Result<()> {
        self.is_changed = true;
        self.pager.insert(cx.view, &mut self.names, None, (name_key(name), value))
    }

    /// Removes a name. Returns its value.
    pub(crate) fn unset(&mut self, cx: &mut Context<'_>, name: &[u8]) -> Result<Option<Bytes>> {
        let (rank, value) = self.pager.find(cx.view, &self.names, &name_key(name))?;
        if value.is_some() {
            self.is_changed = true;
            self.pager.remove(cx.view, &mut self.names, &(rank..rank + 1))?;
        }
        Ok(value)
    }

    /// The names with these ranks, and their values.
    pub(crate) fn names(&mut self, cx: &mut Context<'_>, range: Range<u64>) -> Result<Vec<Entry>> {
        let mut entries = Vec::new();
        self.pager.read(cx.view, &self.names, &range, &mut entries)?;
        entries.iter_mut().for_each(|(key, _)| *key = key.slice(key.len().min(HASH_BYTES)..));
        Ok(entries)
    }

    /// The number of names whose hash is less.
    pub(crate) fn rank_of_hash(&mut self, cx: &mut Context<'_>, hash: u64) -> Result<u64> {
        match u32::try_from(hash) {
            Ok(hash) => Ok(self.pager.find(cx.view, &self.names, &hash.to_be_bytes())?.0),
            Err(_) => Ok(self.len()),
        }
    }

    /// Copies all elements into an empty collection.
    pub(crate) fn copy_to(&mut self, cx: &mut Context<'_>, copy: &mut Self) -> Result<()> {
        (copy.numbers, copy.expiry, copy.is_changed) = (self.numbers, self.expiry, true);
        for (entry, rank) in self.read(cx, 0..u64::MAX)?.into_iter().zip(0..) {
            copy.insert(cx, Some(rank), entry)?;
        }
        self.names(cx, 0..u64::MAX)?.into_iter().try_for_each(|(name, value)| copy.set(cx, &name, value))
    }

    /// Moves the collection to a key without a value. Its pages stay where they are.
    pub(crate) fn rename(mut self, cx: &mut Context<'_>, key: &Bytes) -> Result<()> {
        cx.view.delete(&std::mem::replace(&mut self.key, key.clone()))?;
        self.pager.pages.iter().try_for_each(|pages| keep_pages(cx.view, pages, key))?;
        self.is_changed = true;
        self.save(cx)
    }

    /// Writes the changes. An empty collection is deleted, unless it is a stream.
    pub(crate) fn save(mut self, cx: &mut Context<'_>) -> Result<()> {
        if !self.is_changed {
            return Ok(());
        }
        let is_large = !self.sequence.is_leaf() || !self.names.is_leaf();
        let pages = match self.pager.pages.take() {
            None if is_large => Some(new_pages(cx.view, &self.key)?),
            pages => pages,
        };
        if let Some(pages) = &pages {
            self.pager.store(cx.view, pages)?;
            if !is_large {
                cx.view.delete(&pages.anchor(0)?)?;
            }
        }
        if self.len() == 0 && self.kind != Type::Stream {
            return cx.view.delete(&self.key);
        }
        let mut head = self.kind.head(pages.as_ref().filter(|_| is_large));
        for number in [if is_large { self.pager.last } else { 0 }, self.numbers[0], self.numbers[1]] {
            put_number(&mut head, number);
        }
        self.sequence.encode(&mut head);
        self.names.encode(&mut head);
        cx.view.put(&self.key, head.into(), self.expiry)?;
        self.signal(cx)
    }

    /// Signals the clients that wait for the elements.
    pub(crate) fn signal(&self, cx: &mut Context<'_>) -> Result<()> {
        if matches!(self.kind, Type::Hash | Type::Set) {
            return Ok(());
        }
        match cx.view.lines()? {
            lines if lines.is_empty() => {}
            lines if self.kind == Type::Stream => lines.signal_all(&topic(self.kind, &self.key)),
            lines => lines.signal_first(&topic(self.kind, &self.key), index(self.len())),
        }
        Ok(())
    }
}

/// Deletes a key of any type.
pub(crate) fn delete(view: &mut dyn View, key: &Bytes) -> Result<()> {
    let Some(found) = view.get(key)? else { return Ok(()) };
    release_pages(view, &found.value)?;
    view.delete(key)
}

/// Chooses an id that no other pages have. All pages have an anchor, also those that wait to be freed.
fn new_pages(view: &mut dyn View, key: &Bytes) -> Result<Pages> {
    let mut pages = Pages { id: view.now_ms(), name: key.clone() };
    while !view.range(&pages.anchor(0)?, &pages.anchor(u64::MAX)?, 1)?.is_empty() {
        pages.id += 1;
    }
    keep_pages(view, &pages, key).map(|()| pages)
}

fn keep_pages(view: &mut dyn View, pages: &Pages, owner: &[u8]) -> Result<()> {
    let due_ms = view.now_ms() + CHECK_INTERVAL_MS;
    pages.put_anchor(view, 0, due_ms, owner)
}

/// Runs `Command::Collect`: frees some pages of an anchor, unless its key still has them.
pub(crate) fn collect(view: &mut dyn View, call: &Call) -> Done {
    let ((pages, number), [most]) = (Pages::of_anchor(call.key())?, unpack(call.argument(1))?);
    let Some(anchor) = view.get(call.key())? else { return Ok(Reply::Ok) };
    let (owner, now_ms) = (anchor.value.slice(anchor.value.len().min(8)..), view.now_ms());
    if number > 0 {
        Pager::free_detached(view, &pages, number)?;
    } else if view.get(&owner)?.is_some_and(|head| Pages::of(&head.value).as_ref() == Some(&pages)) {
        keep_pages(view, &pages, &owner)?;
        return Ok(Reply::Ok);
    } else {
        let found = view.range(&pages.page(0)?, &pages.page(u64::MAX)?, index(most))?;
        found.iter().try_for_each(|(key, _)| view.delete(key))?;
        if found.len() == index(most) {
            pages.put_anchor(view, 0, now_ms, b"")?;
            return Ok(Reply::Ok);
        }
    }
    view.delete(call.key())?;
    Ok(Reply::Ok)
}

#[cfg(test)]
mod tests;
