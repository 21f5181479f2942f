//! A member's view of the archive: the last news of the archiver. The status, the metrics and the readiness
//! of a new cluster come from it.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use tokio::time::Instant;

use super::power::Ages;
use super::watermark::Watermarks;
use crate::life::SharedLife;
use ringkeep_archive::{Archive, Head};
use ringkeep_base::error::Detail;
use ringkeep_base::sync::Mutex;
use ringkeep_base::watched::Watched;
use ringkeep_base::{Env, Error, ErrorKind, NodeNumber, Result, Settings};
use ringkeep_life::{Life, Reach, Wait};
use ringkeep_ring::ArchiveEdition;
use ringkeep_wire::control::ArchiveNews;

/// The longest pause between two news.
pub(super) const NEWS_INTERVAL: Duration = Duration::from_secs(2);

/// Eventual buckets are archived once in this many intervals.
pub(super) const EVENTUAL_INTERVALS: u32 = 6;
/// A lag is a problem once it exceeds two intervals by this much, which covers an election and a slow upload.
const LAG_ALLOWANCE: Duration = Duration::from_secs(10);
/// A member without the setting `archive` forgets the news after this time, because the archive may be turned off.
const NEWS_LIFETIME: Duration = Duration::from_secs(30);

pub(super) const SLOW_LINK_ADVICE: &str = "If this lasts for minutes although all members run, their links are too slow: set \
    timeouts.peer_ms, timeout_ms and limits.record_age_ms to ten times what the largest value, or 2 MiB, takes";

/// The last news, and its origin.
#[derive(Clone, Debug)]
pub(super) struct Heard {
    pub(super) news: ArchiveNews,
    /// `None` before any archiver was heard.
    pub(super) from: Option<NodeNumber>,
    /// When it came, or when this node started.
    pub(super) at: Instant,
}

/// The news that the cluster's directories are older than the archive.
#[derive(Debug)]
struct Refusal {
    error: Error,
    heard_ms: u64,
}

/// This node's own attempts to read the head, and to load shards.
#[derive(Default, Debug)]
struct Load {
    activity: String,
    failure: Option<Error>,
    read_failure: Option<Error>,
    /// When the reads began to fail.
    failing_since: Option<Instant>,
}

/// How far the archive is behind the cluster. `None` while it is incomplete, or if there is none.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct ArchiveLag {
    pub(crate) strong_ms: Option<u64>,
    pub(crate) eventual_ms: Option<u64>,
}

/// The state of the archive, as one member knows it.
#[derive(Debug)]
pub(crate) struct ArchiveStatus {
    env: Env,
    interval: Duration,
    /// This node's setting `archive`.
    url: Option<String>,
    /// This node's setting `archive_caches`.
    wants_caches: bool,
    /// `None` without the setting `archive`. The other members may have it.
    archive: Option<Arc<Archive>>,
    life: Arc<SharedLife>,
    pub(super) heard: Watched<Heard>,
    /// When a member with a lower number has last sent news.
    pub(super) lower_heard: Watched<Option<Instant>>,
    load: Mutex<Load>,
    /// Why this node's trials of the bucket fail, and since when.
    access_failure: Mutex<Option<(Error, Instant)>>,
    /// Counts the callers that have asked this node's archiver to hurry.
    pub(super) demands: Watched<u64>,
    /// The watermarks that this node has last raised, for the head.
    pub(super) watermarks: Mutex<Watermarks>,
    pub(super) power_failures: Mutex<Ages>,
    /// Whether another member has ever found a different archive. A founder then loads one only if most founders answer.
    pub(super) has_met_dissent: AtomicBool,
    /// When the last successful read of the head began that has looked for an upload. Held during such a read.
    pub(super) upload_search: tokio::sync::Mutex<Option<Instant>>,
    /// Lasts until a later pass has succeeded, whatever else fails meanwhile.
    refusal: Mutex<Option<Refusal>>,
}

/// Whether only an operator can end a failure of the archive.
pub(crate) fn is_permanent(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::InvalidArgument
            | ErrorKind::Unauthorized
            | ErrorKind::Corruption
            | ErrorKind::VersionMismatch
    )
}

impl ArchiveStatus {
    pub(crate) fn new(
        env: &Env,
        settings: &Settings,
        archive: Option<Arc<Archive>>,
        life: &Arc<SharedLife>,
    ) -> Arc<Self> {
        let heard = Heard {
            news: ArchiveNews::default(),
            from: None,
            at: env.now(),
        };
        Arc::new(Self {
            env: env.clone(),
            interval: Duration::from_millis(settings.archive_interval_ms),
            url: settings.archive.clone(),
            wants_caches: settings.archive_caches,
            archive,
            heard: Watched::new(heard),
            lower_heard: Watched::new(None),
            life: Arc::clone(life),
            load: Mutex::default(),
            access_failure: Mutex::default(),
            demands: Watched::new(0),
            watermarks: Mutex::default(),
            power_failures: Mutex::default(),
            has_met_dissent: AtomicBool::new(false),
            upload_search: tokio::sync::Mutex::default(),
            refusal: Mutex::default(),
        })
    }

    /// `None` without the setting `archive`.
    pub(crate) fn archive(&self) -> Option<&Arc<Archive>> {
        self.archive.as_ref()
    }

    /// Asks this node's archiver for a pass. Returns the number of this demand.
    pub(super) fn demand(&self) -> u64 {
        self.demands.change(|demands| {
            *demands += 1;
            *demands
        })
    }

    /// Notes why the head could not be read, or is of no use to this new cluster.
    pub(crate) fn note_read(&self, failure: Option<Error>) {
        let mut load = self.load.lock();
        let since = load.failing_since.unwrap_or_else(|| self.env.now());
        load.failing_since = failure.as_ref().map(|_| since);
        load.read_failure = failure;
    }

    /// Notes how a trial of the bucket has ended.
    pub(super) fn note_access(&self, failure: Option<Error>, began: Instant) {
        let mut known = self.access_failure.lock();
        let since = known.as_ref().map_or(began, |(_, since)| *since);
        *known = failure.map(|error| (error, since));
    }

    /// Notes how a step of a recovery or a load has ended.
    pub(crate) fn note_restore(&self, failure: Option<&Error>) {
        let mut load = self.load.lock();
        load.activity.clear();
        // An attempt that fails earlier says nothing about the damage.
        let is_damaged = load.failure.as_ref().is_some_and(is_permanent);
        if !is_damaged || failure.is_none_or(is_permanent) {
            load.failure = failure.cloned();
        }
    }

    /// Notes the progress of a load.
    pub(super) fn show(&self, activity: String) {
        let mut load = self.load.lock();
        load.activity = activity;
        // Damage stays visible while the next attempt runs into it again.
        load.failure.take_if(|error| !is_permanent(error));
    }

    /// The progress and the failure of this node's load. A failure ends with the need for a load.
    pub(super) fn own_load(&self) -> (String, Option<Error>) {
        let is_needed = self.life.look(Life::wait) == Some(Wait::Load);
        let mut load = self.load.lock();
        if !is_needed {
            load.failure = None;
        }
        (load.activity.clone(), load.failure.clone())
    }

    /// Whether an archiver reports that it reads the head, and finds nothing wrong.
    pub(crate) fn is_head_watched(&self) -> bool {
        self.heard.look(|heard| {
            let is_fresh = heard.from.is_some() && self.age(heard) < 2 * NEWS_INTERVAL;
            is_fresh && heard.news.watches_head && heard.news.failure.is_none()
        })
    }

    /// How far the archive reaches, according to the archiver.
    pub(crate) fn reach(&self) -> Reach {
        self.heard.look(|heard| Reach {
            strong_ms: heard.news.strong_ms.unwrap_or(0),
            eventual_ms: heard.news.eventual_ms.unwrap_or(0),
        })
    }

    /// Takes the times of a head, until an archiver tells better ones.
    pub(crate) fn begin_with(&self, head: &Head) {
        self.heard.change(|heard| {
            if heard.from.is_none() {
                heard.news.strong_ms = head.strong_ms;
                heard.news.eventual_ms = head.eventual_ms;
            }
        });
    }

    pub(super) fn hear(&self, news: ArchiveNews, from: NodeNumber, me: NodeNumber) {
        let at = self.env.now();
        let is_quicker = !news.would_recover && self.life.look(Life::has_standing_claim);
        let can_do_better =
            (news.is_cut_off || is_quicker) && self.life.look(Life::reaches_archive);
        if from < me && !can_do_better {
            self.lower_heard.replace(Some(at));
        }
        let knows_better = |heard: &Heard| {
            let is_other = heard.from.is_some_and(|other| other != from);
            is_other && !heard.news.is_cut_off && self.age(heard) < 2 * NEWS_INTERVAL
        };
        if news.is_cut_off && self.heard.look(knows_better) {
            return;
        }
        self.note_refusal(&news);
        self.heard.replace(Heard {
            news,
            from: Some(from),
            at,
        });
    }

    fn note_refusal(&self, news: &ArchiveNews) {
        let mut refusal = self.refusal.lock();
        refusal.take_if(|refusal| news.strong_ms > Some(refusal.heard_ms));
        if let Some(error) = &news.failure
            && matches!(error.detail(), Detail::OldDirectory)
        {
            *refusal = Some(Refusal {
                error: error.clone(),
                heard_ms: self.env.unix_ms(),
            });
        }
    }

    /// The last news. `None` if the cluster has no archive.
    fn current(&self) -> Option<Heard> {
        let heard = self.heard.get();
        let is_fresh = heard.from.is_some() && self.age(&heard) < NEWS_LIFETIME;
        (self.archive.is_some() || is_fresh).then_some(heard)
    }

    pub(crate) fn check_exists(&self) -> Result<()> {
        let text = "the cluster has no archive: give its nodes the setting archive";
        self.current().map(drop).ok_or_else(|| Error::invalid(text))
    }

    fn age(&self, heard: &Heard) -> Duration {
        self.env.now().saturating_duration_since(heard.at)
    }

    pub(crate) fn lag(&self) -> ArchiveLag {
        let Some(Heard { news, .. }) = self.current() else {
            return ArchiveLag::default();
        };
        let now_ms = self.env.unix_ms();
        ArchiveLag {
            strong_ms: news.strong_ms.map(|ms| now_ms.saturating_sub(ms)),
            eventual_ms: news.eventual_ms.map(|ms| now_ms.saturating_sub(ms)),
        }
    }

    /// Whether this node's setting `archive` is this URL.
    pub(super) fn has_url(&self, url: &str) -> bool {
        let own = self.url.as_deref();
        own.is_some_and(|own| own.trim_end_matches('/') == url.trim_end_matches('/'))
    }

    /// The error for an archiver that does not write what this node's settings ask for.
    pub(super) fn mismatch(&self) -> Option<Error> {
        let heard = self.heard.get();
        let own = self.url.as_ref()?;
        let is_fresh = heard.from.is_some() && self.age(&heard) < LAG_ALLOWANCE;
        if !is_fresh {
            return None;
        }
        if !self.has_url(&heard.news.url) {
            return Some(Error::invalid(format!(
                "this node has the archive {own}, but the cluster writes {}: give all members the same one",
                heard.news.url
            )));
        }
        let text = "this node has archive_caches, but the member that uploads lacks it: give it to all members";
        (self.wants_caches && !heard.news.has_caches).then(|| Error::invalid(text))
    }

    /// The head that another member has lately written at this node's URL.
    pub(super) fn upload_of_other(&self, me: Option<NodeNumber>) -> Option<ArchiveEdition> {
        let heard = self.heard.get();
        if heard.from == me || self.age(&heard) >= NEWS_LIFETIME {
            return None;
        }
        let revision = heard.news.revision?;
        self.has_url(&heard.news.url).then_some(revision.edition)
    }

    /// Whether the archiver reports any failure.
    pub(super) fn has_failure(&self) -> bool {
        self.heard.look(|heard| heard.news.failure.is_some())
    }

    /// The damage that the archiver has found in the archive.
    pub(super) fn damage(&self) -> Option<Error> {
        let failure = self.heard.get().news.failure;
        failure.filter(|error| error.kind() == ErrorKind::Corruption)
    }

    /// Checks that the archiver has not found the cluster's directories to be older than the archive.
    pub(crate) fn check_directories(&self) -> Result<()> {
        match &*self.refusal.lock() {
            Some(refusal) => Err(refusal.error.clone()),
            None => Ok(()),
        }
    }

    /// Says why the archive lacks more writes than usual, if it does.
    pub(crate) fn problem(&self) -> Option<String> {
        let heard = self.current()?;
        let ArchiveLag {
            strong_ms,
            eventual_ms,
        } = self.lag();
        let is_late = |lag_ms: u64, interval: Duration| {
            Duration::from_millis(lag_ms) > 2 * interval + LAG_ALLOWANCE
        };
        let state = match (strong_ms, eventual_ms) {
            _ if heard.from.is_none() && self.age(&heard) < LAG_ALLOWANCE => return None,
            (Some(lag_ms), _) if is_late(lag_ms, self.interval) => {
                format!("lacks the writes of the last {} s", lag_ms / 1_000)
            }
            (_, Some(lag_ms)) if is_late(lag_ms, EVENTUAL_INTERVALS * self.interval) => format!(
                "lacks the writes to eventual buckets of the last {} s",
                lag_ms / 1_000
            ),
            (Some(_), Some(_)) if heard.news.failure.is_none() => return None,
            (Some(_), Some(_)) => "fails".to_owned(),
            _ => "is not complete yet".to_owned(),
        };
        let cause = match &heard.news.failure {
            Some(error) => error.message(),
            None => "wait for it with \"ringkeep archive wait\" before you stop several nodes",
        };
        Some(format!("the archive {state}: {cause}"))
    }

    /// Says why this node cannot use the archive that another one writes.
    pub(crate) fn own_problem(&self) -> Option<String> {
        if let Some(error) = self.mismatch() {
            return Some(error.message().to_owned());
        }
        self.read_problem().or_else(|| self.access_problem())
    }

    fn access_problem(&self) -> Option<String> {
        let (error, since) = self.access_failure.lock().clone()?;
        let is_lasting = since + LAG_ALLOWANCE < self.env.now();
        is_lasting.then(|| {
            format!(
                "this node cannot write the archive, so its close would fail: {}",
                error.message()
            )
        })
    }

    fn read_problem(&self) -> Option<String> {
        let load = self.load.lock();
        let failure = load.read_failure.as_ref()?.message();
        let is_lasting = load.failing_since? + LAG_ALLOWANCE < self.env.now();
        is_lasting.then(|| {
            format!("this node cannot read the archive, so another one writes it: {failure}")
        })
    }

    /// The error for an operation on a cluster that has not loaded its archive yet.
    pub(crate) fn load_obstacle(&self) -> Error {
        if self.current().is_none() {
            let text = "the cluster has not loaded its archive: another member had the setting archive, but this node lacks it. \
                Give it to all members, or start all without it on empty directories";
            return Error::new(ErrorKind::QuorumUnavailable, text);
        }
        let news = self.heard.get().news;
        let (own_activity, own_failure) = self.own_load();
        let read_failure = self.load.lock().read_failure.clone();
        let failure = read_failure.or(own_failure).or(news.failure);
        let activity = [own_activity, news.activity]
            .into_iter()
            .find(|activity| !activity.is_empty());
        let (kind, cause) = match (failure, activity, self.life.waits_for()) {
            (Some(error), ..) if is_permanent(&error) => (error.kind(), error.message().to_owned()),
            (Some(error), ..) => (ErrorKind::QuorumUnavailable, error.message().to_owned()),
            (None, Some(activity), _) => (ErrorKind::QuorumUnavailable, activity),
            (None, None, Some(wait)) if self.life.look(Life::wait) == Some(Wait::Load) => (
                ErrorKind::QuorumUnavailable,
                format!("it waits for {wait}. {SLOW_LINK_ADVICE}"),
            ),
            (None, None, Some(wait)) => {
                (ErrorKind::QuorumUnavailable, format!("it waits for {wait}"))
            }
            (None, None, None) => (
                ErrorKind::QuorumUnavailable,
                "it is reading the head".to_owned(),
            ),
        };
        Error::new(
            kind,
            format!("the cluster has not loaded its archive: {cause}"),
        )
    }

    pub(crate) fn metrics(&self) -> Vec<(&'static str, f64)> {
        #[expect(clippy::cast_precision_loss, reason = "a gauge needs 53 bits at most")]
        let gauge = |value: u64| value as f64;
        let mut metrics = Vec::new();
        let lag = self.lag();
        if let Some(lag_ms) = lag.strong_ms {
            metrics.push(("archive_lag_seconds", gauge(lag_ms) / 1_000.0));
        }
        if let Some(lag_ms) = lag.eventual_ms {
            metrics.push(("archive_eventual_lag_seconds", gauge(lag_ms) / 1_000.0));
        }
        let traffic = self.archive.as_deref().map(Archive::traffic);
        let traffic = traffic.unwrap_or_default();
        metrics.extend([
            ("archive_uploads", gauge(traffic.uploads)),
            ("archive_uploaded_bytes", gauge(traffic.uploaded_bytes)),
            ("archive_downloads", gauge(traffic.downloads)),
            ("archive_downloaded_bytes", gauge(traffic.downloaded_bytes)),
        ]);
        metrics
    }
}
