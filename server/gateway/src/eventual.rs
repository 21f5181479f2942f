//! Runs commands on an eventual bucket, which has no leader and no atomic updates. If another client writes
//! between the read and the write of a command, its value is restored on top. If another client deletes the key, the
//! delete is repeated. So acknowledged writes stay visible, or the command fails.

use std::time::Duration;

use bytes::Bytes;
use ringkeep::{Bucket, Entry, Error, ErrorKind, Result, Ttl, WriteOptions};
use ringkeep_base::ids::Time;
use ringkeep_commands::{Call, Command, Expiry, FoundValue, Outcome, View, execute};
use ringkeep_store::Value;

use super::keyspace::Keyspace;
use super::reply::Reply;

/// How often a change of expiry is repeated because of concurrent writes.
const TRIES: usize = 8;

/// The one key of a command.
struct KeyView {
    now_ms: u64,
    /// The bucket's default time to live.
    ttl_ms: Option<u64>,
    value_bytes_max: usize,
    /// The value, once the key has been read.
    before: Option<Option<FoundValue>>,
    /// The new value, if the command has changed the key.
    after: Option<Option<FoundValue>>,
}

impl View for KeyView {
    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn value_bytes_max(&self) -> usize {
        self.value_bytes_max
    }

    fn get(&mut self, _: &Bytes) -> Result<Option<FoundValue>> {
        // The caller then reads the key, and runs the command again.
        self.before
            .clone()
            .ok_or_else(|| Error::new(ErrorKind::Canceled, ""))
    }

    fn put(&mut self, key: &Bytes, value: Bytes, expiry: Expiry) -> Result<()> {
        let now_ms = self.now_ms;
        let after = |ttl_ms: u64| now_ms.saturating_add(ttl_ms);
        let expires = match expiry {
            Expiry::Keep => self
                .get(key)?
                .map_or(self.ttl_ms.map(after), |before| before.expires),
            Expiry::Bucket => self.ttl_ms.map(after),
            Expiry::Never => None,
            Expiry::AfterMs(ttl_ms) | Expiry::ElapsedMs(ttl_ms) => Some(after(ttl_ms)),
            Expiry::AtMs(at_ms) => Some(at_ms),
        };
        self.after = Some(Some(FoundValue {
            version: Time(0),
            expires,
            value,
        }));
        Ok(())
    }

    fn delete(&mut self, key: &Bytes) -> Result<()> {
        // A delete needs the context of a read.
        self.get(key)?;
        self.after = Some(None);
        Ok(())
    }
}

/// Refuses commands that would lose concurrent updates.
fn check(bucket: &Keyspace, call: &Call) -> Result<()> {
    use Command::{Append, Decr, DecrBy, Incr, IncrBy, IncrByFloat, Set, SetNx, SetRange};
    let is_condition =
        |option: &Bytes| option.eq_ignore_ascii_case(b"NX") || option.eq_ignore_ascii_case(b"XX");
    match call.command {
        Set if call.arguments.iter().skip(2).any(is_condition) => {
            Err(bucket.needs_strong("SET with NX or XX"))
        }
        Append | Decr | DecrBy | Incr | IncrBy | IncrByFloat | SetNx | SetRange => {
            Err(bucket.needs_strong(&call.command.spec().name.to_uppercase()))
        }
        _ => Ok(()),
    }
}

/// The value that a command sees.
///
/// # Errors
/// `Conflict` if the key has several siblings, unless any of them will do.
fn value_for(command: Command, entry: &Entry) -> Result<Option<FoundValue>> {
    let value = match command {
        Command::Del | Command::Unlink | Command::Exists | Command::Touch | Command::Type => {
            entry.siblings().first()
        }
        _ => entry.value()?,
    };
    Ok(value.map(|value| FoundValue {
        version: Time(0),
        expires: value.expires,
        value: value.bytes.clone(),
    }))
}

/// Runs a command on one key. `ttl_ms` is the bucket's default.
///
/// # Errors
/// `InvalidArgument` if the command needs a strong bucket, `Timeout` if other clients keep writing the key,
/// otherwise as for a read or write.
pub(super) async fn run(bucket: &Keyspace, call: &Call, ttl_ms: Option<u64>) -> Result<Reply> {
    let key = call.key();
    let value_bytes_max = bucket.settings().limits.value_bytes as usize;
    if call.command == Command::Get {
        return Ok(Reply::value(bucket.get(key.clone()).await?));
    }
    // The first run has not read the key, because a plain `SET` needs no read. A command that asks for the value
    // fails there, and runs again after a read.
    let mut entry: Option<Entry> = None;
    loop {
        let before = entry
            .as_ref()
            .map(|entry| value_for(call.command, entry))
            .transpose()?;
        let mut view = KeyView {
            now_ms: bucket.unix_ms(),
            ttl_ms,
            value_bytes_max,
            before,
            after: None,
        };
        let mut replies = match execute(std::slice::from_ref(call), &mut view, |_| Ok(())) {
            Ok(Outcome::Done { replies, .. }) => replies,
            Err(error) if error.kind() == ErrorKind::Canceled => {
                check(bucket, call)?;
                entry = Some(bucket.read(key.clone()).await?);
                continue;
            }
            Err(error) => return Err(error),
            Ok(_) => return Err(bucket.needs_strong("a conditional write")),
        };
        let keeps_value = |new: &FoundValue| matches!(&view.before, Some(Some(before)) if before.value == new.value);
        // In this order: the command has changed nothing, deleted the key, changed only the expiry, or set a value.
        match (view.after.take(), entry.take()) {
            (None, _) => {}
            (Some(None), seen) => {
                let context = seen.map(|seen| seen.context().clone());
                bucket
                    .delete(key.clone())
                    .options(WriteOptions {
                        context,
                        ..WriteOptions::default()
                    })
                    .await?;
            }
            (Some(Some(new)), Some(seen)) if keeps_value(&new) => {
                // It reads the value again after its write, and must not run again for lack of room then.
                let mut unlimited = Bucket::clone(bucket);
                unlimited.limit_replies(u32::MAX);
                if !change_expiry(&unlimited, key.clone(), seen, new.expires, TRIES).await? {
                    // Another client has deleted the key. The command runs again without a value.
                    continue;
                }
            }
            (Some(Some(new)), _) => {
                let ttl = Some(time_left(new.expires, view.now_ms));
                bucket
                    .put(key.clone(), new.value)
                    .options(WriteOptions {
                        ttl,
                        ..WriteOptions::default()
                    })
                    .await?;
            }
        }
        return Ok(replies.pop().unwrap_or(Reply::Null));
    }
}

/// The remaining time to live until an optional expiry time.
fn time_left(expires: Option<u64>, now: u64) -> Ttl {
    expires.map_or(Ttl::Never, |expires| {
        Ttl::After(Duration::from_millis(expires.saturating_sub(now)))
    })
}

/// Changes the expiry of a key that was read before. Returns whether the key still exists.
///
/// # Errors
/// `Timeout` if each try met another write, otherwise as for a read or write.
async fn change_expiry(
    bucket: &Bucket,
    key: Bytes,
    seen: Entry,
    expires: Option<u64>,
    tries: usize,
) -> Result<bool> {
    let mut entry = seen;
    let Some(mut value) = entry.value()?.cloned() else {
        return Ok(false);
    };
    for _ in 0..tries {
        let put = WriteOptions {
            ttl: Some(time_left(expires, bucket.unix_ms())),
            context: Some(entry.context().clone()),
            ..WriteOptions::default()
        };
        bucket
            .put(key.clone(), value.bytes.clone())
            .options(put)
            .await?;
        entry = bucket.read(key.clone()).await?;
        // In a bucket that keeps siblings, do not drop any: report the conflict to the client.
        entry.value()?;
        match entry.siblings() {
            // Another client deleted the key after the read, and this write brought it back. Delete it again.
            [ours] if entry.deleted() && ours.bytes == value.bytes => {
                bucket.delete(key).context(entry.context()).await?;
                return Ok(false);
            }
            [] | [_] => return Ok(true),
            // This write hides a value that another client wrote after the read. Repeat with that value.
            several => {
                if let Some(other) = several
                    .iter()
                    .rev()
                    .find(|other| other.bytes != value.bytes)
                {
                    value = Value::clone(other);
                }
            }
        }
    }
    let text =
        format!("other clients changed the key during {tries} attempts: read it and try again");
    Err(Error::new(ErrorKind::Timeout, text).maybe_applied_if(true))
}

#[cfg(test)]
mod tests {
    use ringkeep::{Env, Node, Settings};
    use ringkeep_ring::{BucketSettings, Replicas, Resolver};

    use super::*;

    const KEY: &str = "k";

    /// Returns two eventual buckets of a new node. The second one keeps siblings.
    async fn buckets() -> (Node, [Bucket; 2]) {
        let env = Env::system(tokio::runtime::Handle::current()).unwrap();
        let node = Node::open(Settings::default(), env).await.unwrap();
        for (name, resolver) in [("caches", Resolver::Lww), ("carts", Resolver::Siblings)] {
            let bucket_settings = BucketSettings {
                resolver,
                ..BucketSettings::eventual(name, Replicas::Count(3))
            };
            node.create_bucket(bucket_settings).await.unwrap();
        }
        let buckets = [node.bucket("caches"), node.bucket("carts")];
        (node, buckets)
    }

    /// Reads the key, which is then written again.
    async fn outdated(bucket: &Bucket) -> Entry {
        bucket.put(KEY, "old").await.unwrap();
        let seen = bucket.read(KEY).await.unwrap();
        bucket.put(KEY, "new").await.unwrap();
        seen
    }

    #[tokio::test]
    async fn a_value_that_is_written_during_a_change_of_expiry_is_not_lost() {
        let (_node, [caches, carts]) = buckets().await;
        let seen = outdated(&caches).await;
        assert!(
            change_expiry(&caches, KEY.into(), seen, None, TRIES)
                .await
                .unwrap()
        );
        assert_eq!(caches.get(KEY).await.unwrap().unwrap(), "new");
        let seen = outdated(&carts).await;
        let error = change_expiry(&carts, KEY.into(), seen, None, TRIES)
            .await
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Conflict);
        assert_eq!(
            carts.read(KEY).await.unwrap().siblings().len(),
            2,
            "both values are siblings"
        );
    }

    #[tokio::test]
    async fn a_change_of_expiry_that_gives_up_fails() {
        let (_node, [caches, _]) = buckets().await;
        let seen = outdated(&caches).await;
        let error = change_expiry(&caches, KEY.into(), seen, None, 1)
            .await
            .unwrap_err();
        assert_eq!(
            (error.kind(), error.maybe_applied()),
            (ErrorKind::Timeout, true)
        );
    }

    #[tokio::test]
    async fn a_key_that_is_deleted_during_a_change_of_expiry_stays_deleted() {
        let (_node, buckets) = buckets().await;
        for bucket in buckets {
            bucket.put(KEY, "session").await.unwrap();
            let seen = bucket.read(KEY).await.unwrap();
            bucket.delete(KEY).context(seen.context()).await.unwrap();
            assert!(
                !change_expiry(&bucket, KEY.into(), seen, None, TRIES)
                    .await
                    .unwrap()
            );
            assert!(bucket.read(KEY).await.unwrap().siblings().is_empty());
            // A later write of the same value is kept.
            bucket.put(KEY, "session").await.unwrap();
            let seen = bucket.read(KEY).await.unwrap();
            assert!(
                change_expiry(&bucket, KEY.into(), seen, None, TRIES)
                    .await
                    .unwrap()
            );
        }
    }
}
