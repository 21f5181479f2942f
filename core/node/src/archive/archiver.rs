//! The archiver: the member with the lowest number that reaches the archive. Two at a time do no harm, because each
//! change of the head checks its conditions. It tells all members how far the archive reaches.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{try_join, try_join3};
use tokio::time::Instant;

use super::access::{foreign_head, latest};
use super::head::HeadWriter;
use super::poll::Trust;
use super::power::spread_power_failures;
use super::requests::hear_archiver;
use super::status::{EVENTUAL_INTERVALS, NEWS_INTERVAL, is_permanent};
use super::upload::Upload;
use super::{eventual, strong};
use crate::NodeCore;

use ringkeep_archive::Head;
use ringkeep_base::watched::Watched;
use ringkeep_base::{Backoff, Error, ErrorKind, Result, Settings};
use ringkeep_life::{Life, Reach};
use ringkeep_peers::TopologySource;
use ringkeep_ring::Kind;
use ringkeep_ring::shard::ShardId;
use ringkeep_wire::Request;
use ringkeep_wire::control::{self, ArchiveNews};

/// How often a member checks whether it is the archiver.
const TURN_INTERVAL: Duration = Duration::from_millis(250);
/// Pauses after a failure.
const BACKOFF: Backoff = Backoff::from_ms(100, 5_000);
/// A failure that may pass is reported after it has lasted this long.
const FAILURE_GRACE: Duration = Duration::from_secs(3);
/// Pause after a merge of runs has failed, because each attempt downloads them.
const MERGE_PAUSE: Duration = Duration::from_secs(60);
/// The longest wait for the disks in one pass that a caller has asked for.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);
/// How often old segments are deleted, and how long a new archiver waits before the first time.
const COLLECT_INTERVAL: Duration = Duration::from_secs(24 * 3_600);
const FIRST_COLLECT_DELAY: Duration = Duration::from_secs(600);
/// How often the watermarks rise. A disk image that is less behind the archive may go unnoticed.
const WATERMARK_INTERVAL: Duration = Duration::from_secs(10);

/// The longest time for which the archiver leaves the head unwritten.
fn heartbeat_ms(settings: &Settings) -> u64 {
    settings.archive_silence_ms / 3
}

/// How far the times in the head are behind at most while the archive works.
pub(crate) fn usual_lag(settings: &Settings) -> Reach {
    Reach {
        strong_ms: heartbeat_ms(settings) + settings.archive_interval_ms,
        eventual_ms: heartbeat_ms(settings)
            + u64::from(EVENTUAL_INTERVALS) * settings.archive_interval_ms,
    }
}

/// One of the archiver's concurrent tasks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Duty {
    Ownership,
    Voters,
    Heartbeat,
    Pass(Kind),
    Upkeep,
    Scrub,
    /// Some duty has found damage, and nothing has healed it yet.
    Damage,
}

/// The result of the passes over one kind of buckets.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
struct Reached {
    /// The archive has all writes before this time, in Unix milliseconds.
    time_ms: Option<u64>,
    /// It has all writes before this demand. Demands number the requests of callers that wait for the archive.
    demand: u64,
}

/// How far the archive reaches in each shard of one kind. While shards move, each pass may lack some of them.
#[derive(Debug)]
struct Coverage {
    /// For all shards that the last pass has archived.
    last_pass: Reached,
    /// The others.
    behind: BTreeMap<ShardId, Reached>,
}

impl Coverage {
    /// The coverage after a pass that has left out some shards.
    fn after(&self, pass: Reached, left_out: impl Iterator<Item = ShardId>) -> Self {
        let mut behind = BTreeMap::new();
        for shard in left_out {
            let reached = self.behind.get(&shard).unwrap_or(&self.last_pass);
            behind.insert(shard, *reached);
        }
        Self {
            last_pass: pass,
            behind,
        }
    }

    fn of_all_shards(&self) -> Reached {
        let earliest = self.behind.values().copied().min();
        earliest.unwrap_or(self.last_pass)
    }
}

pub(super) fn is_damage(error: &Error) -> bool {
    error.kind() == ErrorKind::Corruption
}

/// The source of the news.
#[derive(Default, Debug)]
struct Progress {
    strong: Reached,
    eventual: Reached,
    /// The last error of each duty that fails, and since when it does.
    failures: BTreeMap<Duty, (Error, Instant)>,
    /// The archive's count of rewinds when these times were taken from its head.
    rewinds: u64,
    /// Whether the head has proved to be this cluster's, and no old copy.
    has_opened: bool,
    /// Rises with each change that the members should hear at once.
    edition: u64,
}

impl Progress {
    /// The last demand that the passes of both kinds have served.
    fn served(&self) -> u64 {
        self.strong.demand.min(self.eventual.demand)
    }

    fn of(&mut self, kind: Kind) -> &mut Reached {
        match kind {
            Kind::Strong => &mut self.strong,
            Kind::Eventual => &mut self.eventual,
        }
    }
}

/// The time in a head up to which it has the buckets of one kind.
fn time_of(head: &mut Head, kind: Kind) -> &mut Option<u64> {
    match kind {
        Kind::Strong => &mut head.strong_ms,
        Kind::Eventual => &mut head.eventual_ms,
    }
}

/// This member, while it is the archiver.
pub(super) struct Archiver {
    pub(super) writer: HeadWriter,
    pub(super) core: Arc<NodeCore>,
    progress: Watched<Progress>,
    trust: Watched<Trust>,
}

impl Archiver {
    /// Archives whenever it is this member's turn, until the node closes.
    async fn run(writer: HeadWriter) {
        let core = Arc::clone(&writer.core);
        if core.gate.joined().await.is_err() {
            return;
        }
        let heir = writer.clone();
        core.env
            .spawn(async move { drop(heir.inherit_watermark().await) });
        let member = Arc::clone(&core);
        core.env
            .spawn(async move { spread_power_failures(&member).await });
        core.env.spawn(writer.clone().watch_access());
        while !core.gate.is_closed() {
            if !is_archiver(&core) {
                core.env.sleep(TURN_INTERVAL).await;
                continue;
            }
            let archiver = Self::new(&writer);
            let turn_ends = async {
                while is_archiver(&core) {
                    core.env.sleep(TURN_INTERVAL).await;
                }
            };
            tokio::select! {
                biased;
                () = turn_ends => {}
                () = archiver.announce() => {}
                () = Box::pin(archiver.work()) => {}
            }
        }
    }

    fn new(writer: &HeadWriter) -> Self {
        let before = writer.core.archive_status.heard.get().news;
        let mut progress = Progress::default();
        progress.strong.time_ms = before.strong_ms;
        progress.eventual.time_ms = before.eventual_ms;
        Self {
            writer: writer.clone(),
            core: Arc::clone(&writer.core),
            progress: Watched::new(progress),
            trust: Watched::new(Trust::NOBODY),
        }
    }

    /// Sends the news to all members: at each change, when one may have joined, and regularly.
    async fn announce(&self) {
        loop {
            let edition = self.progress.look(|progress| progress.edition);
            let epoch = self.writer.topology().map(|known| known.epoch);
            self.send(self.news());
            let changed = self
                .progress
                .wait(|progress| (progress.edition != edition).then_some(()));
            tokio::select! {
                biased;
                () = changed => {}
                _ = self.core.topology.newer_than(epoch.unwrap_or_default()) => {}
                () = self.core.env.sleep(NEWS_INTERVAL) => {}
            }
        }
    }

    fn news(&self) -> ArchiveNews {
        let now = self.core.env.now();
        let is_reported = |(error, since): &&(Error, Instant)| {
            is_permanent(error) || now.saturating_duration_since(*since) >= FAILURE_GRACE
        };
        let (activity, load_failure) = self.core.archive_status.own_load();
        let watches_head = self.core.life.look(Life::watches_head);
        let cannot_read = self.core.life.look(Life::is_cut_off);
        let is_foreign = foreign_head(&self.core, &self.writer.archive).is_some();
        let would_recover = self.core.life.look(Life::would_recover);
        let doubt = self.doubt();
        let archive = &self.writer.archive;
        let silence = archive.silence();
        let rewinds = archive.rewinds();
        let created_ms = archive.expected().map(|expected| expected.created_ms);
        let head = match archive.found() {
            Ok(Some(_)) => archive.known_head(),
            _ => None,
        };
        self.progress.look(|progress| {
            let failure = progress.failures.get(&Duty::Damage);
            let failure = failure.or_else(|| progress.failures.values().find(is_reported));
            let failure = failure.map(|(error, _)| error.clone());
            let cannot_write = progress
                .failures
                .get(&Duty::Heartbeat)
                .filter(is_reported)
                .is_some();
            let is_doubted = doubt.is_some()
                || progress.rewinds != rewinds
                || progress.failures.contains_key(&Duty::Scrub)
                || progress.failures.contains_key(&Duty::Damage);
            let cannot_open = progress
                .failures
                .get(&Duty::Ownership)
                .filter(is_reported)
                .is_some_and(|(error, _)| error.kind() == ErrorKind::Io);
            let is_cut_off = cannot_read || cannot_write || cannot_open || is_foreign;
            let revision = match head {
                Some(head) if progress.has_opened && !is_cut_off => Some(head.revision()),
                _ => None,
            };
            ArchiveNews {
                nonce: self.core.identity.nonce,
                strong_ms: progress.strong.time_ms,
                eventual_ms: progress.eventual.time_ms,
                served: if is_doubted { 0 } else { progress.served() },
                activity,
                failure: load_failure.or(failure).or(doubt).or(silence),
                watches_head,
                is_cut_off,
                would_recover,
                url: self.core.settings.archive.clone().unwrap_or_default(),
                created_ms,
                revision,
                has_caches: self.core.settings.archive_caches,
            }
        })
    }

    /// The reason why the archive must not count as sound yet.
    fn doubt(&self) -> Option<Error> {
        if let Err(error) = self.writer.archive.check_steady() {
            return Some(error);
        }
        let head = self.writer.archive.known_head()?;
        let text = "the last recovery could not use it, so it is being checked";
        head.is_suspect
            .then(|| Error::new(ErrorKind::QuorumUnavailable, text))
    }

    fn send(&self, news: ArchiveNews) {
        let core = &self.core;
        let (Ok(topology), Some(me)) = (self.writer.topology(), core.topology.number()) else {
            return;
        };
        let message = control::encode(control::Kind::ArchiveNews(news.clone()));
        for node in topology.members.keys().copied() {
            if node != me && !core.peers.is_down(node) {
                let request = Request::Control(message.clone());
                let deadline = core.env.deadline(NEWS_INTERVAL);
                core.peers.submit(node, request, deadline, Box::new(drop));
            }
        }
        hear_archiver(core, news, me);
    }

    /// Records how an attempt has ended.
    pub(super) fn note<T>(&self, duty: Duty, result: &Result<T>) {
        let now = self.core.env.now();
        self.progress.change(|progress| {
            let before = progress.failures.remove(&duty);
            let since = before.as_ref().map_or(now, |(_, since)| *since);
            if let Err(error) = result {
                progress.failures.insert(duty, (error.clone(), since));
            }
            if before.is_some() != result.is_err() {
                progress.edition += 1;
            }
        });
    }

    async fn work(&self) {
        // A new cluster loads the archive first.
        self.core.topology.opened().await;
        let mut backoff = BACKOFF;
        loop {
            let opened = self.open().await;
            self.note(Duty::Ownership, &opened);
            if opened.is_ok() {
                backoff = BACKOFF;
                // These only end if the head is no longer this cluster's, or has lost data.
                let _ended = try_join3(self.beat(), self.archive_data(), self.scrub()).await;
            }
            self.core.env.sleep(backoff.pause()).await;
        }
    }

    /// Checks that the head is this cluster's, or creates it.
    async fn open(&self) -> Result<()> {
        // After a restart, only the other members know how far the archive reaches.
        let expected = self.writer.archive.expected();
        let answers = if expected.is_some_and(|edition| edition.strong_ms.is_none()) {
            self.writer.expect_what_others_find().await?
        } else {
            Vec::new()
        };
        let rewinds = self.writer.archive.rewinds();
        let head = self.writer.read_or_create().await?;
        if latest(&answers).is_some_and(|other| head.edition().is_behind(other)) {
            let text = "other members find later writes at this URL: give all members the same volume or endpoint";
            return Err(Error::new(ErrorKind::Io, text));
        }
        let is_own = head.roster.cluster == self.writer.topology()?.cluster;
        if is_own && self.writer.check_directory(&head).is_err() {
            // One old directory does no harm in a cluster that has gone on.
            self.writer.check_voters(&head).await?;
            self.writer.raise_own_watermark(&head).await;
        }
        self.writer.check_own(&head)?;
        // Tombstones may have been collected meanwhile, so earlier Merkle roots must no longer count.
        if self.writer.has_gap(&head) {
            self.writer.resume().await?;
        }
        self.progress.change(|progress| {
            progress.failures.clear();
            progress.has_opened = true;
            progress.rewinds = rewinds;
            progress.strong = Reached {
                time_ms: head.strong_ms,
                demand: 0,
            };
            progress.eventual = Reached {
                time_ms: head.eventual_ms,
                demand: 0,
            };
            progress.edition += 1;
        });
        Ok(())
    }

    /// Checks that a head still has all that the passes have reached. It does not if damaged segments were taken out of
    /// it, or if the objects were put back to an earlier state.
    pub(super) fn check_reach(&self, head: &Head) -> Result<()> {
        let has_less = self.progress.look(|progress| {
            progress.rewinds != self.writer.archive.rewinds()
                || progress.strong.time_ms.is_some() && head.strong_ms.is_none()
                || progress.eventual.time_ms.is_some() && head.eventual_ms.is_none()
        });
        if has_less {
            let text = "it has lost data, which is being uploaded again";
            return Err(Error::new(ErrorKind::QuorumUnavailable, text));
        }
        Ok(())
    }

    /// Asks for a pass over all shards. Returns whether that has succeeded within a time.
    pub(super) async fn reads_all_shards(&self, limit: Duration) -> bool {
        let demand = self.core.archive_status.demand();
        let is_served = |progress: &Progress| (progress.served() >= demand).then_some(());
        let served = self.progress.wait(is_served);
        self.core.env.deadline(limit).limit(served).await.is_ok()
    }

    /// Pauses after a failure, and reads the head. Fails if that is no longer this cluster's, or has lost data.
    async fn recover(&self, duty: Duty, backoff: &mut Backoff) -> Result<()> {
        loop {
            let pause = backoff.jittered(&self.core.env);
            let pause_max = self.writer.interval() / 2;
            self.core.env.sleep(pause.min(pause_max)).await;
            match self.writer.archive.read_head().await {
                Ok(Some(head)) => {
                    return self
                        .writer
                        .check_own(&head)
                        .and_then(|()| self.check_reach(&head));
                }
                Ok(None) => return Err(vanished()),
                failed => {
                    self.note(duty, &failed);
                    if failed.is_err_and(|error| is_damage(&error))
                        && self.check_voters_answer().is_ok()
                    {
                        self.writer.heal_head().await;
                    }
                }
            }
        }
    }

    /// Raises the times in a head to those that passes without changes have reached. Only a pass sets the first one.
    fn renew_times(&self, head: &mut Head) -> Result<()> {
        self.check_reach(head)?;
        if self.is_in_future(head.roster.worked_ms) {
            head.roster.worked_ms = self.core.life.look(Life::worked_ms);
        }
        for kind in [Kind::Strong, Kind::Eventual] {
            let reached = self.progress.change(|progress| progress.of(kind).time_ms);
            let time_ms = time_of(head, kind);
            if time_ms.is_some() {
                self.advance(time_ms, reached);
            }
        }
        Ok(())
    }

    /// Whether a time comes from clocks that have been corrected since.
    fn is_in_future(&self, time_ms: u64) -> bool {
        time_ms.saturating_sub(self.core.env.unix_ms()) > self.core.settings.tuning.clock_skew_ms
    }

    /// Raises a time in the head, or replaces one in the future.
    fn advance(&self, time_ms: &mut Option<u64>, reached: Option<u64>) {
        let plausible = time_ms.filter(|time_ms| !self.is_in_future(*time_ms));
        *time_ms = reached.max(plausible).or(*time_ms);
    }

    /// Writes the head if nothing else has for a while, so that its times show what a recovery would lose.
    async fn beat(&self) -> Result<()> {
        let period = Duration::from_millis(heartbeat_ms(&self.core.settings));
        let mut backoff = BACKOFF;
        let counter = || self.writer.archive.known_head().map(|head| head.counter);
        loop {
            let renew = |head: &mut Head| self.renew_times(head);
            let written = self.writer.change(&renew).await;
            self.note(Duty::Heartbeat, &written);
            if written.is_err() {
                self.recover(Duty::Heartbeat, &mut backoff).await?;
                continue;
            }
            backoff = BACKOFF;
            // Each other write of the head postpones the next heartbeat.
            let mut seen = counter();
            let mut due = self.core.env.deadline(period);
            while !due.passed() {
                self.core.env.sleep(due.remaining().min(period / 4)).await;
                if seen != counter() {
                    seen = counter();
                    due = self.core.env.deadline(period);
                }
            }
        }
    }

    /// Uploads the shards of trusted owners. All else waits until the cluster is known not to run on old disk images.
    async fn archive_data(&self) -> Result<()> {
        self.trust.replace(Trust::NOBODY);
        let upkeep = async {
            self.await_voters().await?;
            try_join(self.repeat_raises(), self.keep_up()).await
        };
        let duties = try_join3(
            upkeep,
            self.repeat_passes(Kind::Strong),
            self.repeat_passes(Kind::Eventual),
        );
        duties.await.map(drop)
    }

    /// Waits until a majority of the voters has current directories. One side of a split may only have single members.
    async fn await_voters(&self) -> Result<()> {
        let mut backoff = BACKOFF;
        loop {
            let head = self.writer.archive.known_head().ok_or_else(vanished)?;
            let checked = self.writer.check_voters(&head).await;
            self.note(Duty::Voters, &checked);
            self.trust.replace(match &checked {
                Ok(()) => Trust::All,
                Err(error) if is_permanent(error) => Trust::NOBODY,
                Err(_) => Trust::Only(self.writer.current_members(&head).await?),
            });
            if checked.is_ok() {
                return Ok(());
            }
            self.recover(Duty::Voters, &mut backoff).await?;
        }
    }

    async fn repeat_raises(&self) -> Result<()> {
        loop {
            let head = self.writer.archive.known_head().ok_or_else(vanished)?;
            self.writer.raise_watermarks(&head).await?;
            self.core.env.sleep(WATERMARK_INTERVAL).await;
        }
    }

    async fn repeat_passes(&self, kind: Kind) -> Result<()> {
        let mut backoff = BACKOFF;
        let mut coverage = Coverage {
            last_pass: self.progress.change(|progress| *progress.of(kind)),
            behind: BTreeMap::new(),
        };
        let demands = &self.core.archive_status.demands;
        loop {
            self.trust
                .wait(|trust| (*trust != Trust::NOBODY).then_some(()))
                .await;
            self.let_others_object().await;
            let demand = demands.get();
            let epoch = self.writer.topology()?.epoch;
            let mut next_tick = self.core.env.deadline(self.writer.interval());
            let passed = Box::pin(self.pass(kind, demand, &mut coverage)).await;
            self.note(Duty::Pass(kind), &passed);
            if passed.is_err() {
                self.recover(Duty::Pass(kind), &mut backoff).await?;
                continue;
            }
            backoff = BACKOFF;
            let ticks = match kind {
                Kind::Strong => 1,
                Kind::Eventual => EVENTUAL_INTERVALS,
            };
            // A pause of the process counts as only one tick.
            let overdue = self.core.env.deadline(self.writer.interval() * ticks);
            for _ in 0..ticks {
                let is_demanded = demands.wait(|now| (*now > demand).then_some(()));
                // A new owner knows its changes only from its first poll on.
                if next_tick.limit(is_demanded).await.is_ok()
                    || self.writer.topology()?.epoch != epoch
                    || overdue.passed()
                {
                    break;
                }
                next_tick = self.core.env.deadline(self.writer.interval());
            }
        }
    }

    /// Leaves the head alone during the last part of a claim.
    async fn let_others_object(&self) {
        while self.core.life.look(Life::awaits_objections) {
            self.core.env.sleep(self.writer.interval() / 4).await;
        }
    }

    fn check_voters_answer(&self) -> Result<()> {
        let topology = self.writer.topology()?;
        if topology
            .membership()
            .lacks_voters(&self.core.topology.missed_members(&topology))
        {
            let text =
                "no majority of the voters answers: check the members with \"ringkeep status\"";
            return Err(Error::new(ErrorKind::QuorumUnavailable, text));
        }
        Ok(())
    }

    /// Archives all writes to the buckets of one kind that were acknowledged before this call. If a shard fails, the
    /// others are still archived.
    async fn pass(&self, kind: Kind, demand: u64, coverage: &mut Coverage) -> Result<()> {
        let began_ms = self.core.env.unix_ms();
        let base = self.writer.archive.known_head().ok_or_else(vanished)?;
        self.writer.check_own(&base)?;
        self.check_reach(&base)?;
        let base = self.writer.without_abandoned_load(base).await?;
        if kind == Kind::Strong && base.is_suspect && !self.has_found_damage() {
            self.verify(&base).await?;
        }
        let caught_up = self
            .core
            .topology
            .catch_up_or_refuse(base.roster.epoch)
            .await
            .and_then(|()| self.check_voters_answer());
        let trust = self.trust.get();
        let mut upload = Upload::new(&self.writer, Arc::clone(&base));
        match kind {
            Kind::Strong => strong::add_committed(&self.writer, &mut upload, &trust).await?,
            Kind::Eventual => eventual::add_acknowledged(&self.writer, &mut upload, &trust).await?,
        }
        if caught_up.is_err() {
            // The other side of a split has gone on, or can do so. It may have buckets that this one does not know.
            if upload.has_changes() {
                upload.commit(&|_| Ok(())).await?;
            }
            return caught_up;
        }
        let before = self.progress.change(|progress| *progress.of(kind));
        let topology = self.writer.topology()?;
        let is_described = base.buckets == topology.archived_buckets()
            && base.unfinished_restores == topology.restoring
            && base.lost == topology.lost;
        let is_asked = kind == Kind::Strong && demand > before.demand;
        let mut synced = Ok(());
        if is_asked {
            synced = self.writer.sync_majorities(SYNC_TIMEOUT).await;
        }
        let demand = if synced.is_ok() {
            demand
        } else {
            before.demand
        };
        let this_pass = Reached {
            time_ms: Some(began_ms),
            demand,
        };
        let next_coverage = coverage.after(this_pass, upload.left_out.keys().copied());
        let reached = next_coverage.of_all_shards();
        // A caller that waits must not rely on a head that was read a while ago.
        let is_demanded = reached.demand > before.demand && kind == Kind::Strong;
        let completes_base = before.time_ms.is_none() && reached.time_ms.is_some();
        if upload.has_changes() || is_demanded || completes_base || !is_described {
            let record_time = |head: &mut Head| {
                self.renew_times(head)?;
                self.advance(time_of(head, kind), reached.time_ms);
                Ok(())
            };
            upload.commit(&record_time).await?;
        }
        *coverage = next_coverage;
        self.progress.change(|progress| {
            *progress.of(kind) = reached;
            progress.edition += 1;
        });
        let Some((_, error)) = upload.left_out.pop_first() else {
            return synced;
        };
        if reached > before {
            // No shard has failed for long.
            self.note(Duty::Pass(kind), &Ok(()));
        }
        Err(error)
    }

    pub(super) fn has_found_damage(&self) -> bool {
        self.progress
            .look(|progress| progress.failures.contains_key(&Duty::Damage))
    }

    /// Merges runs, and deletes what no point in time needs any more.
    async fn keep_up(&self) -> Result<()> {
        let archive = &self.writer.archive;
        let keep = Duration::from_millis(self.core.settings.archive_keep_ms);
        let mut next_collection = self.core.env.deadline(FIRST_COLLECT_DELAY);
        let stamp = |head: &mut Head| self.writer.stamp(head);
        let mut has_merged = false;
        loop {
            // Callers that wait for the archive may add runs faster than one merge in each interval removes them.
            if !has_merged {
                self.core.env.sleep(self.writer.interval()).await;
            }
            self.let_others_object().await;
            let merged = archive.compact(u64::MAX, &stamp, &self.core.throttle).await;
            has_merged = matches!(merged, Ok(true));
            if merged.as_ref().is_err_and(is_damage) {
                self.note(Duty::Damage, &merged);
            }
            let mut done = merged.map(drop);
            if done.is_ok() && next_collection.passed() {
                done = archive.collect(keep).await;
                if done.is_ok() {
                    next_collection = self.core.env.deadline(COLLECT_INTERVAL);
                }
            }
            // The other duties report an archive that is unreachable, and notice its return sooner.
            let has_failed = done.is_err();
            let lasting = done.or_else(|error| {
                if is_permanent(&error) {
                    Err(error)
                } else {
                    Ok(())
                }
            });
            self.note(Duty::Upkeep, &lasting);
            if has_failed {
                self.core.env.sleep(MERGE_PAUSE).await;
            }
        }
    }
}

fn vanished() -> Error {
    Error::new(ErrorKind::Io, "its head has disappeared")
}

/// Starts the archiver, if this node has an archive. It works only in its turn.
pub(crate) fn start_archiving(core: &Arc<NodeCore>) {
    if let Some(writer) = HeadWriter::of(core) {
        core.env.spawn(Archiver::run(writer));
    }
}

/// Whether this member should archive. It leaves that to members with lower numbers, unless they send no news or
/// cannot reach the archive.
pub(crate) fn is_archiver(core: &NodeCore) -> bool {
    let (Some(topology), Ok(serving)) = (core.topology.current(), core.serving()) else {
        return false;
    };
    if core.gate.is_closed() || core.topology.standing.has_left() {
        return false;
    }
    let lower = topology.members.range(..serving.number);
    let rank = lower
        .filter(|(node, _)| !topology.is_removed(**node))
        .count();
    let rank = u32::try_from(rank).unwrap_or(u32::MAX);
    let last_news = core
        .archive_status
        .lower_heard
        .get()
        .unwrap_or(serving.since);
    let silence = core.env.now().saturating_duration_since(last_news);
    // Each further member waits one interval longer, so that they do not take over at the same time.
    rank == 0 || silence >= NEWS_INTERVAL.saturating_mul(rank.saturating_add(1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkeep_base::{BucketId, PartitionId};

    #[test]
    fn the_archive_advances_although_each_pass_lacks_a_shard() {
        let at = |time_ms| Reached {
            time_ms: Some(time_ms),
            demand: 0,
        };
        let mut coverage = Coverage {
            last_pass: Reached::default(),
            behind: BTreeMap::new(),
        };
        let mut pass = |time_ms, left_out: Option<u32>| {
            let shard = left_out.map(|bucket| ShardId {
                partition: PartitionId(0),
                bucket: BucketId(bucket),
            });
            coverage = coverage.after(at(time_ms), shard.into_iter());
            coverage.of_all_shards().time_ms
        };
        assert_eq!(pass(10, Some(1)), None);
        assert_eq!(pass(20, Some(2)), Some(10));
        assert_eq!(pass(30, Some(1)), Some(20));
        assert_eq!(pass(40, Some(1)), Some(20));
        assert_eq!(pass(50, None), Some(50));
    }
}
