//! Uploads the changes of strong shards. Each is one state of the keys that have changed since the shard's mark,
//! so the archive never has half a transaction. A mark only falls if the cluster has lost that state with its members.

use std::collections::BTreeMap;

use futures_util::future::join_all;

use super::head::HeadWriter;
use super::poll::{Poll, Trust, shards_of, too_few_owners};
use super::upload::{ShardFilter, Upload};
use ringkeep_archive::{Change, Content, Head, Mark};
use ringkeep_base::ids::{Epoch, Time};
use ringkeep_base::{Error, ErrorKind, Result};
use ringkeep_peers::TransactRequest;
use ringkeep_ring::Kind;
use ringkeep_ring::preference::Nodes;
use ringkeep_ring::shard::{Position, ShardId};
use ringkeep_strong::ShardSnapshot;
use ringkeep_wire::control::ArchiveMarks;
use ringkeep_wire::snapshot::{SnapshotPage, snapshot_call};

/// The shards whose first pages are fetched together. Most have only one.
const SHARDS_AT_ONCE: usize = 4;

/// The source of the pages of one snapshot.
enum Pages {
    /// The shard's leader, which answers once the state is committed.
    Leader { cursor: Time },
    /// This node's own replica.
    Own(ShardSnapshot),
}

/// A snapshot of the keys of a shard that have changed since its mark.
struct Snapshot<'a> {
    writer: &'a HeadWriter,
    shard: ShardId,
    since: Position,
    pages: Pages,
}

fn marks(head: &Head) -> BTreeMap<ShardId, Position> {
    let mut marks = BTreeMap::new();
    for (shard, mark) in &head.marks {
        if let Mark::Position(position) = mark {
            marks.insert(*shard, *position);
        }
    }
    marks
}

fn mark_of(head: &Head, shard: ShardId) -> Position {
    match head.marks.get(&shard) {
        Some(Mark::Position(position)) => *position,
        _ => Position::default(),
    }
}

/// Adds the changes of all strong shards, as their leaders have them.
pub(super) async fn add_committed(
    writer: &HeadWriter,
    upload: &mut Upload<'_>,
    trust: &Trust,
) -> Result<()> {
    let marks = ArchiveMarks::Strong(marks(&upload.base));
    let poll = Poll::among(writer, &marks, trust).await?;
    let mut changed = Vec::new();
    for shard in poll.shards(writer, Kind::Strong) {
        if upload.skips(&poll.topology, shard) {
            continue;
        }
        let owners = poll.owners(shard);
        let mut answers = owners.answers.iter();
        if owners.answers.len() < owners.needed {
            upload.leave_out(shard, too_few_owners(shard));
        } else if answers.any(|(_, answer)| answer.ahead.contains_key(&shard)) {
            changed.push(shard);
        }
    }
    for shards in changed.chunks(SHARDS_AT_ONCE) {
        let mut snapshots = Vec::new();
        for shard in shards {
            snapshots.push(Snapshot {
                writer,
                shard: *shard,
                since: mark_of(&upload.base, *shard),
                pages: Pages::Leader { cursor: Time(0) },
            });
        }
        let first_pages = join_all(snapshots.iter_mut().map(Snapshot::next_page)).await;
        for (snapshot, first_page) in snapshots.into_iter().zip(first_pages) {
            snapshot.add_to(upload, first_page).await?;
        }
    }
    Ok(())
}

/// Adds the changes of this node's replicas that are ahead of their marks. Their last batches may not be committed.
pub(super) async fn add_own(
    writer: &HeadWriter,
    upload: &mut Upload<'_>,
    is_wanted: ShardFilter<'_>,
) -> Result<()> {
    let strong = &writer.core.serving()?.strong;
    let ahead = strong.ahead_of(&marks(&upload.base)).await?;
    let ahead = BTreeMap::from_iter(ahead);
    for shard in shards_of(writer, &*writer.topology()?, Kind::Strong) {
        let since = mark_of(&upload.base, shard);
        // A replica that is being loaded has nothing that the archive lacks.
        if !ahead.contains_key(&shard) || !is_wanted(shard) || upload.base.is_loading(shard) {
            continue;
        }
        let own = match strong.own_snapshot(shard, since) {
            Ok(Some(own)) => own,
            Ok(None) => continue,
            Err(error) => {
                upload.leave_out(shard, error);
                continue;
            }
        };
        let mut snapshot = Snapshot {
            writer,
            shard,
            since,
            pages: Pages::Own(own),
        };
        let first_page = snapshot.next_page().await;
        snapshot.add_to(upload, first_page).await?;
    }
    Ok(())
}

/// Those of these shards whose marks no owner that answers has reached, each with the owners that do not answer.
pub(super) async fn behind_archive(
    writer: &HeadWriter,
    head: &Head,
    lost: &BTreeMap<ShardId, Nodes>,
) -> Result<BTreeMap<ShardId, Nodes>> {
    let mut marks = marks(head);
    marks.retain(|shard, _| lost.contains_key(shard));
    let poll = Poll::run(writer, &ArchiveMarks::Lost(marks.clone()), Epoch::default()).await?;
    let mut behind = BTreeMap::new();
    for (shard, owners) in lost.iter().filter(|(shard, _)| marks.contains_key(shard)) {
        let mut answers = owners.iter().filter_map(|owner| poll.answers.get(owner));
        if !answers.any(|answer| answer.ahead.contains_key(shard)) {
            let mut unheard = owners.clone();
            unheard.retain(|owner| !poll.answers.contains_key(owner));
            behind.insert(*shard, unheard);
        }
    }
    Ok(behind)
}

/// The marks of a cluster that has just loaded the shards of a head, and has changed nothing since.
pub(super) async fn present_marks(
    writer: &HeadWriter,
    head: &Head,
) -> Result<Vec<(ShardId, Mark)>> {
    let no_marks = ArchiveMarks::Strong(BTreeMap::new());
    let poll = Poll::run(writer, &no_marks, head.roster.epoch).await?;
    let mut present = Vec::new();
    for shard in marks(head).into_keys() {
        let owners = poll.owners(shard);
        let mut positions = Vec::new();
        for (_, answer) in &owners.answers {
            // An owner that does not list the shard is at the first position. One that lists it without a position does
            // not count.
            let position = answer.ahead.get(&shard).copied();
            positions.extend(position.unwrap_or(Some(Position::default())));
        }
        if positions.len() < owners.needed {
            return Err(too_few_owners(shard));
        }
        let latest = positions.into_iter().max().unwrap_or_default();
        present.push((shard, Mark::Position(latest)));
    }
    Ok(present)
}

impl Snapshot<'_> {
    async fn next_page(&mut self) -> Result<SnapshotPage> {
        let cursor = match &mut self.pages {
            Pages::Own(snapshot) => return snapshot.next_page(),
            Pages::Leader { cursor } => cursor,
        };
        let core = &self.writer.core;
        let call = snapshot_call(*cursor, self.since);
        let deadline = core.env.deadline(core.settings.timeout());
        let request = TransactRequest::new(self.shard, [call], deadline, core.env.trace());
        let outcome = core.route(&request).await?.only()?.outcome;
        let Some(found) = outcome.into_found() else {
            let text = format!(
                "partition {} got another leader while it was read",
                self.shard.partition
            );
            return Err(Error::new(ErrorKind::QuorumUnavailable, text));
        };
        *cursor = found.version;
        SnapshotPage::decode(found.value)
    }

    /// Whether the cluster goes on without the state of the mark, as after `recover`. Nobody can commit it any more.
    fn shows_loss(&self, first: &SnapshotPage) -> bool {
        let is_committed = matches!(self.pages, Pages::Leader { .. });
        let is_behind = first.is_whole && first.position < self.since;
        let leader = self.since.term.leader;
        let topology = self.writer.topology();
        is_committed && is_behind && topology.is_ok_and(|known| known.membership().is_gone(leader))
    }

    async fn add_to(mut self, upload: &mut Upload<'_>, first: Result<SnapshotPage>) -> Result<()> {
        match first {
            Ok(page) if page.position > self.since || self.shows_loss(&page) => {
                upload.begin_shard(self.shard, page.is_whole);
                let read = self.add_pages(upload, page).await;
                return upload.end_shard(self.shard, read).await;
            }
            // No leader of the same history has an earlier term and a later version.
            Ok(page) if page.position.version > self.since.version => {
                upload.leave_out(self.shard, Error::invalid(
                    "it is newer than the directories of this cluster: give the cluster another prefix, or start \
                    all nodes on empty directories to continue with the archived data",
                ));
            }
            Ok(_) => {}
            Err(error) => upload.leave_out(self.shard, error),
        }
        Ok(())
    }

    async fn add_pages(&mut self, upload: &mut Upload<'_>, mut page: SnapshotPage) -> Result<Mark> {
        loop {
            for (key, found) in page.items {
                let change = match found {
                    Some(found) => Change::Put(Content::Value {
                        bytes: found.value,
                        expires: found.expires,
                    }),
                    None => Change::Delete,
                };
                upload.add(&key, change).await?;
            }
            if !page.more {
                return Ok(Mark::Position(page.position));
            }
            tokio::task::yield_now().await;
            page = self.next_page().await?;
        }
    }
}
