//! A collection while a command uses it. Its head holds the roots of two trees, so a small one is a single record.
//!
//! The *sequence* has the elements of a list, the entries of a stream, or the members of a sorted set by score. The
//! *names* have the fields of a hash, or the members of a set or sorted set. They sort by their hash, which is the
//! cursor of a scan.
//!
//! A list also keeps a leaf for each of its *ends* in the head, so most pushes and pops write only that.
//!
//! A sorted set that loses many members at once leaves their names behind, because these are spread over many pages.
//! A name is *stale* if the sequence lacks its member. Later insertions remove them.

use std::ops::Range;

use bytes::{Buf, Bytes};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::arguments::index;
use super::context::Context;
use super::page::{Page, Place, Reader, Slot, damaged, put_bytes, put_number};
use super::tree::Cursor;
use super::tree::{ENTRY_WORK, Entry, Pager, Visitor, overlap};
use ringkeep_base::capacity::ITEM_BYTES;
use ringkeep_base::error::Result;
use ringkeep_commands::collections::topic;
use ringkeep_commands::collections::{
    Pages, Type, anchor_owner, release_pages, split_head, wrong_type,
};
use ringkeep_commands::{Call, Done, Expiry, Reply, Stop, View, unpack};

/// How often the leader checks that the pages of a collection still belong to its key, in milliseconds. Only `SET`
/// and the like replace a head without releasing its pages, because they do not read it.
const CHECK_INTERVAL_MS: u64 = 3_600_000;
/// The memory of an open collection, with full roots.
pub(crate) const OPEN_BYTES: usize = 12 << 10;
/// The bytes of the hash before each name.
const HASH_BYTES: usize = 4;
/// The bytes of the score before each member of a sorted set.
pub(crate) const SCORE_BYTES: usize = 8;
/// The names that each insertion checks while some are stale. So about one in this many stays stale under load.
const SWEPT_NAMES: u64 = 4;
/// The most members whose names are written anew, and their bytes.
const REBUILT_MEMBERS_MAX: u64 = 4_096;
const REBUILT_BYTES_MAX: usize = 1 << 20;

/// An open collection. It changes nothing until `save`.
#[derive(Debug)]
pub(crate) struct Collection {
    pub(crate) key: Bytes,
    kind: Type,
    pub(crate) expiry: Expiry,
    pub(crate) exists: bool,
    /// A hash counts its insertions here. A stream keeps its last id, and a sorted set the next name to check.
    pub(crate) numbers: [u64; 2],
    pub(crate) is_changed: bool,
    has_stale_names: bool,
    /// The left end, the tree, and the right end.
    sequence: [Page; 3],
    names: Page,
    pager: Pager,
}

/// The hash of a name.
pub(crate) fn hash_of(name: &[u8]) -> u32 {
    u32::try_from(xxh3_64(name) >> 32).unwrap_or(0)
}

/// Two parts as one key or value. A short one needs no allocation.
pub(crate) fn joined(first: &[u8], second: &[u8]) -> SmallVec<u8, 64> {
    let mut joined = SmallVec::from(first);
    joined.extend_from_slice_copy(second);
    joined
}

/// The place of a name. It is valid until the names change.
pub(crate) struct Name {
    key: SmallVec<u8, 64>,
    cursor: Cursor,
    is_stale: bool,
}

impl Name {
    pub(crate) fn value(&self) -> Option<&[u8]> {
        if self.is_stale {
            return None;
        }
        self.cursor.value()
    }
}

/// Collects the entries that `visit` passes to its visitor, and counts their memory.
fn collect_entries(
    view: &mut dyn View,
    count: u64,
    visit: impl FnOnce(&mut dyn View, Visitor<'_>) -> Result<()>,
) -> Result<Vec<Entry>> {
    view.work(index(count).saturating_mul(ENTRY_WORK))?;
    let bytes_left = view.hold(index(count) * ITEM_BYTES)?;
    let mut leaf_bytes = 0;
    let mut entries = Vec::with_capacity(index(count));
    let mut last_leaf = None;
    visit(view, &mut |leaf, slot| {
        // The entries keep their leaf in memory.
        if last_leaf.replace(leaf.body.as_ptr()) != Some(leaf.body.as_ptr()) {
            leaf_bytes += leaf.body.len();
            if leaf_bytes > bytes_left {
                return Err(ringkeep_commands::replies_too_large());
            }
        }
        entries.push((
            leaf.body.slice_ref(slot.key),
            leaf.body.slice_ref(slot.value),
        ));
        Ok(())
    })?;
    view.hold(leaf_bytes)?;
    Ok(entries)
}

impl Collection {
    /// Creates an empty collection.
    pub(crate) fn new(key: &Bytes, kind: Type) -> Self {
        Self {
            key: key.clone(),
            kind,
            expiry: Expiry::Bucket,
            exists: false,
            numbers: [0; 2],
            is_changed: false,
            has_stale_names: false,
            sequence: Default::default(),
            names: Page::default(),
            pager: Pager::default(),
        }
    }

    /// Opens the collection of a key. An absent one is empty. Fails with `WRONGTYPE` if the key has another type.
    pub(crate) fn open(cx: &mut Context<'_>, key: &Bytes, kind: Type) -> Result<Self, Stop> {
        let Some(found) = cx.view.get(key)? else {
            return Ok(Self::new(key, kind));
        };
        if Type::of(&found.value) != Some(kind) {
            return Err(wrong_type().into());
        }
        let (pages, contents) = split_head(&found.value).ok_or_else(damaged)?;
        let mut reader = Reader::new(&contents);
        let pager = Pager::new(pages, reader.number()?);
        let numbers = [reader.number()?, reader.number()?];
        let mut page = || Page::decode(reader.bytes()?);
        let sequence = [page()?, page()?, page()?];
        let names = page()?;
        if !sequence[0].is_leaf() || !sequence[2].is_leaf() {
            return Err(damaged().into());
        }
        Ok(Self {
            key: key.clone(),
            kind,
            expiry: found.expires.map_or(Expiry::Never, Expiry::AtMs),
            exists: true,
            numbers,
            is_changed: false,
            has_stale_names: kind == Type::SortedSet && names.len > sequence[1].len,
            sequence,
            names,
            pager,
        })
    }

    /// Deletes a key of any type, and returns an empty collection in its place.
    pub(crate) fn replacing(cx: &mut Context<'_>, key: &Bytes, kind: Type) -> Result<Self> {
        delete(cx.view, key)?;
        Ok(Self::new(key, kind))
    }

    /// The number of elements.
    pub(crate) fn len(&self) -> u64 {
        match self.kind {
            Type::Hash | Type::Set => self.names.len,
            _ => self.sequence.iter().map(|root| root.len).sum(),
        }
    }

    /// The number of names, including stale ones.
    pub(crate) fn name_count(&self) -> u64 {
        self.names.len
    }

    /// Visits the entries of the sequence with these ranks.
    pub(crate) fn visit(
        &mut self,
        view: &mut dyn View,
        range: &Range<u64>,
        visitor: Visitor<'_>,
    ) -> Result<()> {
        let mut start = 0;
        for root in &self.sequence {
            let part = overlap(range, start, root.len);
            start += root.len;
            if !part.is_empty() {
                self.pager.visit(view, root, &part, visitor)?;
            }
        }
        Ok(())
    }

    /// The entries of the sequence with these ranks.
    pub(crate) fn read(&mut self, cx: &mut Context<'_>, range: Range<u64>) -> Result<Vec<Entry>> {
        let count = range.end.min(self.len()).saturating_sub(range.start);
        collect_entries(cx.view, count, |view, visitor| {
            self.visit(view, &range, visitor)
        })
    }

    /// The number of entries in the sequence whose keys are less, and the value of the key.
    pub(crate) fn find(
        &mut self,
        cx: &mut Context<'_>,
        key: &[u8],
    ) -> Result<(u64, Option<Bytes>)> {
        let cursor = self
            .pager
            .seek(cx.view, &self.sequence[1], Place::Key(key))?;
        Ok((cursor.rank(), cursor.shared_value()))
    }

    /// Removes the entry of the sequence with this key.
    pub(crate) fn remove_key(&mut self, cx: &mut Context<'_>, key: &[u8]) -> Result<()> {
        self.is_changed = true;
        self.pager
            .insert(cx.view, &mut self.sequence[1], Place::Key(key), &[])
    }

    /// Inserts an entry into the sequence of a sorted set or a stream.
    pub(crate) fn insert(&mut self, cx: &mut Context<'_>, key: &[u8], value: &[u8]) -> Result<()> {
        self.is_changed = true;
        self.pager.insert(
            cx.view,
            &mut self.sequence[1],
            Place::Key(key),
            &[Slot::entry(key, value)],
        )
    }

    /// Inserts an element into a list. An end that is full moves into the tree.
    pub(crate) fn insert_at(
        &mut self,
        cx: &mut Context<'_>,
        rank: u64,
        value: &[u8],
    ) -> Result<()> {
        self.is_changed = true;
        let [left, tree, right] = &mut self.sequence;
        let entry = [Slot::entry(&[], value)];
        // `within` is the rank in that end, and `border` the rank at which its entries would enter the tree.
        let (end, within, border) = match rank.saturating_sub(left.len) {
            0 => (left, rank, 0),
            rank if rank < tree.len => {
                return self.pager.insert(cx.view, tree, Place::Rank(rank), &entry);
            }
            rank => (right, rank - tree.len, tree.len),
        };
        *end = end.splice(index(within)..index(within), &entry);
        if end.fits_into_end() {
            return Ok(());
        }
        let full = std::mem::take(end);
        self.pager.insert(
            cx.view,
            tree,
            Place::Rank(border),
            &full.slots().collect::<Vec<_>>(),
        )
    }

    /// Moves the next leaf of a large list into an end that is empty.
    pub(crate) fn fill_end(&mut self, cx: &mut Context<'_>, is_right: bool) -> Result<()> {
        let [left, tree, right] = &mut self.sequence;
        let (end, rank) = if is_right {
            (right, tree.len)
        } else {
            (left, 0)
        };
        if end.len == 0 && !tree.is_leaf() {
            let cursor = self.pager.seek(cx.view, tree, Place::Rank(rank))?;
            let before = cursor.rank_of_leaf();
            let leaf = cursor.leaf;
            if leaf.fits_into_end() {
                self.pager
                    .remove(cx.view, tree, &(before..before + leaf.len))?;
                *end = leaf;
            }
        }
        Ok(())
    }

    /// Removes the entries of the sequence with these ranks. Names that stay are stale.
    pub(crate) fn remove(&mut self, cx: &mut Context<'_>, range: Range<u64>) -> Result<()> {
        let mut start = 0;
        for root in &mut self.sequence {
            let part = overlap(&range, start, root.len);
            start += root.len;
            if !part.is_empty() {
                self.is_changed = true;
                self.pager.remove(cx.view, root, &part)?;
            }
        }
        Ok(())
    }

    /// Whether a name with this value belongs to no element.
    pub(crate) fn is_stale(
        &mut self,
        cx: &mut Context<'_>,
        name: &[u8],
        value: &[u8],
    ) -> Result<bool> {
        if !self.has_stale_names {
            return Ok(false);
        }
        let cursor =
            self.pager
                .seek(cx.view, &self.sequence[1], Place::Key(&joined(value, name)))?;
        Ok(cursor.value().is_none())
    }

    /// Replaces all names of a sorted set with those of its members, if these are few.
    pub(crate) fn rebuild_names(&mut self, cx: &mut Context<'_>) -> Result<()> {
        let length = self.len();
        let mut bytes = 0;
        if length > REBUILT_MEMBERS_MAX {
            return Ok(());
        }
        self.visit(cx.view, &(0..length), &mut |_, slot| {
            bytes += slot.key.len();
            Ok(())
        })?;
        if bytes > REBUILT_BYTES_MAX {
            return Ok(());
        }
        let ranks = 0..self.names.len;
        self.pager.remove(cx.view, &mut self.names, &ranks)?;
        for (member, score) in self.members(cx, 0..length)? {
            self.set(cx, &member, &score)?;
        }
        Ok(())
    }

    /// Checks the next few names, and removes those that are stale.
    pub(crate) fn sweep(&mut self, cx: &mut Context<'_>) -> Result<()> {
        if self.has_stale_names {
            let start = self.numbers[0].min(self.names.len);
            let mut kept = 0;
            let is_last = start + SWEPT_NAMES >= self.names.len;
            for (name, value) in self.names(cx, start..start + SWEPT_NAMES)? {
                if self.is_stale(cx, &name, &value)? {
                    self.unset(cx, &name)?;
                } else {
                    kept += 1;
                }
            }
            self.numbers[0] = if is_last { 0 } else { start + kept };
        }
        Ok(())
    }

    /// Finds a name, and does not check whether it is stale.
    fn place_of(&mut self, cx: &mut Context<'_>, name: &[u8]) -> Result<Name> {
        let key = joined(&hash_of(name).to_be_bytes(), name);
        let cursor = self.pager.seek(cx.view, &self.names, Place::Key(&key))?;
        Ok(Name {
            key,
            cursor,
            is_stale: false,
        })
    }

    /// Finds a name, to read and then change it.
    pub(crate) fn seek(&mut self, cx: &mut Context<'_>, name: &[u8]) -> Result<Name> {
        cx.view.work(ENTRY_WORK + name.len())?;
        let mut found = self.place_of(cx, name)?;
        if self.has_stale_names
            && let Some(value) = found.value()
        {
            found.is_stale = self.is_stale(cx, name, value)?;
        }
        Ok(found)
    }

    /// Sets the value of a name that was just found, or removes it.
    pub(crate) fn change(
        &mut self,
        cx: &mut Context<'_>,
        name: &Name,
        value: Option<&[u8]>,
    ) -> Result<()> {
        self.is_changed = true;
        let entry = value.map(|value| Slot::entry(&name.key, value));
        self.pager
            .replace(cx.view, &mut self.names, &name.cursor, entry.as_slice())
    }

    /// The value of a name.
    pub(crate) fn get(&mut self, cx: &mut Context<'_>, name: &[u8]) -> Result<Option<Bytes>> {
        let found = self.seek(cx, name)?;
        if found.is_stale {
            return Ok(None);
        }
        Ok(found.cursor.shared_value())
    }

    /// Sets the value of a name.
    pub(crate) fn set(&mut self, cx: &mut Context<'_>, name: &[u8], value: &[u8]) -> Result<()> {
        let found = self.place_of(cx, name)?;
        self.change(cx, &found, Some(value))
    }

    /// Removes a name, also a stale one. Returns whether it was there.
    pub(crate) fn unset(&mut self, cx: &mut Context<'_>, name: &[u8]) -> Result<bool> {
        let found = self.place_of(cx, name)?;
        if found.value().is_none() {
            return Ok(false);
        }
        self.change(cx, &found, None)?;
        Ok(true)
    }

    /// The names with these ranks and their values, including stale ones.
    pub(crate) fn names(&mut self, cx: &mut Context<'_>, range: Range<u64>) -> Result<Vec<Entry>> {
        let Self { pager, names, .. } = self;
        let count = range.end.min(names.len).saturating_sub(range.start);
        let mut entries = collect_entries(cx.view, count, |view, visitor| {
            pager.visit(view, names, &range, visitor)
        })?;
        for (key, _) in &mut entries {
            key.advance(key.len().min(HASH_BYTES));
        }
        Ok(entries)
    }

    /// All names, each with the start of its value. They keep no page in memory.
    pub(crate) fn names_with_short_values(
        &mut self,
        cx: &mut Context<'_>,
        value_bytes_max: usize,
    ) -> Result<Vec<Entry>> {
        let count = index(self.names.len);
        cx.view.work(count.saturating_mul(ENTRY_WORK))?;
        let mut bytes_left = cx.view.hold(count * ITEM_BYTES)?;
        let mut entries = Vec::with_capacity(count);
        self.pager.visit(
            cx.view,
            &self.names,
            &(0..self.names.len),
            &mut |_, slot| {
                let name = slot.key.get(HASH_BYTES..).unwrap_or_default();
                let value = slot.value.get(..value_bytes_max).unwrap_or(slot.value);
                bytes_left = bytes_left
                    .checked_sub(name.len())
                    .ok_or_else(ringkeep_commands::replies_too_large)?;
                entries.push((Bytes::copy_from_slice(name), Bytes::copy_from_slice(value)));
                Ok(())
            },
        )?;
        Ok(entries)
    }

    /// The fields of a hash or the members of any set with these ranks, and their values.
    pub(crate) fn members(
        &mut self,
        cx: &mut Context<'_>,
        range: Range<u64>,
    ) -> Result<Vec<Entry>> {
        if self.kind != Type::SortedSet {
            return self.names(cx, range);
        }
        let mut entries = self.read(cx, range)?;
        for (key, score) in &mut entries {
            *score = key.split_to(key.len().min(SCORE_BYTES));
        }
        Ok(entries)
    }

    /// The number of names whose hash is less.
    pub(crate) fn rank_of_hash(&mut self, cx: &mut Context<'_>, hash: u64) -> Result<u64> {
        let Ok(hash) = u32::try_from(hash) else {
            return Ok(self.names.len);
        };
        Ok(self
            .pager
            .seek(cx.view, &self.names, Place::Key(&hash.to_be_bytes()))?
            .rank())
    }

    /// Appends the numbers and all entries.
    pub(crate) fn dump(&mut self, cx: &mut Context<'_>, out: &mut Vec<u8>) -> Result<()> {
        for number in self.numbers {
            put_number(out, number);
        }
        let entries = match self.kind {
            Type::Hash | Type::Set => self.names(cx, 0..u64::MAX)?,
            _ => self.read(cx, 0..u64::MAX)?,
        };
        for (key, value) in entries {
            cx.view.hold(key.len() + value.len())?;
            put_bytes(out, &key);
            put_bytes(out, &value);
        }
        Ok(())
    }

    /// Fills an empty collection with the output of `dump`, and saves it.
    pub(crate) fn restore(
        mut self,
        cx: &mut Context<'_>,
        mut dumped: Reader<'_>,
        expiry: Expiry,
    ) -> Result<()> {
        self.numbers = [dumped.number()?, dumped.number()?];
        self.expiry = expiry;
        self.is_changed = true;
        while !dumped.is_empty() {
            cx.view.work(ENTRY_WORK)?;
            let key = dumped.bytes()?;
            let value = dumped.bytes()?;
            match self.kind {
                Type::Hash | Type::Set => self.set(cx, &key, &value)?,
                Type::List => self.insert_at(cx, self.len(), &value)?,
                Type::Stream => self.insert(cx, &key, &value)?,
                Type::SortedSet => {
                    let (score, member) = key.split_at_checked(SCORE_BYTES).ok_or_else(damaged)?;
                    self.set(cx, member, score)?;
                    self.insert(cx, &key, &[])?;
                }
            }
        }
        self.save(cx)
    }

    /// Moves the collection to a key without a value. Its pages stay where they are.
    pub(crate) fn rename(mut self, cx: &mut Context<'_>, key: &Bytes) -> Result<()> {
        cx.view.delete(&self.key)?;
        self.key = key.clone();
        if let Some(pages) = &self.pager.pages {
            keep_pages(cx.view, pages, key)?;
        }
        self.is_changed = true;
        self.save(cx)
    }

    /// Writes the changes. An empty collection is deleted, unless it is a stream.
    pub(crate) fn save(mut self, cx: &mut Context<'_>) -> Result<()> {
        if !self.is_changed {
            return Ok(());
        }
        let is_large = !self.sequence[1].is_leaf() || !self.names.is_leaf();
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
        let used_pages = if is_large { pages.as_ref() } else { None };
        if self.len() == 0 && self.kind != Type::Stream {
            ringkeep_base::planted!(PoppedMembersStay if self.kind == Type::SortedSet => return Ok(()));
            // Stale names may still have pages.
            if let Some(pages) = used_pages {
                pages.release(cx.view)?;
            }
            return cx.view.delete(&self.key);
        }
        let roots = || self.sequence.iter().chain([&self.names]);
        let mut head = self
            .kind
            .head(used_pages, roots().map(|root| root.body.len() + 8).sum());
        let last_page = if is_large { self.pager.last } else { 0 };
        for number in [last_page, self.numbers[0], self.numbers[1]] {
            put_number(&mut head, number);
        }
        for root in roots() {
            put_bytes(&mut head, &root.body);
        }
        cx.view.put(&self.key, head.into(), self.expiry)?;
        self.signal(cx)
    }

    /// Signals the clients that wait for the elements.
    pub(crate) fn signal(&self, cx: &mut Context<'_>) -> Result<()> {
        if matches!(self.kind, Type::Hash | Type::Set) {
            return Ok(());
        }
        ringkeep_base::planted!(PushesWakeNobody => return Ok(()));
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
    let Some(found) = view.get(key)? else {
        return Ok(());
    };
    release_pages(view, &found.value)?;
    view.delete(key)
}

/// Chooses an id that no other pages have. All pages have an anchor, also those that wait to be freed.
fn new_pages(view: &mut dyn View, key: &Bytes) -> Result<Pages> {
    let mut pages = Pages {
        id: view.now_ms(),
        name: key.clone(),
    };
    while !view
        .range(&pages.anchor(0)?, &pages.anchor(u64::MAX)?, 1, 0)?
        .is_empty()
    {
        pages.id += 1;
    }
    keep_pages(view, &pages, key)?;
    Ok(pages)
}

/// Writes the anchor of all pages: the record that names their key, and the time of the next check.
fn keep_pages(view: &mut dyn View, pages: &Pages, owner: &[u8]) -> Result<()> {
    let due_ms = view.now_ms() + CHECK_INTERVAL_MS;
    pages.put_anchor(view, 0, due_ms, owner)
}

/// Runs `Command::Collect`: frees some pages of an anchor, unless its key still has them.
pub(crate) fn collect(view: &mut dyn View, call: &Call) -> Done {
    let (pages, number) = Pages::of_anchor(call.key())?;
    let [most] = unpack(call.argument(1))?;
    let Some(anchor) = view.get(call.key())? else {
        return Ok(Reply::Ok);
    };
    let owner = anchor_owner(&anchor.value);
    // The anchor 0 stands for all pages of a collection, any other for a subtree that was detached.
    if number > 0 {
        Pager::free_detached(view, &pages, number)?;
    } else if view
        .get(&owner)?
        .is_some_and(|head| Pages::of(&head.value).as_ref() == Some(&pages))
    {
        keep_pages(view, &pages, &owner)?;
        return Ok(Reply::Ok);
    } else {
        let found = view.range(&pages.page(0)?, &pages.page(u64::MAX)?, index(most), 0)?;
        ringkeep_base::planted!(PagesLeak => let found = found.iter().skip(1).cloned().collect::<Vec<_>>());
        for (key, _) in &found {
            view.delete(key)?;
        }
        if found.len() == index(most) {
            pages.release(view)?;
            return Ok(Reply::Integer(1));
        }
    }
    view.delete(call.key())?;
    Ok(Reply::Ok)
}

#[cfg(test)]
mod tests;
