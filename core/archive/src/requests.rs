//! Requests to object storage with time limits, a few repetitions, and counters.

use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;

use crate::envelope::HEAD;
use crate::{Condition, Object, Objects, Put, Spool};
use ringkeep_base::Backoff;
use ringkeep_base::env::{BoxFuture, Deadline, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::sync::Mutex;

/// The attempts of one request.
pub(crate) const ATTEMPTS: usize = 5;
pub(crate) const RETRY: Backoff = Backoff::from_ms(100, 1_000);
/// The time limit of a small request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How often a request without an answer looks at its time limit, which may have changed.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// In a hurry, another attempt is better than an answer of which only this much arrives between two looks.
const CRAWL_BYTES: usize = 8 << 10;
/// The shortest time limit in a hurry.
const PATIENCE_MIN: Duration = Duration::from_secs(1);
/// A close needs three requests in a row, and two more may get no answer. So none gets a larger share of its time.
const REQUESTS_MIN: u32 = 5;
/// After a request without an answer, the next ones get at most this part of the time that is left.
const REMAINING_PART: u32 = 3;
/// A transfer gets further time, as if all that run shared a link of this speed, halved for each slowdown.
const BYTES_PER_MS: u64 = 2_048;
/// The slowdowns at the start. Only in a hurry are there fewer.
const SLOWDOWNS_USUAL: u32 = 4;
/// Each request that runs out of time adds one, up to this number. Each quick transfer takes one back.
const SLOWDOWNS_MAX: u32 = 7;
/// In a hurry, a segment takes this many milliseconds at that speed. So one that gets no answer costs little time.
const HURRIED_SEGMENT_MS: u64 = 2_000;
/// The size that the time limit assumes for a whole object, once a small request has its full time.
const OBJECT_BYTES: u64 = 128 << 10;
/// A failure is forgotten if nobody has asked for its object for this long.
const FAILURE_MEMORY: Duration = Duration::from_secs(5);
/// A listing is a request for each thousand names, and a week of history has over a hundred thousand.
const LIST_TIMEOUT: Duration = Duration::from_secs(300);

tokio::task_local! {
    /// The bytes of the answer to the present request that have arrived since the last look.
    pub(crate) static ARRIVED_BYTES: Arc<AtomicUsize>;
}

/// The requests of an `Archive` so far.
#[derive(Clone, Copy, Default, Debug)]
pub struct Traffic {
    /// Writes of objects.
    pub uploads: u64,
    /// Their bytes.
    pub uploaded_bytes: u64,
    /// Reads of objects or of their parts.
    pub downloads: u64,
    /// Their bytes.
    pub downloaded_bytes: u64,
}

#[derive(Debug)]
pub(crate) struct Requests {
    pub(crate) env: Env,
    pub(crate) objects: Arc<dyn Objects>,
    traffic: Mutex<Traffic>,
    link: Mutex<Link>,
    /// The bytes of the requests that run.
    in_flight: AtomicU64,
    /// Whether the server accepts an entity tag in a condition only without its quotes. The probe finds that out.
    pub(crate) strips_quotes: AtomicBool,
    pub(crate) spool: Mutex<Weak<Spool>>,
}

/// The lessons from earlier requests.
#[derive(Debug)]
struct Link {
    /// The time limit of a small request.
    patience: Duration,
    /// The time that the last small request with an answer has taken.
    latency: Duration,
    slowdowns: u32,
    /// The end of a close.
    hurry: Option<Deadline>,
    /// How long a failing request is repeated beyond its `ATTEMPTS`.
    perseverance: Duration,
    /// The objects whose last request got no answer, or whose last download has failed. Each has the error, and when it is forgotten.
    failing: BTreeMap<String, (Error, Deadline)>,
}

/// The kind of a request, for its time limit.
#[derive(Clone, Copy)]
enum Size {
    /// One with about this many bytes, such as for the head. Others wait for it, so transfers do not extend its time.
    Small(u64),
    /// An upload of this many bytes.
    Upload(u64),
    /// A download of this many bytes.
    Download(u64),
    Listing,
}

/// Counts the bytes of a request while it runs.
struct InFlight<'a> {
    total: &'a AtomicU64,
    bytes: u64,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Link {
    /// The time limit after a request without an answer. It grows, because the server may just be slow.
    fn next_patience(&self) -> Duration {
        let share = self
            .hurry
            .map_or(TIMEOUT, |end| end.remaining() / REMAINING_PART);
        let most = share.max(2 * self.latency).clamp(2 * PATIENCE_MIN, TIMEOUT);
        most.min(self.patience * 7 / 4)
    }

    fn note_failure(&mut self, env: &Env, name: &str, error: Error) {
        self.failing.retain(|_, (_, end)| !end.passed());
        let end = env.deadline(FAILURE_MEMORY);
        self.failing.insert(name.to_owned(), (error, end));
    }

    fn transfer_time(&self, bytes: u64) -> Duration {
        Duration::from_millis((bytes << self.slowdowns) / BYTES_PER_MS)
    }
}

/// Whether the error is temporary, so that another attempt may succeed.
pub(crate) fn is_passing(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Io | ErrorKind::Timeout)
}

/// The error for a server that refuses a write although its condition holds.
pub(crate) fn keeps_refusing(name: &str) -> Error {
    Error::new(
        ErrorKind::Io,
        format!(
            "the archive keeps refusing to write {name}: check the conditional writes of its server, and other writers"
        ),
    )
}

fn no_answer(name: &str, time: Duration) -> Error {
    let seconds = time.as_secs();
    let message = format!("the archive did not answer for {name} within {seconds} s");
    Error::new(ErrorKind::Timeout, message)
}

impl Requests {
    pub(crate) fn new(env: Env, objects: Arc<dyn Objects>) -> Self {
        Self {
            env,
            objects,
            traffic: Mutex::default(),
            link: Mutex::new(Link {
                patience: TIMEOUT,
                latency: Duration::ZERO,
                slowdowns: SLOWDOWNS_USUAL,
                hurry: None,
                perseverance: Duration::ZERO,
                failing: BTreeMap::new(),
            }),
            in_flight: AtomicU64::new(0),
            strips_quotes: AtomicBool::new(false),
            spool: Mutex::default(),
        }
    }

    pub(crate) fn hurry(&self, end: Deadline) {
        let mut link = self.link.lock();
        link.patience = (end.remaining() / REQUESTS_MIN).clamp(PATIENCE_MIN, TIMEOUT);
        link.hurry = Some(end);
        // Further ones may date from an outage.
        link.slowdowns = SLOWDOWNS_USUAL;
    }

    /// The size at which a segment should end now.
    pub(crate) fn segment_bytes_max(&self) -> usize {
        let link = self.link.lock();
        if link.hurry.is_none() {
            return usize::MAX;
        }
        let bytes = (BYTES_PER_MS * HURRIED_SEGMENT_MS) >> link.slowdowns;
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }

    pub(crate) fn persevere(&self, time: Duration) {
        self.link.lock().perseverance = time;
    }

    /// Counts the attempts of a request: at least this many.
    pub(crate) fn attempts(&self, least: usize) -> impl Iterator<Item = usize> + use<> {
        let end = self.env.deadline(self.link.lock().perseverance);
        (0..).take_while(move |attempt| *attempt < least || !end.passed())
    }

    pub(crate) fn find_failure(&self, counts: fn(&Error) -> bool) -> Option<Error> {
        let link = self.link.lock();
        let mut failures = link.failing.values();
        let (error, _) = failures.find(|(error, end)| !end.passed() && counts(error))?;
        Some(error.clone())
    }

    pub(crate) fn traffic(&self) -> Traffic {
        *self.traffic.lock()
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Option<Object>> {
        let size = Size::Small(if self.link.lock().patience < TIMEOUT {
            0
        } else {
            OBJECT_BYTES
        });
        let object = self.repeat(name, size, || self.objects.get(name)).await?;
        self.count_download(object.as_ref().map(|object| &object.bytes));
        Ok(object)
    }

    pub(crate) async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        let size = Size::Download(range.end - range.start);
        let request = || self.objects.get_range(name, range.clone());
        let bytes = self.repeat(name, size, request).await?;
        self.count_download(bytes.as_ref());
        Ok(bytes)
    }

    /// Sends a write once. After an error or a refusal, only a read tells whether it was stored.
    pub(crate) async fn put(
        &self,
        name: &str,
        bytes: Bytes,
        mut condition: Condition,
    ) -> Result<Put> {
        if let Condition::Version(version) = &mut condition
            && self.strips_quotes.load(Ordering::Relaxed)
        {
            version.e_tag = version.e_tag.take().map(|tag| tag.replace('"', ""));
        }
        let size = bytes.len() as u64;
        self.count_upload(size);
        let request = self.objects.put(name, bytes, condition);
        let size = if name == HEAD {
            Size::Small(size)
        } else {
            Size::Upload(size)
        };
        self.attempt(name, size, request).await
    }

    /// Creates an object whose name nobody else uses for other content.
    pub(crate) async fn put_new(&self, name: &str, bytes: Bytes) -> Result<()> {
        let mut backoff = RETRY;
        let mut failure = keeps_refusing(name);
        for attempt in self.attempts(ATTEMPTS) {
            if attempt > 0 {
                self.env.sleep(backoff.jittered(&self.env)).await;
            }
            match self.put(name, bytes.clone(), Condition::Absent).await {
                Ok(Put::Stored(_)) => return Ok(()),
                Ok(Put::Refused) => {}
                Err(error) if is_passing(&error) => failure = error,
                Err(error) => return Err(error),
            }
            match self.get_range(name, 0..bytes.len() as u64).await? {
                Some(stored) if stored == bytes => return Ok(()),
                Some(_) => return Err(keeps_refusing(name)),
                None => {}
            }
        }
        Err(failure)
    }

    pub(crate) async fn list(&self, directory: &str) -> Result<Vec<String>> {
        let request = || self.objects.list(directory);
        self.repeat(directory, Size::Listing, request).await
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<()> {
        let request = || self.objects.delete(name);
        self.repeat(name, Size::Small(0), request).await
    }

    async fn repeat<'a, T>(
        &self,
        name: &str,
        size: Size,
        request: impl Fn() -> BoxFuture<'a, Result<T>>,
    ) -> Result<T> {
        let mut backoff = RETRY;
        for _ in self.attempts(ATTEMPTS - 1) {
            match self.attempt(name, size, request()).await {
                Err(error) if is_passing(&error) => {
                    tracing::debug!(%error, name, "repeating a request to the archive");
                }
                result => return result,
            }
            self.env.sleep(backoff.jittered(&self.env)).await;
        }
        self.attempt(name, size, request()).await
    }

    async fn attempt<T>(
        &self,
        name: &str,
        size: Size,
        request: BoxFuture<'_, Result<T>>,
    ) -> Result<T> {
        let bytes = match size {
            Size::Small(bytes) | Size::Upload(bytes) | Size::Download(bytes) => bytes,
            Size::Listing => 0,
        };
        let mut shared_bytes = self.in_flight.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let _in_flight = InFlight {
            total: &self.in_flight,
            bytes,
        };
        let is_transfer = matches!(size, Size::Upload(_) | Size::Download(_));
        let began = self.env.now();
        let mut moved = began;
        let mut received = self.objects.received_bytes();
        // The last time at which the link had brought another `CRAWL_BYTES`, and its total then.
        let mut progress_at = began;
        let mut progress_bytes = received;
        let arrived = Arc::<AtomicUsize>::default();
        let mut request = pin!(ARRIVED_BYTES.scope(Arc::clone(&arrived), request));
        loop {
            let answer = self.env.deadline(LOOK_INTERVAL).limit(&mut request).await;
            // A transfer that hangs beside others times out once those have ended.
            let before = std::mem::replace(&mut received, self.objects.received_bytes());
            let crawl_bytes = self.link.lock().hurry.map_or(0, |_| CRAWL_BYTES);
            let is_arriving = arrived.swap(0, Ordering::Relaxed) > crawl_bytes;
            if is_arriving
                || is_transfer && received > before.map(|bytes| bytes + crawl_bytes as u64)
            {
                moved = self.env.now();
            }
            let waited = self.env.now().saturating_duration_since(began);
            shared_bytes = shared_bytes.max(self.in_flight.load(Ordering::Relaxed));
            let mut link = self.link.lock();
            if let Ok(answer) = answer {
                match (&answer, size) {
                    (Err(error), Size::Download(_)) => {
                        link.note_failure(&self.env, name, error.clone());
                    }
                    _ => drop(link.failing.remove(name)),
                }
                if matches!(size, Size::Small(_)) {
                    link.latency = waited;
                }
                let quick = match link.hurry {
                    // Segments must grow also if the latency takes most of their time.
                    Some(_) => link.latency + link.transfer_time(bytes) * 3 / 4,
                    None => link.transfer_time(bytes) / 4,
                };
                let is_quick = is_transfer && answer.is_ok() && waited < quick;
                // Only large uploads show the speed for the next ones, whose progress is not visible.
                let is_segment = matches!(size, Size::Upload(bytes) if bytes >= OBJECT_BYTES);
                let least = if link.hurry.is_some() && is_segment {
                    0
                } else {
                    SLOWDOWNS_USUAL
                };
                if is_quick && link.slowdowns > least {
                    link.slowdowns -= 1;
                }
                return answer;
            }
            let limit = match size {
                Size::Listing => LIST_TIMEOUT,
                Size::Upload(_) | Size::Download(_) => {
                    link.patience + link.transfer_time(shared_bytes)
                }
                Size::Small(_) => link.patience + link.transfer_time(bytes),
            };

            if let Some((_, end)) = link.failing.get_mut(name).filter(|(_, end)| !end.passed()) {
                *end = self.env.deadline(FAILURE_MEMORY);
            }
            if received > progress_bytes.map(|bytes| bytes + CRAWL_BYTES as u64) {
                progress_at = self.env.now();
                progress_bytes = received;
            }
            let shows_progress = matches!(size, Size::Download(_)) && received.is_some();
            if shows_progress && progress_at + link.patience <= self.env.now() {
                // A large download has a much longer time limit, and one that crawls has none.
                let error = no_answer(name, link.patience);
                link.note_failure(&self.env, name, error);
            }
            if self.env.now().saturating_duration_since(moved) >= limit {
                let step = if link.slowdowns < SLOWDOWNS_USUAL {
                    2
                } else {
                    1
                };
                link.slowdowns = SLOWDOWNS_MAX.min(link.slowdowns + step);
                link.patience = link.next_patience();
                let error = no_answer(name, limit);
                link.note_failure(&self.env, name, error.clone());
                return Err(error);
            }
        }
    }

    fn count_upload(&self, bytes: u64) {
        let mut traffic = self.traffic.lock();
        traffic.uploads += 1;
        traffic.uploaded_bytes += bytes;
    }

    fn count_download(&self, bytes: Option<&Bytes>) {
        let mut traffic = self.traffic.lock();
        traffic.downloads += 1;
        traffic.downloaded_bytes += bytes.map_or(0, Bytes::len) as u64;
    }
}
