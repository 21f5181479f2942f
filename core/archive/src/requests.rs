//! Requests to object storage with time limits, a few repetitions, and counters.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::{Condition, Object, Objects, Put};
use ringkeep_base::Backoff;
use ringkeep_base::env::{BoxFuture, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::sync::Mutex;

/// The attempts of one request.
pub(crate) const ATTEMPTS: usize = 5;
pub(crate) const RETRY: Backoff = Backoff::from_ms(100, 1_000);
/// The time limit of a small request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// A transfer gets further time, as if it had this speed.
const BYTES_PER_MS_MIN: u64 = 128;
/// The size that the time limit assumes for a whole object.
const OBJECT_BYTES: u64 = 1 << 20;
/// A listing is a request for each thousand names, and a week of history has over a hundred thousand.
const LIST_TIMEOUT: Duration = Duration::from_secs(300);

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
}

/// Whether the error is temporary, so that another attempt may succeed.
pub(crate) fn is_passing(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Io | ErrorKind::Timeout)
}

/// The error for a server that refuses a write although its condition holds.
pub(crate) fn keeps_refusing(name: &str) -> Error {
    Error::new(
        ErrorKind::Io,
        format!("the archive keeps refusing to write {name}: check its server, and other writers"),
    )
}

fn time_limit(bytes: u64) -> Duration {
    TIMEOUT + Duration::from_millis(bytes / BYTES_PER_MS_MIN)
}

impl Requests {
    pub(crate) fn new(env: Env, objects: Arc<dyn Objects>) -> Self {
        Self {
            env,
            objects,
            traffic: Mutex::default(),
        }
    }

    pub(crate) fn traffic(&self) -> Traffic {
        *self.traffic.lock()
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Option<Object>> {
        let limit = time_limit(OBJECT_BYTES);
        let object = self.repeat(name, limit, || self.objects.get(name)).await?;
        self.count_download(object.as_ref().map(|object| &object.bytes));
        Ok(object)
    }

    pub(crate) async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        let limit = time_limit(range.end - range.start);
        let request = || self.objects.get_range(name, range.clone());
        let bytes = self.repeat(name, limit, request).await?;
        self.count_download(bytes.as_ref());
        Ok(bytes)
    }

    /// Sends a write once. After an error or a refusal, only a read tells whether it was stored.
    pub(crate) async fn put(&self, name: &str, bytes: Bytes, condition: Condition) -> Result<Put> {
        let size = bytes.len() as u64;
        self.count_upload(size);
        let request = self.objects.put(name, bytes, condition);
        self.attempt(name, time_limit(size), request).await
    }

    /// Creates an object whose name nobody else uses for other content.
    pub(crate) async fn put_new(&self, name: &str, bytes: Bytes) -> Result<()> {
        let mut backoff = RETRY;
        let mut failure = keeps_refusing(name);
        for attempt in 0..ATTEMPTS {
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
        self.repeat(directory, LIST_TIMEOUT, request).await
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<()> {
        let request = || self.objects.delete(name);
        self.repeat(name, TIMEOUT, request).await
    }

    async fn repeat<'a, T>(
        &self,
        name: &str,
        limit: Duration,
        request: impl Fn() -> BoxFuture<'a, Result<T>>,
    ) -> Result<T> {
        let mut backoff = RETRY;
        for _ in 1..ATTEMPTS {
            match self.attempt(name, limit, request()).await {
                Err(error) if is_passing(&error) => {
                    tracing::debug!(%error, name, "repeating a request to the archive");
                }
                result => return result,
            }
            self.env.sleep(backoff.jittered(&self.env)).await;
        }
        self.attempt(name, limit, request()).await
    }

    async fn attempt<T>(
        &self,
        name: &str,
        limit: Duration,
        request: BoxFuture<'_, Result<T>>,
    ) -> Result<T> {
        let answer = self.env.deadline(limit).limit(request).await;
        answer.map_err(|_| {
            let seconds = limit.as_secs();
            let message = format!("the archive did not answer for {name} within {seconds} s");
            Error::new(ErrorKind::Timeout, message)
        })?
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
