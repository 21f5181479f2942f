//! An archive: reads and swaps its head. After each unclear answer it reads the head back, and looks for its write.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::envelope::{HEAD, Secrets};
use crate::history::{HISTORY, copy_name};
use crate::place::PlaceEvidence;
use crate::probe::{Conditions, probe};
use crate::requests::{ATTEMPTS, RETRY, Requests, Traffic, is_passing, keeps_refusing};
use crate::scrub::Unreadable;
use crate::seal::DataKey;
use crate::segment::SEGMENTS;
use crate::{Condition, Head, ObjectVersion, Objects, Put, Reader, RunWriter};
use ringkeep_base::Backoff;
use ringkeep_base::env::{BoxFuture, Deadline, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::BucketId;
use ringkeep_base::settings::Secret;
use ringkeep_base::sync::Mutex;
use ringkeep_ring::ArchiveEdition;
use ringkeep_ring::shard::ShardId;

/// A change gives up after it has lost this many races. Each of them was won by another writer.
const SWAPS_MAX: usize = 100;
const CONFLICT: Backoff = Backoff::from_ms(20, 500);
/// A head that goes back twice in this time is taken for a mirror of another one.
const REWIND_MEMORY: Duration = Duration::from_secs(60);

/// A change of the head.
type Edit<'a> = &'a (dyn Fn(&mut Head) -> Result<()> + Send + Sync);

/// A head with its object.
#[derive(Clone, Debug)]
struct StoredHead {
    head: Arc<Head>,
    bytes: Bytes,
    version: ObjectVersion,
    /// When the server has last shown that it is the head.
    seen: Instant,
}

/// The archive below one prefix. Each request has a time limit, and is repeated a few times.
#[derive(Debug)]
pub struct Archive {
    pub(crate) requests: Arc<Requests>,
    pub(crate) memory_bytes: u64,
    secrets: Arc<Secrets>,
    known: Mutex<Option<StoredHead>>,
    place: Mutex<PlaceEvidence>,
    rewinds: AtomicU64,
    /// When the last two reads have ended that found an older head, the earlier one first.
    rewound: Mutex<[Option<Instant>; 2]>,
    /// The next `Ledger::scrubbed_ms`.
    pub(crate) scrubbed_ms: AtomicU64,
    pub(crate) unreadable: Mutex<Unreadable>,
    /// The result of the probe. Each write of the head holds this lock, so that a process does not race itself.
    conditions: tokio::sync::Mutex<Option<Conditions>>,
}

impl Archive {
    /// Sends no request. Each of its writers and readers takes about `memory_bytes`, and one value.
    #[must_use]
    pub fn new(
        env: Env,
        objects: Arc<dyn Objects>,
        secret: Option<&Secret>,
        memory_bytes: u64,
    ) -> Arc<Self> {
        Arc::new(Self {
            requests: Arc::new(Requests::new(env, objects)),
            memory_bytes,
            secrets: Arc::new(Secrets::new(secret)),
            known: Mutex::new(None),
            place: Mutex::default(),
            rewinds: AtomicU64::new(0),
            rewound: Mutex::default(),
            scrubbed_ms: AtomicU64::new(0),
            unreadable: Mutex::default(),
            conditions: tokio::sync::Mutex::new(None),
        })
    }

    /// Another archive with the same secret.
    pub(crate) fn with_objects(&self, objects: Arc<dyn Objects>) -> Arc<Self> {
        Arc::new(Self {
            requests: Arc::new(Requests::new(self.requests.env.clone(), objects)),
            memory_bytes: self.memory_bytes,
            secrets: Arc::clone(&self.secrets),
            known: Mutex::new(None),
            place: Mutex::default(),
            rewinds: AtomicU64::new(0),
            rewound: Mutex::default(),
            scrubbed_ms: AtomicU64::new(0),
            unreadable: Mutex::default(),
            conditions: tokio::sync::Mutex::new(None),
        })
    }

    /// Reads the head. `None` only if the server says that there is none, and no segment or copy exists either.
    ///
    /// # Errors
    /// `Unauthorized` for a wrong secret, `Corruption`, `VersionMismatch`, and errors of `Objects`. `Io` if the URL leads
    /// to nothing or an old copy in place of the expected archive.
    pub fn read_head(&self) -> BoxFuture<'_, Result<Option<Arc<Head>>>> {
        Box::pin(async move {
            // The cluster may write a newer head during the read.
            let place = *self.place.lock();
            let head = self.find_head().await?;
            place.check_usable(head.as_deref().map(Head::edition))?;
            Ok(head)
        })
    }

    async fn find_head(&self) -> Result<Option<Arc<Head>>> {
        if let Some(stored) = self.fetch().await? {
            return Ok(Some(stored.head));
        }
        if self.requests.list(HISTORY).await?.is_empty()
            && self.requests.list(SEGMENTS).await?.is_empty()
        {
            self.place.lock().note_nothing();
            return Ok(None);
        }
        // Another process may have created the archive since the first read.
        Ok(Some(self.fetch_existing().await?.head))
    }

    /// Notes which archive the cluster has at this URL, by the Unix time of its creation in milliseconds.
    pub fn expect_created(&self, created_ms: u64) {
        self.place.lock().expect_created(created_ms);
    }

    /// Notes which archive the cluster has at this URL, and how far that reaches.
    pub fn expect(&self, edition: ArchiveEdition) {
        self.place.lock().expect(edition);
    }

    /// The archive that the cluster has at this URL, if this process knows of one.
    #[must_use]
    pub fn expected(&self) -> Option<ArchiveEdition> {
        self.place.lock().expected()
    }

    /// The archive that the last read or write of the head has found.
    ///
    /// # Errors
    /// `Timeout` if none has ended yet.
    pub fn found(&self) -> Result<Option<ArchiveEdition>> {
        self.place.lock().found()
    }

    /// Whether the cluster's uploads have arrived at this URL, or no archive is expected there.
    #[must_use]
    pub fn is_place_trusted(&self) -> bool {
        self.place.lock().is_trusted()
    }

    /// Reads the head, and checks that the URL leads to the expected archive.
    ///
    /// # Errors
    /// `Io` if it does not, and the errors of `read_head`.
    pub fn check_place(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let place = *self.place.lock();
            place.check_same(self.read_edition().await?)
        })
    }

    /// Reads which archive the URL leads to, whichever is expected there.
    ///
    /// # Errors
    /// `Unauthorized` for a wrong secret, `Corruption`, `VersionMismatch`, and errors of `Objects`.
    pub fn read_edition(&self) -> BoxFuture<'_, Result<Option<ArchiveEdition>>> {
        Box::pin(async move {
            let head = self.find_head().await?;
            Ok(head.as_deref().map(Head::edition))
        })
    }

    /// The head that was read or written last.
    #[must_use]
    pub fn known_head(&self) -> Option<Arc<Head>> {
        let known = self.known.lock();
        known.as_ref().map(|stored| Arc::clone(&stored.head))
    }

    /// The time since the known head was read or written.
    #[must_use]
    pub fn head_age(&self) -> Option<Duration> {
        let seen = self.known.lock().as_ref()?.seen;
        Some(self.requests.env.now().saturating_duration_since(seen))
    }

    /// How often a head was older than the one before it, because the objects were put back to an earlier state.
    #[must_use]
    pub fn rewinds(&self) -> u64 {
        self.rewinds.load(Ordering::Relaxed)
    }

    /// Checks that no other program keeps replacing the head with an older one.
    ///
    /// # Errors
    /// `Io` if that has happened twice in the last minute.
    pub fn check_steady(&self) -> Result<()> {
        let [second_last, _] = *self.rewound.lock();
        if second_last.is_some_and(|at| self.requests.env.now() < at + REWIND_MEMORY) {
            let text = "its head keeps going back to an earlier state, as that of a mirror does: give all members the \
                same volume or endpoint";
            return Err(Error::new(ErrorKind::Io, text));
        }
        Ok(())
    }

    /// Creates the archive with a new data key, unless it exists. Returns the head that it has then.
    ///
    /// # Errors
    /// `InvalidArgument` if the server ignores conditions, and the errors of `read_head`.
    pub fn create(&self, mut head: Head) -> BoxFuture<'_, Result<Arc<Head>>> {
        Box::pin(async move {
            let env = &self.requests.env;
            let mut conditions = self.conditions.lock().await;
            if let Some(existing) = self.read_head().await? {
                return Ok(existing);
            }
            self.probe_once(&mut conditions).await?;
            let origin = Head::origin(DataKey::generate()?, env.unix_ms());
            head.follow(&origin, origin.written_ms, env.random())?;
            let bytes = self.secrets.seal(&head)?;
            let head = Arc::new(head);
            let mut backoff = RETRY;
            let mut failure = keeps_refusing(HEAD);
            for _ in self.requests.attempts(ATTEMPTS) {
                match self.put_head(&head, &bytes, Condition::Absent).await {
                    Ok(Put::Stored(_)) => return Ok(head),
                    Ok(Put::Refused) => {}
                    Err(error) if is_passing(&error) => failure = error,
                    Err(error) => return Err(error),
                }
                env.sleep(backoff.jittered(env)).await;
                if let Some(stored) = self.fetch().await? {
                    return Ok(stored.head);
                }
            }
            Err(failure)
        })
    }

    /// Changes the head by compare-and-swap, and returns the new one. If another writer came first, `change` runs
    /// again on its head, which may even contain the earlier attempt. An error of `change` counts only for a head
    /// that was just read, and is then returned. The old head is first copied to the history if the new one lacks
    /// one of its runs or marks, or has other buckets or another generation.
    ///
    /// # Errors
    /// The same as for `create`. The change may then still take effect.
    pub fn change<'a>(
        &'a self,
        change: &'a (dyn Fn(&mut Head) -> Result<()> + Send + Sync),
    ) -> BoxFuture<'a, Result<Arc<Head>>> {
        Box::pin(async move {
            let mut conditions = self.conditions.lock().await;
            let is_exact = self.probe_once(&mut conditions).await? == Conditions::Exact;
            let known = self.known.lock().clone();
            // Saves the read of the head. If the known one is outdated, the swap finds out.
            if is_exact
                && let Some(old) = known
                && let Ok(new) = self.successor(&old.head, change)
            {
                return self.swap(old, new, change).await;
            }
            let old = self.fetch_existing().await?;
            let new = self.successor(&old.head, change)?;
            self.swap(old, new, change).await
        })
    }

    /// Writes the known head again if the object is missing or damaged. Returns whether it did. It does not if that head is
    /// older than `age_max`, or has a claim or a load: the lost one may then have had a verdict.
    ///
    /// # Errors
    /// Those of `Objects`.
    pub fn put_back_head(&self, age_max: Duration) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            let _turn = self.conditions.lock().await;
            let is_current = |known: &StoredHead| {
                let is_calm = known.head.roster.claim.is_none() && known.head.restore.is_none();
                is_calm
                    && self
                        .requests
                        .env
                        .now()
                        .saturating_duration_since(known.seen)
                        <= age_max
            };
            let Some(known) = self.known.lock().clone().filter(is_current) else {
                return Ok(false);
            };
            let condition = match self.requests.get(HEAD).await? {
                None => Condition::Absent,
                Some(object) => match self.secrets.open(&object.bytes, self.newest_version()) {
                    Err(error) if error.kind() == ErrorKind::Corruption => {
                        Condition::Version(object.version)
                    }
                    _ => return Ok(false),
                },
            };
            // The lost head may have had later uploads.
            self.rewinds.fetch_add(1, Ordering::Relaxed);
            let answer = self.put_head(&known.head, &known.bytes, condition).await?;
            Ok(matches!(answer, Put::Stored(_)))
        })
    }

    /// Tests the conditional writes of the server, unless that has been done. Otherwise the first change has to.
    ///
    /// # Errors
    /// The same as for `create`.
    pub fn prepare_changes(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let mut conditions = self.conditions.lock().await;
            self.probe_once(&mut conditions).await.map(drop)
        })
    }

    /// Begins a run for a head of this archive.
    #[must_use]
    pub fn writer(self: &Arc<Self>, head: &Head) -> RunWriter {
        RunWriter::new(self, head, 0)
    }

    /// Reads the marked shards of a head: all or those of one bucket, and only the keys after `after`.
    #[must_use]
    pub fn reader(
        self: &Arc<Self>,
        head: &Arc<Head>,
        bucket: Option<BucketId>,
        after: Option<(ShardId, Bytes)>,
    ) -> Reader {
        Reader::new(self, head, bucket, after)
    }

    /// Lets requests time out sooner, so that one of them does not use up a close that ends at this time.
    pub fn hurry(&self, end: Deadline) {
        self.requests.hurry(end);
    }

    /// Lets each request be repeated for this long, for a caller that would have to begin again.
    pub fn persevere(&self, time: Duration) {
        self.requests.persevere(time);
    }

    /// The error for an object that the server keeps silent about. Its caller may still be repeating the request.
    #[must_use]
    pub fn silence(&self) -> Option<Error> {
        self.requests
            .find_failure(|error| error.kind() == ErrorKind::Timeout)
    }

    /// Like `silence`, and also the error of a download that has failed in another way.
    #[must_use]
    pub fn recent_failure(&self) -> Option<Error> {
        self.requests.find_failure(|_| true)
    }

    /// The requests so far.
    #[must_use]
    pub fn traffic(&self) -> Traffic {
        self.requests.traffic()
    }

    /// The newest version that this program reads.
    pub(crate) fn newest_version(&self) -> u8 {
        self.requests.env.capabilities().versions.most
    }

    async fn probe_once(&self, conditions: &mut Option<Conditions>) -> Result<Conditions> {
        match *conditions {
            Some(known) => Ok(known),
            None => Ok(*conditions.insert(probe(&self.requests).await?)),
        }
    }

    fn successor(&self, old: &Head, change: Edit<'_>) -> Result<Arc<Head>> {
        let env = &self.requests.env;
        let mut new = old.clone();
        change(&mut new)?;
        new.follow(old, env.unix_ms(), env.random())?;
        new.ledger.scrubbed_ms = old
            .ledger
            .scrubbed_ms
            .max(self.scrubbed_ms.load(Ordering::Relaxed));
        Ok(Arc::new(new))
    }

    /// Replaces `old` by `new`. If another writer comes first, it applies `change` to that writer's head.
    async fn swap(
        &self,
        mut old: StoredHead,
        mut new: Arc<Head>,
        change: Edit<'_>,
    ) -> Result<Arc<Head>> {
        let mut backoff = CONFLICT;
        for _ in 0..SWAPS_MAX {
            let bytes = self.secrets.seal(&new)?;
            // The new head lacks points in time of the old one, which therefore goes to the history.
            if new.ledger.span != old.head.ledger.span {
                let name = copy_name(&old.head, new.ledger.clock_ms);
                self.requests.put_new(&name, old.bytes.clone()).await?;
            }
            match self.replace(&old, &new, &bytes, &mut backoff).await? {
                None => return Ok(new),
                Some(rival) => old = rival,
            }
            new = self.successor(&old.head, change)?;
        }
        Err(keeps_refusing(HEAD))
    }

    /// Repeats one write until the head is no longer `old`. Returns the present head if another write has won.
    async fn replace(
        &self,
        old: &StoredHead,
        new: &Arc<Head>,
        bytes: &Bytes,
        backoff: &mut Backoff,
    ) -> Result<Option<StoredHead>> {
        let env = &self.requests.env;
        let mut version = old.version.clone();
        let mut failure = keeps_refusing(HEAD);
        for _ in self.requests.attempts(2 * ATTEMPTS) {
            match self.put_head(new, bytes, Condition::Version(version)).await {
                Ok(Put::Stored(_)) => return Ok(None),
                Ok(Put::Refused) => {}
                Err(error) if is_passing(&error) => failure = error,
                Err(error) => return Err(error),
            }
            env.sleep(backoff.jittered(env)).await;
            let present = self.fetch_existing().await?;
            // The write was stored, although its answer did not say so.
            if present.head.descends_from(new) {
                return Ok(None);
            }
            if present.bytes != old.bytes {
                return Ok(Some(present));
            }
            version = present.version;
        }
        Err(failure)
    }

    async fn put_head(&self, head: &Arc<Head>, bytes: &Bytes, condition: Condition) -> Result<Put> {
        let before = self.known_head();
        let answer = self.requests.put(HEAD, bytes.clone(), condition).await?;
        if let Put::Stored(version) = &answer {
            let stored = StoredHead {
                head: Arc::clone(head),
                bytes: bytes.clone(),
                version: version.clone(),
                seen: self.requests.env.now(),
            };
            self.remember(stored, before.as_ref());
        }
        Ok(answer)
    }

    async fn fetch(&self) -> Result<Option<StoredHead>> {
        let before = self.known_head();
        let Some(object) = self.requests.get(HEAD).await? else {
            return Ok(None);
        };
        let stored = StoredHead {
            head: Arc::new(self.secrets.open(&object.bytes, self.newest_version())?),
            bytes: object.bytes,
            version: object.version,
            seen: self.requests.env.now(),
        };
        self.remember(stored.clone(), before.as_ref());
        Ok(Some(stored))
    }

    async fn fetch_existing(&self) -> Result<StoredHead> {
        self.fetch().await?.ok_or_else(|| {
            Error::corrupt(
                "the head of the archive is missing: put it back, or copy the last object in history/ to its place. \
                 To start again, use an empty prefix",
            )
        })
    }

    /// Keeps the answer to a request that began when `before` was known. An older head counts only if nothing has
    /// overtaken the request: an operator has then replaced the archive.
    fn remember(&self, stored: StoredHead, before: Option<&Arc<Head>>) {
        let mut known = self.known.lock();
        let is_late = known.as_ref().is_some_and(|known| {
            let is_overtaken = before.is_none_or(|before| !Arc::ptr_eq(before, &known.head));
            is_overtaken && known.head.counter > stored.head.counter
        });
        if is_late {
            return;
        }
        if known
            .as_ref()
            .is_some_and(|known| known.head.counter > stored.head.counter)
        {
            self.rewinds.fetch_add(1, Ordering::Relaxed);
            let mut rewound = self.rewound.lock();
            let [_, last] = *rewound;
            *rewound = [last, Some(stored.seen)];
        }
        self.place.lock().note_head(stored.head.edition());
        *known = Some(stored);
    }
}
