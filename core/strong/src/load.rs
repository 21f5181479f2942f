//! Gives an unused shard its first state, from the archive. The loader is elected like any leader, but needs no
//! replica: it sends the pages of a catch-up to all owners, which write them as tables.
//!
//! All loaders of a restore send the same records under the same version. So each continues the work of the last.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::join_all;

use crate::message_size::bytes_of;
use crate::poll::{Electorate, Poll};
use crate::record::{Expiry, Record};
use crate::{Strong, Updating};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{Epoch, NodeNumber, Time};
use ringkeep_base::{Backoff, Deadline, planted};
use ringkeep_commands::{Inner, check_key, check_value, is_inner_key};
use ringkeep_peers::{current, gone};
use ringkeep_ring::majority;
use ringkeep_ring::preference::Nodes;
use ringkeep_ring::shard::{Position, ShardId, Term};
use ringkeep_storage::key::after;
use ringkeep_wire::strong::{Ballot, Batches, Page, Progress, Update, Updated, Vote};
use ringkeep_wire::{Request, Response};

/// The size of a page. No request waits behind it.
const PAGE_BYTES: usize = 512 << 10;
/// An owner is left out if a page takes this many times its usual timeout. The next leader brings it up to date.
const TIMEOUTS_MAX: u32 = 10;
const BACKOFF: Backoff = Backoff::from_ms(20, 500);

/// The load of one shard. After an error, begin another.
#[derive(Debug)]
pub struct ShardLoad<'a> {
    strong: &'a Strong,
    shard: ShardId,
    /// The epoch that the owners must know.
    epoch: Epoch,
    /// The position of the loaded shard.
    position: Position,
    /// A commit needs a majority of each.
    sets: Vec<Nodes>,
    /// The owners that have all pages so far, with their last answers.
    followers: BTreeMap<NodeNumber, Option<Box<Progress>>>,
    /// The key at which the next page begins.
    from: Bytes,
    /// The records of that page so far, and their size.
    records: Vec<(Bytes, Option<Bytes>)>,
    bytes: usize,
}

impl Strong {
    /// Begins to load a shard of a sealed topology that is still opening. `version` identifies the restore, and is that
    /// of all records. `None` if the shard must be loaded by commands, because it has batches.
    ///
    /// # Errors
    /// `QuorumUnavailable` if too few owners vote for the loader.
    pub async fn begin_load(&self, shard: ShardId, version: Time) -> Result<Option<ShardLoad<'_>>> {
        let topology = current(self.replicas.deps.source.as_ref())?;
        let bucket = topology
            .buckets
            .get(&shard.bucket)
            .ok_or_else(|| gone(shard.bucket))?;

        let electorate = Electorate::of(shard, &topology, bucket);
        let term = Term {
            epoch: electorate.epoch,
            round: if electorate.is_moving {
                Term::JOINT_ROUND
            } else {
                1
            },
            leader: self.replicas.deps.number,
        };
        let mut sets = topology
            .replica_set(shard.partition, bucket)
            .sets()
            .to_vec();
        for set in &mut sets {
            set.retain(|node| !topology.is_removed(*node));
        }
        let mut load = ShardLoad {
            strong: self,
            shard,
            epoch: topology.epoch,
            position: Position { term, version },
            followers: sets.iter().flatten().map(|node| (*node, None)).collect(),
            sets,
            from: Bytes::new(),
            records: Vec::new(),
            bytes: 0,
        };
        Ok(load.campaign(&electorate).await?.then_some(load))
    }
}

impl ShardLoad<'_> {
    /// Adds a key that is greater than all earlier ones. `expires` is in Unix milliseconds.
    ///
    /// # Errors
    /// `InvalidArgument` if the key or the value exceeds its limit. `QuorumUnavailable` if too few owners follow.
    pub async fn add(&mut self, key: Bytes, value: Bytes, expires: Option<u64>) -> Result<()> {
        let limits = &self.strong.replicas.limits;
        if !is_inner_key(&key) {
            check_key(&key, limits.key_bytes_max)?;
            check_value(&value, limits.value_bytes_max)?;
        } else if Inner::Usage.has(&key) {
            // The leader counts the size of a cache again.
            return Ok(());
        }
        let record = Record {
            version: self.position.version,
            expiry: expires.map(|at_ms| Expiry {
                at_ms: at_ms.max(1),
                countdown: None,
            }),
            value,
        };
        let entry = (key, Some(record.encode()));
        if self.bytes + bytes_of(&entry) > PAGE_BYTES.min(limits.update_bytes_max) {
            self.send_records().await?;
        }
        self.bytes += bytes_of(&entry);
        self.records.push(entry);
        Ok(())
    }

    /// Commits the shard. It then needs a leader, which looks after the owners that were left out.
    ///
    /// # Errors
    /// `QuorumUnavailable` if too few owners follow.
    pub async fn finish(mut self) -> Result<()> {
        self.send_records().await?;
        self.send_page(None).await
    }

    /// Asks for votes with an empty log. Returns false if that is too short.
    async fn campaign(&mut self, electorate: &Electorate) -> Result<bool> {
        for trial in [true, false] {
            let mut votes = self.votes(trial).await;
            let is_used = votes
                .values()
                .any(|vote| vote.position != Position::default());
            let term = &mut self.position.term;
            for vote in votes.values() {
                if trial && vote.current_term.epoch == term.epoch {
                    term.round = term.round.max(vote.current_term.round.saturating_add(1));
                }
            }
            self.followers
                .retain(|node, _| votes.get(node).is_some_and(|vote| vote.granted));
            votes.retain(|node, _| electorate.owners.contains(node));
            let poll = Poll {
                electorate: electorate.clone(),
                votes,
                failures: BTreeMap::new(),
            };
            // A whole majority also keeps the term unique, although the loader does not store it.
            if !poll.elects() || !self.has_majority() {
                return if is_used {
                    Ok(false)
                } else {
                    Err(self.unavailable())
                };
            }
        }
        Ok(true)
    }

    async fn votes(&self, trial: bool) -> BTreeMap<NodeNumber, Vote> {
        let ballot = Ballot {
            epoch: self.epoch,
            shard: self.shard,
            term: self.position.term,
            position: Position::default(),
            trial,
        };
        let replicas = &self.strong.replicas;
        let deadline = replicas.deps.env.deadline(replicas.limits.peer_timeout);
        let ask = |node: NodeNumber| async move {
            match self.call(node, Request::Ballot(ballot), deadline).await {
                Ok(Response::Vote(vote)) => Some((node, vote)),
                _ => None,
            }
        };
        let asked = self
            .followers
            .keys()
            .copied()
            .filter(|node| self.is_up(*node));
        join_all(asked.map(ask).collect::<Vec<_>>())
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    async fn send_records(&mut self) -> Result<()> {
        let Some((last, _)) = self.records.last() else {
            return Ok(());
        };
        let to = after(last);
        self.send_page(Some(&to)).await?;
        self.from = to;
        self.records.clear();
        self.bytes = 0;
        Ok(())
    }

    /// Brings the followers up to a key, or to the end.
    async fn send_page(&mut self, to: Option<&Bytes>) -> Result<()> {
        let mut deliveries = Vec::new();
        let followers = std::mem::take(&mut self.followers);
        let load = &*self;
        for (node, progress) in followers {
            deliveries.push(async move { (node, load.deliver(node, progress, to).await) });
        }
        let mut failure = None;
        for (node, delivered) in join_all(deliveries).await {
            match delivered {
                Ok(progress) => drop(self.followers.insert(node, progress)),
                Err(error) => failure = Some(error),
            }
        }
        match failure {
            Some(error) if !self.has_majority() => Err(error),
            _ => Ok(()),
        }
    }

    /// Sends a follower the part of the page that it lacks. Returns its progress, or `None` after the last page.
    async fn deliver(
        &self,
        node: NodeNumber,
        mut progress: Option<Box<Progress>>,
        to: Option<&Bytes>,
    ) -> Result<Option<Box<Progress>>> {
        let replicas = &self.strong.replicas;
        let patience = replicas
            .deps
            .env
            .deadline(replicas.limits.page_timeout(self.bytes) * TIMEOUTS_MAX);
        let mut backoff = BACKOFF;
        let mut failure = None;
        loop {
            let has_page =
                |reported: &Progress| to.is_some_and(|to| self.first_lacking(reported) >= *to);
            if progress.as_deref().is_some_and(has_page) {
                return Ok(progress);
            }
            if failure.is_some() && replicas.deps.peers.is_down(node) || patience.passed() {
                break;
            }
            let mut update = self.question();
            if let Some(reported) = progress.take() {
                let lacking = self.first_lacking(&reported);
                // A restart has taken its unfinished table.
                let lacks_earlier_pages = lacking < self.from;
                planted!(LoadSkipsLostPages => let lacks_earlier_pages = false);
                if lacks_earlier_pages {
                    break;
                }
                let page = Page {
                    token: reported.token,
                    to: to.cloned(),
                    ..Page::default()
                };
                update.page = Some(Box::new(page));
                update.records = self
                    .records
                    .iter()
                    .filter(|(key, _)| *key >= lacking)
                    .cloned()
                    .collect();
                if to.is_none() {
                    update.since = self.position;
                }
            }
            match self.replicate(node, update, patience).await {
                Ok(Updated::Done) => return Ok(None),
                Ok(Updated::CatchingUp(reported)) => progress = Some(reported),
                Ok(_) => break,
                Err(error) => {
                    failure = Some(error);
                    replicas.deps.env.sleep(backoff.pause()).await;
                }
            }
        }
        Err(failure.unwrap_or_else(|| self.unavailable()))
    }

    /// The key up to which a follower has the records of this restore.
    fn first_lacking(&self, progress: &Progress) -> Bytes {
        let is_loaded = |at: Position| at.version == self.position.version;
        let mut sections = progress.sections.iter();
        let lacking = sections.find(|section| !section.position.is_some_and(is_loaded));
        lacking
            .map(|section| section.from.clone())
            .unwrap_or_default()
    }

    /// An update that only asks for the progress.
    fn question(&self) -> Update {
        let page = Page {
            to: Some(Bytes::new()),
            ..Page::default()
        };
        Update {
            shard: self.shard,
            term: self.position.term,
            since: Position::default(),
            version: self.position.version,
            latest: true,
            uses_reserve: false,
            committed: Time(0),
            replicated: Time(0),
            page: Some(Box::new(page)),
            batches: Batches::new(),
            records: Default::default(),
            large_outcomes: Vec::new(),
        }
    }

    async fn replicate(
        &self,
        node: NodeNumber,
        update: Update,
        deadline: Deadline,
    ) -> Result<Updated> {
        let request = Request::Replicate {
            epoch: self.epoch,
            updates: vec![update],
        };
        match self.call(node, request, deadline).await? {
            Response::Replicated(mut answers) => answers.pop().ok_or_else(|| self.unavailable()),
            _ => Err(self.unavailable()),
        }
    }

    /// Asks an owner, which may be this node.
    async fn call(
        &self,
        node: NodeNumber,
        request: Request,
        deadline: Deadline,
    ) -> Result<Response> {
        let Strong {
            replicas,
            elections,
            receiver,
            ..
        } = self.strong;
        let is_own = node == replicas.deps.number;
        match request {
            Request::Ballot(ballot) if is_own => deadline
                .limit(elections.vote(&ballot))
                .await?
                .map(Response::Vote),
            Request::Replicate { updates, .. } if is_own => match receiver.step(&updates)? {
                Updating::Done(answers) => Ok(Response::Replicated(answers)),
                Updating::Waits(answers) => {
                    deadline.limit(answers).await?.map(Response::Replicated)
                }
            },
            request => replicas
                .deps
                .peers
                .call_either_way(node, request, deadline)
                .await?
                .into_result(),
        }
    }

    fn is_up(&self, node: NodeNumber) -> bool {
        let deps = &self.strong.replicas.deps;
        node == deps.number || deps.peers.is_healthy(node)
    }

    fn has_majority(&self) -> bool {
        self.sets.iter().all(|set| {
            let following = set.iter().filter(|node| self.followers.contains_key(node));
            following.count() >= majority(set.len())
        })
    }

    fn unavailable(&self) -> Error {
        let text = format!(
            "too few owners of partition {} take its data",
            self.shard.partition
        );
        Error::new(ErrorKind::QuorumUnavailable, text)
    }
}
