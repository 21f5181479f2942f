//! Leader election. An owner searches for the leader, or starts an election, only when a request
//! needs a leader. So idle shards send no messages.
//!
//! The owner first polls all other owners. If one of them leads and reaches a majority, the request goes
//! there. Otherwise the best candidate (see `poll`) asks for votes in a new term. It needs so many that one
//! voter has each committed batch: two of three owners, but one of two. Replicas refuse a candidate
//! whose log is behind their own, so every elected leader has all committed batches.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join;
use futures_util::stream::FuturesUnordered;

use super::StrongDeps;
use super::append::Appender;
use super::backlog::Backlog;
use super::execute::WriteSet;
use super::keys::{self, HardState};
use super::leading::Leading;
use super::local_reads::LocalReads;
use super::poll::{Electorate, Poll, Removal};
use super::replicas::LocalReplicas;
use super::replicate::Replicator;
use super::shard::{Answer, Shard, State, has_space};
use crate::append::Appended;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{Epoch, NodeNumber, Time};
use ringkeep_base::planted;
use ringkeep_peers::{current, gone};
use ringkeep_ring::shard::{Position, ReplicaState, ShardId, Term};
use ringkeep_ring::{BucketSettings, Topology};
use ringkeep_storage::Batch;
use ringkeep_wire::strong::{Ballot, Vote};
use ringkeep_wire::{Request, Response};

/// How long to wait for the answer of a slow owner during a poll.
const VOTE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a found leader is reused for other requests.
const LEADER_CACHE_TTL: Duration = Duration::from_millis(50);
/// Elections that an owner attempts for one request before it gives up.
const ELECTIONS_MAX: usize = 4;
/// The longest pause between two attempts. The pause is random, so that competing candidates do not
/// collide again.
const PAUSE: Duration = Duration::from_millis(20);

/// The most keys of a shard whose new owners count at once.
const SMALL_SHARD_KEYS: usize = 256;
/// The most bytes of such a shard.
const SMALL_SHARD_BYTES: usize = 64 << 10;

/// A leader that was found, and the time of the search.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FoundLeader {
    leader: NodeNumber,
    at: tokio::time::Instant,
}

/// The state of a shard according to its owners.
pub(crate) struct Survey {
    /// No batch was ever committed. A majority of the owners also knows the current topology then.
    pub(crate) is_unused: bool,
    /// An owner leads the shard, and commits with a majority of both sets of owners.
    pub(crate) is_joint: bool,
}

/// Finds and elects leaders, and answers the ballots of other candidates.
#[derive(Debug)]
pub struct Elections {
    deps: Arc<StrongDeps>,
    replicas: Arc<LocalReplicas>,
    appender: Arc<Appender>,
    replicator: Arc<Replicator>,
    local_reads: Arc<LocalReads>,
}

impl Elections {
    pub(crate) fn new(
        replicas: &Arc<LocalReplicas>,
        appender: &Arc<Appender>,
        replicator: &Arc<Replicator>,
        local_reads: &Arc<LocalReads>,
    ) -> Arc<Self> {
        Arc::new(Self {
            deps: Arc::clone(&replicas.deps),
            replicas: Arc::clone(replicas),
            appender: Arc::clone(appender),
            replicator: Arc::clone(replicator),
            local_reads: Arc::clone(local_reads),
        })
    }

    /// Finds the node that leads the shard or should lead it. Returns `None` if this node is now
    /// the leader.
    ///
    /// # Errors
    /// `QuorumUnavailable` if no majority of the owners answers; `Timeout`.
    pub(crate) async fn lead(
        self: &Arc<Self>,
        shard: &Arc<Shard>,
        deadline: Deadline,
    ) -> Result<Option<NodeNumber>> {
        let mut turn = deadline.limit(shard.electing.lock()).await?;
        if let Some(found) = *turn
            && self.deps.env.now().saturating_duration_since(found.at) < LEADER_CACHE_TTL
        {
            return Ok(Some(found.leader));
        }
        for _ in 0..ELECTIONS_MAX {
            let topology = current(self.deps.source.as_ref())?;
            let bucket = topology
                .buckets
                .get(&shard.id.bucket)
                .ok_or_else(|| gone(shard.id.bucket))?;
            let electorate = Electorate::of(shard.id, &topology, bucket);
            let epoch = electorate.epoch;
            let owners = &electorate.owners;
            if shard
                .state
                .lock()
                .leading
                .as_ref()
                .is_some_and(|leading| self.stays(leading, epoch))
            {
                return Ok(None);
            }
            if !owners.contains(&self.deps.number) {
                let gone = || {
                    Error::new(
                        ErrorKind::QuorumUnavailable,
                        "all owners of the key were removed: wait until new owners have taken over, then import \
                    the lost data",
                    )
                };
                return owners.first().copied().map(Some).ok_or_else(gone);
            }
            planted!(TermOutlivesRestart => {
                let term = shard.state.lock().hard_state.current_term;
                let is_own = (term.epoch, term.leader) == (epoch, self.deps.number);
                if is_own && self.begin(shard, &electorate, term, deadline).await? {
                    return Ok(None);
                }
            });
            let poll = self
                .poll(shard, &topology, &electorate, None, deadline)
                .await?;
            if let Some(newer) = poll
                .votes
                .values()
                .map(|vote| vote.current_term.epoch)
                .find(|newer| *newer > epoch)
            {
                self.deps.source.refresh(newer, deadline).await?;
                continue;
            }
            // A leader that promotes its learners stays the leader.
            let leads = poll
                .votes
                .get(&self.deps.number)
                .is_some_and(|own| own.leads);
            let leader = if leads {
                self.deps.number
            } else {
                let chosen = poll.choose(self.deps.number);
                if chosen.is_err() && poll.is_stranded() {
                    self.replicas.note_stranded(shard.id);
                }
                chosen?
            };
            if leader != self.deps.number {
                *turn = Some(FoundLeader {
                    leader,
                    at: self.deps.env.now(),
                });
                return Ok(Some(leader));
            }
            if self.campaign(shard, &topology, &poll, deadline).await? {
                *turn = None;
                return Ok(None);
            }
            let pause = self
                .deps
                .env
                .random_below(u64::try_from(PAUSE.as_micros()).unwrap_or(1));
            self.deps
                .env
                .sleep(Duration::from_micros(pause).min(deadline.remaining()))
                .await;
        }
        Err(Error::new(
            ErrorKind::QuorumUnavailable,
            "the owners of the key could not agree on a leader: try again. Check the members with `ringkeep \
            status`",
        ))
    }

    /// Whether a leader needs no new term: it is one of the current owners, and has no learners to promote.
    pub(crate) fn stays(&self, leading: &Leading, epoch: Epoch) -> bool {
        leading.term.epoch == epoch && !leading.may_promote(|node| self.deps.peers.is_working(node))
    }

    /// Sends a ballot to the other owners: a trial that only reads their state, or a request for
    /// votes if `term` is set. Waits for all healthy owners, for at most `VOTE_TIMEOUT`. A vote has to reach the
    /// voter's disk, so those that a candidate cannot do without get longer.
    pub(crate) async fn poll(
        &self,
        shard: &Shard,
        topology: &Topology,
        electorate: &Electorate,
        term: Option<Term>,
        deadline: Deadline,
    ) -> Result<Poll> {
        let Electorate {
            epoch,
            owners,
            needed,
            ..
        } = electorate;
        let epoch = *epoch;
        let trial = term.is_none();
        // Nobody promises anything in a trial, so its round does not matter.
        let term = term.unwrap_or(Term {
            epoch,
            round: u32::MAX,
            leader: self.deps.number,
        });
        let position = shard.state.lock().backlog.position();
        let ballot = Ballot {
            epoch: topology.required_epoch(epoch),
            shard: shard.id,
            term,
            position,
            trial,
        };
        let votes = BTreeMap::new();
        let failures = BTreeMap::new();
        let mut poll = Poll {
            electorate: electorate.clone(),
            votes,
            failures,
        };
        if owners.contains(&self.deps.number) {
            // Always a trial: a candidate has already promised its own term in `campaign`.
            let mut own = shard
                .vote(
                    &Ballot {
                        trial: true,
                        ..ballot
                    },
                    epoch,
                    electorate.admits_damaged(),
                    self.deps.engine(),
                )?
                .value;
            own.can_lead &= self.replicas.can_lead();
            poll.votes.insert(self.deps.number, own);
        }
        let others = owners.iter().filter(|node| **node != self.deps.number);
        let patience = deadline.min(self.deps.env.deadline(VOTE_TIMEOUT));
        let limit = if trial {
            patience
        } else {
            // The sync of a vote may have to wait for another one.
            let syncs = VOTE_TIMEOUT.max(self.replicas.limits.peer_timeout * 2);
            deadline.min(self.deps.env.deadline(syncs))
        };
        // Other nodes may not reach a leader that this node finds over an inbound connection, so use those last.
        let is_cut_off = !self.replicas.reaches_majority(shard.id, topology);
        let ask = |node: NodeNumber| async move {
            let peers = &self.deps.peers;
            let ballot = Request::Ballot(ballot);
            let answer = if is_cut_off {
                peers.call_either_way(node, ballot, limit).await
            } else {
                peers.call(node, ballot, limit).await
            };
            (node, answer)
        };
        let mut asked: FuturesUnordered<_> = others.copied().map(ask).collect();
        loop {
            let next = if trial || poll.votes.len() < *needed {
                asked.next().await
            } else {
                patience.limit(asked.next()).await.unwrap_or_default()
            };
            let Some((node, answer)) = next else {
                break;
            };
            match answer {
                Ok(Response::Vote(vote)) => {
                    poll.votes.insert(node, vote);
                }
                Ok(Response::Failed(error)) | Err(error) => {
                    poll.failures
                        .insert(format!("n{node}"), error.message().to_owned());
                }
                Ok(_) => {
                    poll.failures
                        .insert(format!("n{node}"), "an unexpected answer".to_owned());
                }
            }
            let mut missing = owners.iter().filter(|node| !poll.votes.contains_key(node));
            let rest_is_down = missing.all(|node| !self.deps.peers.is_healthy(*node));
            if poll.votes.len() >= *needed && (rest_is_down || !trial && poll.elects()) {
                break;
            }
        }
        if let Some(own) = poll.votes.get_mut(&self.deps.number) {
            own.reaches_majority = self.replicas.reaches_majority(shard.id, topology);
        }
        Ok(poll)
    }

    /// Asks the present owners of a shard about its state.
    pub(crate) async fn survey(
        &self,
        id: ShardId,
        topology: &Topology,
        bucket: &BucketSettings,
        deadline: Deadline,
    ) -> Result<Survey> {
        let electorate = Electorate::of(id, topology, bucket);
        let poll = self
            .poll(
                &*self.replicas.polled(id)?,
                topology,
                &electorate,
                None,
                deadline,
            )
            .await?;
        let unused = |vote: &&Vote| {
            vote.position == Position::default()
                && vote.granted
                && vote.replica_state == ReplicaState::Whole
        };
        let is_unused = poll.votes.values().filter(unused).count() >= electorate.needed;
        let is_joint = poll
            .votes
            .values()
            .any(|vote| vote.leads && vote.current_term.round >= Term::JOINT_ROUND);
        Ok(Survey {
            is_unused,
            is_joint,
        })
    }

    /// Requests votes in a new term and becomes the leader if a majority grants them.
    async fn campaign(
        self: &Arc<Self>,
        shard: &Arc<Shard>,
        topology: &Topology,
        poll: &Poll,
        deadline: Deadline,
    ) -> Result<bool> {
        self.check_waiver(shard, topology)?;
        let same = poll
            .votes
            .values()
            .map(|vote| vote.current_term)
            .filter(|term| term.epoch == poll.electorate.epoch);
        let round = same
            .map(|term| term.round)
            .max()
            .unwrap_or(0)
            .saturating_add(1);
        let mut term = Term {
            epoch: poll.electorate.epoch,
            round,
            leader: self.deps.number,
        };
        let term_lsn = {
            let mut state = shard.writable()?;
            if poll.electorate.is_moving
                && !self.needs_learners(shard.id, &state, &poll.electorate)?
            {
                term.round = round.max(Term::JOINT_ROUND);
            }
            let own = poll.votes.get(&self.deps.number);
            let became_partial = state.is_partial() && !own.is_some_and(|own| own.is_partial);
            let was_damaged = own.is_some_and(|own| own.replica_state == ReplicaState::Incomplete);
            let may_be_damaged = was_damaged && poll.electorate.may_follow_damaged();
            planted!(PartialReplicasLead => let became_partial = false);
            if state.hard_state.current_term >= term
                || state.hard_state.replica_state == ReplicaState::Incomplete && !may_be_damaged
                || became_partial
            {
                return Ok(false);
            }
            state.promise(shard.id, term, self.deps.engine())?;
            state.term_lsn
        };
        if poll.electorate.owners.len() > 1 {
            // The candidate's own promise may reach the disk at the same time as those of the voters.
            let stored = async {
                match term_lsn {
                    Some(term_lsn) => deadline.limit(self.deps.engine().synced(term_lsn)).await?,
                    None => Ok(()),
                }
            };
            let votes = self.poll(shard, topology, &poll.electorate, Some(term), deadline);
            let (stored, votes) = join(stored, votes).await;
            stored?;
            let votes = votes?;
            if !votes.elects() {
                return Ok(false);
            }
            let mut state = shard.state.lock();
            let now = self.deps.env.uptime();
            state.granted.expire(now);
            for vote in votes.votes.values() {
                state.granted.adopt(&vote.holders, now);
            }
        }
        self.begin(shard, &poll.electorate, term, deadline).await
    }

    /// Whether the new owners of a shard should be learners in the next term. Not if they have caught up, or
    /// if one page brings them up to date. And only after a commit: the members may have agreed that an unused
    /// shard needs no leader to pass to its next owners.
    fn needs_learners(&self, id: ShardId, state: &State, electorate: &Electorate) -> Result<bool> {
        let leading = state.leading.as_ref();
        // The present leader only campaigns again to promote its learners.
        if leading.is_some_and(|leading| leading.term.epoch == electorate.epoch) {
            return Ok(false);
        }
        let is_only_owner = electorate.owners.len() == 1 && electorate.removal == Removal::None;
        let is_used = is_only_owner
            || state
                .committed
                .max(leading.map_or(Time(0), Leading::committed))
                > Time(0);
        let bounds = keys::records(id, state.hard_state.generation);
        Ok(is_used
            && self
                .deps
                .engine()
                .scan(
                    &bounds.from,
                    &bounds.to,
                    SMALL_SHARD_KEYS,
                    SMALL_SHARD_BYTES,
                )?
                .more)
    }

    /// Starts to lead by writing an empty batch. Once that is committed, so are all inherited
    /// batches.
    async fn begin(
        self: &Arc<Self>,
        shard: &Arc<Shard>,
        electorate: &Electorate,
        term: Term,
        deadline: Deadline,
    ) -> Result<bool> {
        loop {
            let needed = match self.begin_now(shard, electorate, term)? {
                Begun::Leads(None) => return Ok(true),
                Begun::Leads(Some((lsn, position))) => {
                    let shard = Arc::clone(shard);
                    self.appender.store(vec![Appended {
                        shard,
                        lsn,
                        position,
                    }]);
                    deadline.limit(self.deps.engine().synced(lsn)).await??;
                    return Ok(true);
                }
                Begun::Deposed => return Ok(false),
                Begun::Lease(needed) => needed,
            };
            deadline.limit(self.deps.lease.extend(needed)).await??;
        }
    }

    fn begin_now(
        self: &Arc<Self>,
        shard: &Arc<Shard>,
        electorate: &Electorate,
        term: Term,
    ) -> Result<Begun> {
        let topology = &*current(self.deps.source.as_ref())?;
        let bucket = topology
            .buckets
            .get(&shard.id.bucket)
            .ok_or_else(|| gone(shard.id.bucket))?;
        if Electorate::of(shard.id, topology, bucket) != *electorate {
            // The owners changed since the votes were counted.
            return Ok(Begun::Deposed);
        }
        let mut guard = shard.writable()?;
        let state = &mut *guard;
        // The data may have been found damaged since this node asked for votes. Another owner has
        // to lead then.
        let damaged = state.hard_state.replica_state == ReplicaState::Incomplete
            && !electorate.may_follow_damaged();
        if state.hard_state.current_term != term || damaged {
            return Ok(Begun::Deposed);
        }
        if state.hard_state.replica_state == ReplicaState::Incomplete || state.is_partial() {
            // The records belong to no position. Start a new log, so that all other replicas compare theirs.
            let version = self
                .deps
                .hlc
                .read(self.deps.env.reading())
                .max(state.backlog.position().version);
            state.replace_log(
                shard.id,
                Backlog::after(Position { term, version }),
                Batch::new(),
                self.deps.engine(),
            )?;
        }
        let before = state.backlog.position();
        let first = match self
            .appender
            .next_version(self.deps.env.reading(), before.version)
        {
            Ok(first) => first,
            Err(needed) => return Ok(Begun::Lease(needed.0)),
        };
        // The election has shown that no other replica has more committed data.
        if state.hard_state.replica_state != ReplicaState::Whole {
            let hard_state = HardState {
                replica_state: ReplicaState::Whole,
                ..state.hard_state
            };
            let mut batch = Batch::new();
            batch.put(keys::hard_state(shard.id), hard_state.encode());
            self.deps.engine().apply(batch)?;
            state.hard_state = hard_state;
        }
        let mut sets = topology.replica_set(shard.id.partition, bucket).sets();
        for set in &mut sets {
            set.retain(|node| !topology.is_removed(*node));
        }
        sets.retain(|set| !set.is_empty());
        let mut leading = Leading::new(term, first, before, sets, self.deps.env.uptime_ms());
        let now = self.deps.env.uptime();
        leading.inherit_leases(
            self.local_reads.holders(shard.id, state, topology, now),
            now,
        );
        leading.lines.limit_to(&self.replicas.waiters);
        leading.full = !has_space(self.deps.engine());
        state.leading = Some(leading);
        state.is_current = true;
        let written = self
            .appender
            .write(shard.id, state, first, WriteSet::default(), None, false);
        // Without a batch of its own term, a leader cannot commit.
        let unstored = written.inspect_err(|_| state.leading = None)?;
        if let Some(leading) = &mut state.leading {
            self.replicator.notify(shard, leading);
        }
        Ok(Begun::Leads(unstored))
    }

    /// Keeps a replica that may have lost data from voting under a waiver that has relied on this data.
    fn check_waiver(&self, shard: &Shard, topology: &Topology) -> Result<()> {
        let is_whole = shard.state.lock().hard_state.replica_state == ReplicaState::Whole;
        if is_whole
            || !topology.waivers().has_removed_owner(shard.id)
            || self.deps.source.trusts_waivers()
        {
            return Ok(());
        }
        let text = "it may have lost data, and another owner was removed";
        Err(Error::new(ErrorKind::QuorumUnavailable, text))
    }

    /// Answers the ballot of a candidate.
    ///
    /// # Errors
    /// Errors from the storage engine.
    pub async fn vote(&self, ballot: &Ballot) -> Result<Vote> {
        let topology = current(self.deps.source.as_ref())?;
        let epoch = self.replicas.owners_changed(ballot.shard, &topology);
        let candidate = ballot.term.leader;
        if topology.is_removed(candidate) {
            return Err(Error::invalid(format!(
                "n{candidate} was removed from the cluster"
            )));
        }
        let shard = if ballot.trial {
            self.replicas.polled(ballot.shard)?
        } else {
            self.replicas.shard(ballot.shard)?
        };
        self.check_waiver(&shard, &topology)?;
        let bucket = topology.buckets.get(&shard.id.bucket);
        let admits_damaged = bucket
            .is_some_and(|bucket| Electorate::of(shard.id, &topology, bucket).admits_damaged());
        let Answer { value, synced, .. } =
            shard.vote(ballot, epoch, admits_damaged, self.deps.engine())?;
        if let Some(synced) = synced {
            self.deps.engine().synced(synced).await?;
        }
        let reaches_majority = self.replicas.reaches_majority(ballot.shard, &topology);
        // After its vote, the replica grants no more leases of earlier terms.
        let holders = self.local_reads.holders(
            shard.id,
            &shard.state.lock(),
            &topology,
            self.deps.env.uptime(),
        );
        planted!(VotesNameNoHolders => let holders = Vec::new());
        Ok(Vote {
            reaches_majority,
            can_lead: self.replicas.can_lead(),
            holders,
            ..value
        })
    }
}

/// The result of an attempt to start a term.
enum Begun {
    /// This node leads. Its first batch may still have to reach the disk.
    Leads(Option<(ringkeep_storage::engine::Lsn, Position)>),
    /// This replica has promised a later term meanwhile, its data is damaged, or the owners
    /// changed.
    Deposed,
    /// The clock's lease must first be extended to this time.
    Lease(Time),
}
