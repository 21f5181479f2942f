//! A bucket in memory with switchable faults, for tests and the simulation. A seed repeats its behaviour.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::{Condition, Object, ObjectVersion, Objects, Put};
use ringkeep_base::env::{BoxFuture, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::sync::{Mutex, MutexGuard};

/// The faults of a bucket. The default has none.
#[derive(Clone, Copy, Default, Debug)]
pub struct ObjectFaults {
    /// A request and its answer each take up to half of this.
    pub latency: Duration,
    /// The share of requests that fail without an effect.
    pub fail_percent: u64,
    /// The share of requests that fail after their effect.
    pub lost_answer_percent: u64,
    /// The share of writes that fail, and arrive later.
    pub late_percent: u64,
    /// They arrive within this time.
    pub late_by: Duration,
    /// The share of writes that are refused although their condition holds.
    pub conflict_percent: u64,
    /// All requests fail.
    pub is_down: bool,
    /// All requests are `Unauthorized`.
    pub is_denied: bool,
    /// Reads of parts are `Unauthorized`, as for objects in cold storage.
    pub denies_parts: bool,
    /// All writes are stored.
    pub ignores_conditions: bool,
    /// A write with a version is stored if the object is absent.
    pub ignores_version_if_absent: bool,
    /// The entity tag in a condition must lack the quotes that it has in answers.
    pub refuses_quotes: bool,
    /// The speed of the link that all uploads, and all downloads of parts, share. 0 for no limit.
    pub bytes_per_ms: u64,
}

/// The requests of all handles, including those that failed.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ObjectCounts {
    /// Reads of objects or their parts.
    pub gets: u64,
    /// Writes.
    pub puts: u64,
    /// Their bytes.
    pub put_bytes: u64,
    /// Listings.
    pub lists: u64,
    /// Deletions.
    pub deletes: u64,
}

/// One process's access to a simulated bucket.
#[derive(Debug)]
pub struct MemoryObjects {
    /// Only its time is used, so the bucket outlives it.
    env: Env,
    bucket: Arc<Mutex<Bucket>>,
    is_cut_off: AtomicBool,
    is_read_only: AtomicBool,
    /// Held while a packet of a download is on the link.
    link: tokio::sync::Mutex<()>,
    /// The further time that each request of this handle takes.
    delay: Mutex<Duration>,
}

#[derive(Default, Debug)]
struct Bucket {
    objects: BTreeMap<String, Object>,
    /// Reads fail for the objects whose names begin with one of these.
    unreadable: BTreeSet<String>,
    /// Reads of parts of these objects get no answer.
    silent: BTreeSet<String>,
    versions: u64,
    late: Vec<LateWrite>,
    faults: ObjectFaults,
    counts: ObjectCounts,
    random: u64,
}

#[derive(Debug)]
struct LateWrite {
    arrival: Instant,
    name: String,
    bytes: Bytes,
    condition: Condition,
}

impl MemoryObjects {
    /// Creates an empty bucket.
    #[must_use]
    pub fn new(env: &Env, seed: u64) -> Arc<Self> {
        let bucket = Bucket {
            random: seed,
            ..Bucket::default()
        };
        Arc::new(Self {
            env: env.clone(),
            bucket: Arc::new(Mutex::new(bucket)),
            is_cut_off: AtomicBool::new(false),
            is_read_only: AtomicBool::new(false),
            link: tokio::sync::Mutex::default(),
            delay: Mutex::default(),
        })
    }

    /// Another access to the same bucket, which can be cut off by itself.
    #[must_use]
    pub fn handle(&self) -> Arc<Self> {
        Arc::new(Self {
            env: self.env.clone(),
            bucket: Arc::clone(&self.bucket),
            is_cut_off: AtomicBool::new(false),
            is_read_only: AtomicBool::new(false),
            link: tokio::sync::Mutex::default(),
            delay: Mutex::default(),
        })
    }

    /// Lets the requests of this handle fail, or work again.
    pub fn set_cut_off(&self, is_cut_off: bool) {
        self.is_cut_off.store(is_cut_off, Ordering::Relaxed);
    }

    /// Denies the writes of this handle, or allows them again.
    pub fn set_read_only(&self, is_read_only: bool) {
        self.is_read_only.store(is_read_only, Ordering::Relaxed);
    }

    /// Delays each request of this handle before it arrives.
    pub fn set_delay(&self, delay: Duration) {
        *self.delay.lock() = delay;
    }

    /// Sets the faults for all handles.
    pub fn set_faults(&self, faults: ObjectFaults) {
        self.bucket().faults = faults;
    }

    /// Lets all reads of parts fail for the names with a prefix, as on a server whose own copies are damaged.
    pub fn make_unreadable(&self, prefix: &str) {
        self.bucket().unreadable.insert(prefix.to_owned());
    }

    /// Lets all reads of parts of an object hang.
    pub fn make_silent(&self, name: &str) {
        self.bucket().silent.insert(name.to_owned());
    }

    /// The present faults.
    #[must_use]
    pub fn faults(&self) -> ObjectFaults {
        self.bucket().faults
    }

    /// The requests so far.
    #[must_use]
    pub fn counts(&self) -> ObjectCounts {
        self.bucket().counts
    }

    /// All objects by their names, without a request.
    #[must_use]
    pub fn contents(&self) -> BTreeMap<String, Bytes> {
        let bucket = self.bucket();
        let objects = bucket.objects.iter();
        objects
            .map(|(name, object)| (name.clone(), object.bytes.clone()))
            .collect()
    }

    /// Replaces or creates an object, without a request.
    pub fn overwrite(&self, name: &str, bytes: Bytes) {
        self.bucket().store(name, bytes);
    }

    /// Removes an object, without a request.
    pub fn remove(&self, name: &str) {
        self.bucket().objects.remove(name);
    }

    /// Locks the bucket, and applies the late writes that have arrived.
    fn bucket(&self) -> MutexGuard<'_, Bucket> {
        let mut bucket = self.bucket.lock();
        let now = self.env.now();
        let arrived: Vec<LateWrite> = bucket
            .late
            .extract_if(.., |write| write.arrival <= now)
            .collect();
        for write in arrived {
            bucket.put(&write.name, write.bytes, &write.condition);
        }
        bucket
    }

    async fn travel(&self) -> Result<()> {
        let delay = self.bucket().delay() + *self.delay.lock();
        if !delay.is_zero() {
            self.env.sleep(delay).await;
        }
        if self.is_cut_off.load(Ordering::Relaxed) {
            return Err(Error::new(ErrorKind::Io, "the bucket is unreachable"));
        }
        Ok(())
    }

    async fn share_link(&self, bytes: u64) {
        const PACKET_MS: u64 = 100;
        let packet_bytes = self.faults().bytes_per_ms * PACKET_MS;
        for _ in 0..bytes.checked_div(packet_bytes).unwrap_or(0) {
            let _turn = self.link.lock().await;
            self.env.sleep(Duration::from_millis(PACKET_MS)).await;
        }
    }

    fn request<'a, T: Send + 'a>(
        &'a self,
        effect: impl FnOnce(&mut Bucket) -> Result<T> + Send + 'a,
    ) -> BoxFuture<'a, Result<T>> {
        Box::pin(async move {
            self.travel().await?;
            let answer = self.bucket().serve(effect);
            self.travel().await?;
            answer
        })
    }
}

impl Bucket {
    /// A number below `bound`, or 0, from `SplitMix64`.
    fn random_below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.random;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound.max(1)
    }

    fn happens(&mut self, percent: u64) -> bool {
        self.random_below(100) < percent
    }

    fn part_of(&mut self, duration: Duration) -> Duration {
        duration.mul_f64(self.random_below(1_000) as f64 / 1_000.0)
    }

    fn delay(&mut self) -> Duration {
        self.part_of(self.faults.latency / 2)
    }

    fn serve<T>(&mut self, effect: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        if self.faults.is_denied {
            return Err(Error::new(ErrorKind::Unauthorized, "access is denied"));
        }
        if self.faults.is_down || self.happens(self.faults.fail_percent) {
            return Err(Error::new(ErrorKind::Io, "the bucket answered status 500"));
        }
        let answer = effect(self);
        if self.happens(self.faults.lost_answer_percent) {
            return Err(Error::new(ErrorKind::Io, "the connection was reset"));
        }
        answer
    }

    fn put(&mut self, name: &str, bytes: Bytes, condition: &Condition) -> Put {
        let holds = match (condition, self.objects.get(name)) {
            (Condition::Absent, present) => present.is_none(),
            (Condition::Version(version), Some(object)) => {
                let mut expected = object.version.clone();
                if self.faults.refuses_quotes {
                    expected.e_tag = expected.e_tag.map(|tag| tag.replace('"', ""));
                }
                expected == *version
            }
            (Condition::Version(_), None) => self.faults.ignores_version_if_absent,
        };
        if holds || self.faults.ignores_conditions {
            Put::Stored(self.store(name, bytes))
        } else {
            Put::Refused
        }
    }

    fn store(&mut self, name: &str, bytes: Bytes) -> ObjectVersion {
        self.versions += 1;
        let quote = if self.faults.refuses_quotes { "\"" } else { "" };
        let version = ObjectVersion {
            e_tag: Some(format!("{quote}{}{quote}", self.versions)),
            version: None,
        };
        let object = Object {
            bytes,
            version: version.clone(),
        };
        self.objects.insert(name.to_owned(), object);
        version
    }
}

impl Objects for MemoryObjects {
    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Object>>> {
        self.bucket().counts.gets += 1;
        self.request(move |bucket| Ok(bucket.objects.get(name).cloned()))
    }

    fn get_range<'a>(
        &'a self,
        name: &'a str,
        range: Range<u64>,
    ) -> BoxFuture<'a, Result<Option<Bytes>>> {
        self.bucket().counts.gets += 1;
        if self.bucket().faults.denies_parts {
            return self.request(|_| Err(Error::new(ErrorKind::Unauthorized, "access is denied")));
        }
        if self.bucket().silent.contains(name) {
            return Box::pin(std::future::pending());
        }
        let bytes = range.end - range.start;
        let read = self.request(move |bucket| {
            if bucket
                .unreadable
                .iter()
                .any(|start| name.starts_with(start))
            {
                return Err(Error::new(ErrorKind::Io, "the answer was cut off"));
            }
            Ok(bucket.objects.get(name).map(|object| {
                let length = object.bytes.len();
                let index = |offset: u64| usize::try_from(offset).unwrap_or(length).min(length);
                object.bytes.slice(index(range.start)..index(range.end))
            }))
        });
        Box::pin(async move {
            self.share_link(bytes).await;
            read.await
        })
    }

    fn put<'a>(
        &'a self,
        name: &'a str,
        bytes: Bytes,
        condition: Condition,
    ) -> BoxFuture<'a, Result<Put>> {
        self.bucket().counts.puts += 1;
        if self.is_read_only.load(Ordering::Relaxed) {
            return self.request(|_| Err(Error::new(ErrorKind::Unauthorized, "access is denied")));
        }
        let length = bytes.len() as u64;
        self.bucket().counts.put_bytes += length;
        let write = self.request(move |bucket| {
            if bucket.happens(bucket.faults.conflict_percent) {
                return Ok(Put::Refused);
            }
            if !bucket.happens(bucket.faults.late_percent) {
                return Ok(bucket.put(name, bytes, &condition));
            }
            let arrival = self.env.now() + bucket.part_of(bucket.faults.late_by);
            bucket.late.push(LateWrite {
                arrival,
                name: name.to_owned(),
                bytes,
                condition,
            });
            Err(Error::new(ErrorKind::Timeout, "the bucket did not answer"))
        });
        Box::pin(async move {
            self.share_link(length).await;
            write.await
        })
    }

    fn list<'a>(&'a self, directory: &'a str) -> BoxFuture<'a, Result<Vec<String>>> {
        self.bucket().counts.lists += 1;
        self.request(move |bucket| {
            let prefix = format!("{directory}/");
            // The reverse order shows a caller that relies on one.
            let names = bucket.objects.keys().rev();
            Ok(names
                .filter(|name| name.starts_with(&prefix))
                .cloned()
                .collect())
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        self.bucket().counts.deletes += 1;
        self.request(move |bucket| {
            bucket.objects.remove(name);
            Ok(())
        })
    }
}
