//! Tests the conditional writes of a server on a scratch object, before the head depends on them.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::future::join_all;

use crate::requests::{ATTEMPTS, RETRY, Requests, is_passing, keeps_refusing};
use crate::{Archive, Condition, Object, ObjectVersion, Put};
use ringkeep_base::env::{BoxFuture, Env};
use ringkeep_base::error::{Error, Result};

/// The directory of short-lived objects. The collector deletes those that a crash has left.
pub(crate) const SCRATCH: &str = "scratch";
const RIVALS: [&str; 3] = ["first", "second", "third"];
/// The attempts of a write. They last until each rival has had its turn at a server that takes one write a second.
const WRITE_ATTEMPTS: usize = 12;

/// How a usable server treats conditions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Conditions {
    Exact,
    /// It accepts any version for an absent object, as MinIO once did. A swap could then bring back the head of a
    /// deleted archive, so each one reads the head first.
    IgnoredIfAbsent,
}

pub(crate) fn scratch_name(env: &Env) -> String {
    format!("{SCRATCH}/{:013}-{:016x}", env.unix_ms(), env.random())
}

/// The Unix time in a name from `scratch_name`, which may have an extension.
pub(crate) fn scratch_ms(name: &str) -> Option<u64> {
    let file = name.strip_prefix(SCRATCH)?.strip_prefix('/')?;
    let stem = file.split('.').next()?;
    let (unix_ms, random) = stem.split_once('-')?;
    u64::from_str_radix(random, 16).ok()?;
    unix_ms.parse().ok()
}

impl Archive {
    /// Writes a small object, and deletes it.
    ///
    /// # Errors
    /// Those of `Objects`.
    pub fn try_write(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let name = scratch_name(&self.requests.env);
            self.requests.put_new(&name, "?".into()).await?;
            let _left_to_the_collector = self.requests.delete(&name).await;
            Ok(())
        })
    }

    /// Tries each kind of request that an archive needs, on objects of its own. Returns their names and results. It ends
    /// early if an object cannot be written.
    pub fn check(&self) -> BoxFuture<'_, Vec<(&'static str, Result<()>)>> {
        Box::pin(async move {
            let requests = &self.requests;
            let name = &scratch_name(&requests.env);
            let content = Bytes::from_static(b"a trial of Ringkeep");
            let written = requests.put_new(name, content.clone()).await;
            if written.is_err() {
                return vec![("write", written)];
            }
            let read = requests.get(name).await;
            let read = read.map(|object| object.is_some_and(|object| object.bytes == content));
            let part = requests.get_range(name, 2..7).await;
            let part = part.map(|part| part == Some(content.slice(2..7)));
            let listed = requests
                .list(SCRATCH)
                .await
                .map(|names| names.contains(name));
            let deleted = async {
                requests.delete(name).await?;
                Ok(requests.get(name).await?.is_none())
            };
            vec![
                ("write", written),
                (
                    "read",
                    expect(read, "does not return the object that was written"),
                ),
                (
                    "read a part",
                    expect(part, "returns other bytes than those of the range"),
                ),
                (
                    "list",
                    expect(listed, "does not list the object that was written"),
                ),
                (
                    "delete",
                    expect(deleted.await, "still has the object that was deleted"),
                ),
                ("conditional writes", probe(requests).await.map(drop)),
                (
                    "open the archive, if there is one",
                    self.read_head().await.map(drop),
                ),
            ]
        })
    }
}

fn expect(holds: Result<bool>, fault: &str) -> Result<()> {
    if holds? {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "the server {fault}: use another one"
    )))
}

/// Fails with `InvalidArgument` if the server stores a write whose condition does not hold.
pub(crate) async fn probe(requests: &Requests) -> Result<Conditions> {
    let name = scratch_name(&requests.env);
    let probe = Probe {
        requests,
        name: &name,
    };
    let checked = probe.check().await;
    // The collector deletes the object if this fails.
    let is_deleted = requests.delete(&name).await.is_ok();
    // The object is gone, so an exact server refuses a write with its last version.
    let condition = Condition::Version(checked?);
    if is_deleted && matches!(probe.put("absent", &condition).await, Ok(Put::Refused)) {
        return Ok(Conditions::Exact);
    }
    let _left_to_the_collector = requests.delete(&name).await;
    Ok(Conditions::IgnoredIfAbsent)
}

struct Probe<'a> {
    requests: &'a Requests,
    name: &'a str,
}

impl Probe<'_> {
    /// Returns the last version of the object.
    async fn check(&self) -> Result<ObjectVersion> {
        let created = self.store(&RIVALS, &Condition::Absent).await?;
        if let Put::Stored(_) = self.put("again", &Condition::Absent).await? {
            return Err(ignores("created an object that existed"));
        }
        let condition = Condition::Version(created.version);
        let swapped = self.swap(&condition).await?;
        if let Put::Stored(_) = self.put("stale", &condition).await? {
            return Err(ignores("accepted an outdated version"));
        }
        Ok(swapped.version)
    }

    /// Finds the form of an entity tag that the server accepts.
    async fn swap(&self, condition: &Condition) -> Result<Object> {
        let strips_quotes = &self.requests.strips_quotes;
        strips_quotes.store(false, Ordering::Relaxed);
        match self.store(&["swapped"], condition).await {
            Err(error) if is_passing(&error) => strips_quotes.store(true, Ordering::Relaxed),
            swapped => return swapped,
        }
        self.store(&["swapped"], condition).await
    }

    /// Sends these contents at the same time, until the object has one of them. A server may fail any of them.
    async fn store(&self, contents: &[&'static str], condition: &Condition) -> Result<Object> {
        let env = &self.requests.env;
        let mut backoff = RETRY;
        for _ in 0..ATTEMPTS {
            let mut puts = Vec::new();
            for content in contents {
                puts.push(self.put(content, condition));
            }
            let mut winners = 0;
            for answer in join_all(puts).await {
                winners += usize::from(matches!(answer?, Put::Stored(_)));
            }
            if winners > 1 {
                return Err(ignores("let several concurrent writes win"));
            }
            if let Some(object) = self.requests.get(self.name).await?
                && contents.iter().any(|content| object.bytes == *content)
            {
                return Ok(object);
            }
            env.sleep(backoff.jittered(env)).await;
        }
        Err(keeps_refusing(self.name))
    }

    /// Repeats a write until the server gives an answer.
    async fn put(&self, content: &'static str, condition: &Condition) -> Result<Put> {
        let env = &self.requests.env;
        let mut backoff = RETRY;
        let mut attempts = 1;
        loop {
            let bytes = Bytes::from(content);
            match self.requests.put(self.name, bytes, condition.clone()).await {
                Err(error) if is_passing(&error) && attempts < WRITE_ATTEMPTS => attempts += 1,
                answer => return answer,
            }
            env.sleep(backoff.jittered(env)).await;
        }
    }
}

fn ignores(fault: &str) -> Error {
    Error::invalid(format!(
        "the server of the archive ignores conditional writes: it {fault}. Upgrade it, or use another one"
    ))
}
