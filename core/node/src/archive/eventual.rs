//! Uploads the changes of eventual shards. The archive is one more replica: it merges the records of the owners. The
//! mark of a shard has the Merkle roots of copies whose records it contains.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::head::HeadWriter;
use super::poll::{Owners, Poll, Trust, shards_of, too_few_owners};
use super::requests::ask_member;
use super::upload::{ShardFilter, Upload};
use ringkeep_archive::{Change, Content, Head, Mark};
use ringkeep_base::{Error, ErrorKind, NodeNumber, Result};
use ringkeep_causality::encoding;
use ringkeep_ring::Kind;
use ringkeep_ring::shard::ShardId;
use ringkeep_wire::control::{
    self, ArchiveMarks, ChangedRecord, ChangesPage, CopyChanges, FetchChanges, PolledCopies,
};

/// The most roots in a mark. Each owner adds one.
const ROOTS_MAX: usize = 8;
/// The root of a copy without records.
const EMPTY_ROOT: u128 = 0;

/// The origin of records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Source {
    /// The records of an owner that have changed since its copy had a root. Without one, all.
    Copy {
        owner: NodeNumber,
        since: Option<u128>,
        /// The owners that have the same root, with this one.
        copies: usize,
    },
    /// The records that this node holds for other owners.
    Fallbacks,
}

/// How one shard gets into the archive.
#[derive(Default, PartialEq, Eq, Debug)]
struct Plan {
    sources: Vec<Source>,
    /// Whether the sources have all records, so that they replace those of the archive.
    is_whole: bool,
    /// The roots of the sources.
    roots: Vec<u128>,
    /// Whether an owner may still need the old roots of the mark.
    keeps_roots: bool,
    /// How many copies must have removed a key before the archive does. Fewer may only lack its next write.
    /// `None` if a single copy is read. The archive then keeps the tombstone, which it got before its collection.
    removals_needed: Option<usize>,
}

/// The unread records of one source.
struct Cursor {
    source: Source,
    records: VecDeque<ChangedRecord>,
    last_key: Option<Bytes>,
    has_more: bool,
}

fn marks(head: &Head) -> BTreeMap<ShardId, Vec<u128>> {
    let mut marks = BTreeMap::new();
    for (shard, mark) in &head.marks {
        if let Mark::Roots(roots) = mark {
            marks.insert(*shard, roots.clone());
        }
    }
    marks
}

/// A member's report on its copy of a shard. `None` if the archive has all of it.
fn changes_of(copies: &PolledCopies, shard: ShardId) -> Option<&CopyChanges> {
    let found = copies.changed.binary_search_by_key(&shard, |one| one.shard);
    copies.changed.get(found.ok()?)
}

/// The owners whose copies count in quorums, each with its changes. `None` unless they are a majority.
fn complete_copies<'a>(
    owners: &Owners<'a>,
    shard: ShardId,
) -> Option<Vec<(NodeNumber, Option<&'a CopyChanges>)>> {
    let mut complete = Vec::new();
    for (owner, answer) in &owners.answers {
        let PolledCopies {
            unsure, incomplete, ..
        } = &answer.copies;
        if !unsure.contains(&shard.partition) && !incomplete.contains(&shard.partition) {
            complete.push((*owner, changes_of(&answer.copies, shard)));
        }
    }
    (complete.len() >= owners.needed).then_some(complete)
}

impl Source {
    fn of_one(owner: NodeNumber, since: Option<u128>) -> Self {
        Self::Copy {
            owner,
            since,
            copies: 1,
        }
    }
}

impl Plan {
    /// Reads only the changed keys if `needed` owners know them. Otherwise it reads whole copies.
    fn of(copies: &[(NodeNumber, Option<&CopyChanges>)], needed: usize) -> Self {
        let has_list = |root: u128| {
            let mut changed = copies.iter().filter_map(|(_, changes)| *changes);
            changed.any(|other| other.root == root && other.since.is_some())
        };
        let known = copies
            .iter()
            .filter(|(_, changes)| changes.is_none_or(|changes| has_list(changes.root)));
        let mut plan = Self {
            is_whole: known.count() < needed,
            removals_needed: Some(needed),
            ..Self::default()
        };
        for (owner, changes) in copies {
            let owner = *owner;
            let Some(changes) = changes else {
                plan.keeps_roots = true;
                if plan.is_whole {
                    plan.sources.push(Source::of_one(owner, None));
                }
                continue;
            };
            let since = if plan.is_whole { None } else { changes.since };
            if (plan.is_whole || since.is_some()) && !plan.roots.contains(&changes.root) {
                let changed = copies.iter().filter_map(|(_, changes)| *changes);
                let copies = changed.filter(|other| other.root == changes.root).count();
                plan.roots.push(changes.root);
                plan.sources.push(Source::Copy {
                    owner,
                    since,
                    copies,
                });
            }
        }
        plan
    }

    /// The shard's new mark. The new roots come first, so the oldest are dropped.
    fn mark(&self, before: Option<&Mark>) -> Mark {
        let mut roots = self.roots.clone();
        if self.keeps_roots {
            let old_roots = match before {
                Some(Mark::Roots(roots)) => roots.as_slice(),
                _ => &[EMPTY_ROOT],
            };
            roots.extend(old_roots.iter().filter(|root| !self.roots.contains(root)));
        }
        roots.truncate(ROOTS_MAX);
        Mark::Roots(roots)
    }

    async fn add_to(
        &self,
        writer: &HeadWriter,
        upload: &mut Upload<'_>,
        shard: ShardId,
    ) -> Result<()> {
        if self.sources.is_empty() {
            return Ok(());
        }
        // A busy archiver would overtake a closing member again and again.
        if self.removals_needed.is_none() && upload.base.marks.contains_key(&shard) {
            upload.merged.insert(shard);
        }
        upload.begin_shard(shard, self.is_whole);
        let read = self.add_records(writer, upload, shard).await;
        let mark = read.map(|()| self.mark(upload.base.marks.get(&shard)));
        upload.end_shard(shard, mark).await
    }

    /// Merges the records of all sources, key by key.
    async fn add_records(
        &self,
        writer: &HeadWriter,
        upload: &mut Upload<'_>,
        shard: ShardId,
    ) -> Result<()> {
        let mut cursors = Vec::from_iter(self.sources.iter().copied().map(Cursor::new));
        loop {
            for cursor in &mut cursors {
                let filled = cursor.fill(writer, shard).await;
                if filled.as_ref().is_err_and(is_disk_failure)
                    && let Source::Copy { owner, .. } = cursor.source
                {
                    upload.unreadable.insert(owner);
                }
                filled?;
            }
            let firsts = cursors.iter().filter_map(|cursor| cursor.records.front());
            let Some(key) = firsts.map(|first| first.key.clone()).min() else {
                return Ok(());
            };
            let mut records = Vec::new();
            let mut removals = 0;
            for cursor in &mut cursors {
                let Some(changed) = cursor.take(&key) else {
                    continue;
                };
                if changed.was_removed
                    && let Source::Copy { copies, .. } = cursor.source
                {
                    removals += copies;
                }
                records.extend(changed.record);
            }
            let was_removed = self
                .removals_needed
                .is_some_and(|needed| removals >= needed);
            if let Some(change) = change_of(records, was_removed)? {
                upload.add(&key, change).await?;
            }
        }
    }
}

fn is_disk_failure(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Io | ErrorKind::Corruption)
}

/// Combines what several owners have of one key.
fn change_of(records: Vec<Bytes>, was_removed: bool) -> Result<Option<Change>> {
    let mut merged: Option<Bytes> = None;
    for record in records {
        merged = Some(match merged {
            Some(other) if other != record => {
                let both = encoding::decode(&other)?.merge(&encoding::decode(&record)?);
                encoding::encode(&both)
            }
            _ => record,
        });
    }
    Ok(match merged {
        None => was_removed.then_some(Change::Delete),
        // The archive may lack the tombstone that was collected, and this record does not cover the value before it.
        Some(record) if was_removed => Some(Change::Put(Content::Record(record))),
        Some(record) => Some(Change::Merge(record)),
    })
}

impl Cursor {
    fn new(source: Source) -> Self {
        Self {
            source,
            records: VecDeque::new(),
            last_key: None,
            has_more: true,
        }
    }

    /// Fetches the next page once the last one is used up.
    async fn fill(&mut self, writer: &HeadWriter, shard: ShardId) -> Result<()> {
        if !self.records.is_empty() || !self.has_more {
            return Ok(());
        }
        let page = self.fetch(writer, shard).await?;
        self.last_key = page.items.last().map(|last| last.key.clone());
        if page.more && self.last_key.is_none() {
            return Err(control::unexpected_reply("a request for changes"));
        }
        self.has_more = page.more;
        self.records = page.items.into();
        Ok(())
    }

    async fn fetch(&self, writer: &HeadWriter, shard: ShardId) -> Result<ChangesPage> {
        let core = &writer.core;
        let Source::Copy { owner, since, .. } = self.source else {
            let eventual = &core.serving()?.eventual;
            return eventual.fallback_page(shard, self.last_key.as_ref()).await;
        };
        let request = control::Kind::FetchChanges(FetchChanges {
            shard,
            since,
            after: self.last_key.clone(),
        });
        let deadline = core.env.deadline(core.settings.timeout());
        match ask_member(core, owner, request, deadline).await? {
            control::Kind::Changes(page) => Ok(page),
            _ => Err(control::unexpected_reply("a request for changes")),
        }
    }

    fn take(&mut self, key: &Bytes) -> Option<ChangedRecord> {
        if self.records.front()?.key == key {
            self.records.pop_front()
        } else {
            None
        }
    }
}

/// Adds the changes of all eventual shards, as a majority of their owners has them.
pub(super) async fn add_acknowledged(
    writer: &HeadWriter,
    upload: &mut Upload<'_>,
    trust: &Trust,
) -> Result<()> {
    let marks = ArchiveMarks::Eventual(marks(&upload.base));
    let poll = Poll::among(writer, &marks, trust).await?;
    for shard in poll.shards(writer, Kind::Eventual) {
        if upload.skips(&poll.topology, shard) {
            continue;
        }
        let owners = poll.owners(shard);
        loop {
            let unreadable = upload.unreadable.len();
            add_shard(writer, upload, shard, &owners).await?;
            if upload.unreadable.len() == unreadable {
                break;
            }
            // The other owners may be a majority.
            upload.left_out.remove(&shard);
        }
    }
    Ok(())
}

async fn add_shard(
    writer: &HeadWriter,
    upload: &mut Upload<'_>,
    shard: ShardId,
    owners: &Owners<'_>,
) -> Result<()> {
    let Some(mut copies) = complete_copies(owners, shard) else {
        upload.leave_out(shard, too_few_owners(shard));
        return Ok(());
    };
    let mut readable = copies.clone();
    readable.retain(|(owner, _)| !upload.unreadable.contains(owner));
    if readable.len() >= owners.needed {
        copies = readable;
    }
    let mut plan = Plan::of(&copies, owners.needed);
    // The archive may have the only copy of a record.
    plan.is_whole &= !owners.answers.iter().any(|(_, answer)| answer.is_damaged);
    plan.add_to(writer, upload, shard).await
}

/// Adds the records that this node holds for other owners.
pub(super) async fn add_fallbacks(writer: &HeadWriter, upload: &mut Upload<'_>) -> Result<()> {
    let plan = Plan {
        sources: vec![Source::Fallbacks],
        keeps_roots: true,
        ..Plan::default()
    };
    for shard in writer.core.serving()?.eventual.fallback_shards()? {
        plan.add_to(writer, upload, shard).await?;
    }
    Ok(())
}

/// Adds the records of this node's copies that the archive may lack.
pub(super) async fn add_own(
    writer: &HeadWriter,
    upload: &mut Upload<'_>,
    is_wanted: ShardFilter<'_>,
) -> Result<()> {
    let serving = writer.core.serving()?;
    let topology = writer.topology()?;
    let marks = marks(&upload.base);
    let copies = serving.eventual.poll_changes(&topology, &marks).await;
    let shards = shards_of(writer, &topology, Kind::Eventual).into_iter();
    for shard in shards.filter(|shard| is_wanted(*shard)) {
        let mut plan = Plan {
            keeps_roots: true,
            ..Plan::default()
        };
        if let Some(changes) = changes_of(&copies, shard) {
            plan.roots.push(changes.root);
            plan.sources
                .push(Source::of_one(serving.number, changes.since));
        } else if copies.unsure.contains(&shard.partition) {
            plan.sources.push(Source::of_one(serving.number, None));
        }
        plan.add_to(writer, upload, shard).await?;
    }
    Ok(())
}

/// The marks of a cluster that has just loaded the shards of a head, and has changed nothing since.
pub(super) async fn present_marks(
    writer: &HeadWriter,
    head: &Head,
) -> Result<Vec<(ShardId, Mark)>> {
    let no_marks = ArchiveMarks::Eventual(BTreeMap::new());
    let poll = Poll::run(writer, &no_marks, head.roster.epoch).await?;
    let mut present = Vec::new();
    for shard in marks(head).into_keys() {
        let copies = complete_copies(&poll.owners(shard), shard);
        let mut roots = Vec::new();
        for (_, changes) in copies.ok_or_else(|| too_few_owners(shard))? {
            roots.push(changes.map_or(EMPTY_ROOT, |changes| changes.root));
        }
        roots.sort_unstable();
        roots.dedup();
        roots.truncate(ROOTS_MAX);
        present.push((shard, Mark::Roots(roots)));
    }
    Ok(present)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkeep_base::{BucketId, PartitionId};

    /// The plan for three owners. Each has its root and the root since which it knows its changes, or is unchanged.
    fn plan(owners: [Option<(u128, Option<u128>)>; 3]) -> Plan {
        let shard = ShardId {
            partition: PartitionId(0),
            bucket: BucketId(0),
        };
        let changes = owners.map(|one| one.map(|(root, since)| CopyChanges { shard, root, since }));
        let numbers = (1..).map(NodeNumber);
        let copies = Vec::from_iter(numbers.zip(changes.iter().map(Option::as_ref)));
        Plan::of(&copies, 2)
    }

    fn copy(owner: u32, since: Option<u128>, copies: usize) -> Source {
        let owner = NodeNumber(owner);
        Source::Copy {
            owner,
            since,
            copies,
        }
    }

    #[test]
    fn owners_with_the_same_root_are_read_once_and_only_their_changes() {
        let plan = plan([Some((7, None)), Some((7, Some(5))), Some((7, None))]);
        assert_eq!(plan.sources, [copy(2, Some(5), 3)]);
        assert!(!plan.is_whole);
        assert_eq!(plan.mark(Some(&Mark::Roots(vec![5]))), Mark::Roots(vec![7]));
    }

    #[test]
    fn a_minority_that_does_not_know_its_changes_is_not_read() {
        assert_eq!(plan([None, None, Some((9, None))]).sources, []);
    }

    #[test]
    fn an_owner_that_is_behind_keeps_its_root_in_the_mark() {
        let plan = plan([None, Some((7, Some(5))), Some((8, Some(5)))]);
        let mark = plan.mark(Some(&Mark::Roots(vec![5])));
        assert_eq!(mark, Mark::Roots(vec![7, 8, 5]));
    }

    #[test]
    fn whole_copies_replace_a_shard_whose_changes_no_majority_knows() {
        let plan = plan([Some((7, Some(5))), Some((8, None)), Some((8, None))]);
        assert_eq!(plan.sources, [copy(1, None, 1), copy(2, None, 2)]);
        assert!(plan.is_whole);
    }
}
