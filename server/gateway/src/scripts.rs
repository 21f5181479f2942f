//! `EVAL`, `EVALSHA` and `SCRIPT`. The port remembers scripts in memory, and sends the source with each call. So a new
//! leader needs to know nothing. `SCRIPT LOAD` also stores a script in a bucket, where the other ports find it.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use ringkeep::{Error, ErrorKind};
use ringkeep_base::capacity::ITEM_BYTES;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::quota::Expected;
use ringkeep_base::sync::Mutex;
use ringkeep_commands::Call;
use ringkeep_redis::{SCRIPT_BYTES_MAX, check_script, sha1_hex, split_script_reply};
use tokio::task::coop::consume_budget;

use super::channels;
use super::help::{self, other_subcommand};
use super::keys::{self, shard_key};
use super::keyspace::Keyspace;
use super::reply::Reply;
use super::request::Request;
use super::request::argument;
use super::session::Session;

/// The most bytes of the scripts that a port remembers. It forgets the oldest ones first.
pub(super) const BYTES_MAX: usize = 16 << 20;
/// The length of a script's hash.
const HASH_BYTES: usize = 40;

/// The scripts that a port knows.
#[derive(Default, Debug)]
pub(super) struct Scripts(Mutex<Known>);

#[derive(Default, Debug)]
struct Known {
    by_hash: BTreeMap<Vec<u8>, Bytes>,
    order: VecDeque<Vec<u8>>,
    bytes: usize,
}

impl Scripts {
    /// Returns the source of a script. An overlong hash is cut one byte too long, so it is cheap and matches nothing.
    fn get(&self, hash: &[u8]) -> Option<Bytes> {
        self.0
            .lock()
            .by_hash
            .get(&hash.get(..=HASH_BYTES).unwrap_or(hash).to_ascii_lowercase())
            .cloned()
    }

    /// Remembers a script if it is valid. Returns its hash.
    fn load(&self, source: &[u8]) -> Result<String, Reply> {
        // An overlong script is not hashed in full. `check_script` refuses it.
        let hash = sha1_hex(source.get(..=SCRIPT_BYTES_MAX).unwrap_or(source));
        if self.get(hash.as_bytes()).is_some() {
            return Ok(hash);
        }
        check_script(source)?;
        let known = &mut *self.0.lock();
        if known
            .by_hash
            .insert(hash.clone().into(), Bytes::copy_from_slice(source))
            .is_none()
        {
            known.order.push_back(hash.clone().into());
            known.bytes += 2 * ITEM_BYTES + source.len();
        }
        while known.bytes > BYTES_MAX
            && let Some(oldest) = known.order.pop_front()
        {
            known.bytes -= 2 * ITEM_BYTES
                + known
                    .by_hash
                    .remove(&oldest)
                    .map_or(0, |source| source.len());
        }
        Ok(hash)
    }

    /// Whether a script is known. Learns it if another port has stored it.
    async fn fetch(&self, keyspace: &Keyspace, hash: &[u8]) -> Result<bool, Error> {
        if hash.len() == HASH_BYTES && self.get(hash).is_none() {
            let scripts = keyspace.scripts();
            let get = |limited: Keyspace| limited.get(hash.to_ascii_lowercase()).into_future();
            match scripts.in_room(Expected::Replies(1), get).await {
                // This computes the hash again, so a writer of the bucket cannot replace a script.
                Ok(Some(source)) => {
                    let _unknown_if_invalid = self.load(&source);
                }
                Err(error) if error.kind() != ErrorKind::NoSuchBucket => return Err(error),
                // The bucket was dropped and created again, so the new one may have the script.
                Err(error) if scripts.known_rules().is_some() => return Err(error),
                _ => {}
            }
        }
        Ok(self.get(hash).is_some())
    }

    /// `SCRIPT EXISTS`.
    async fn exist(&self, keyspace: &Keyspace, hashes: &[Bytes]) -> Result<Reply, Error> {
        let mut replies = Vec::new();
        for hash in hashes {
            consume_budget().await;
            replies.push(Reply::Integer(self.fetch(keyspace, hash).await?.into()));
        }
        Ok(Reply::Array(replies))
    }

    /// `SCRIPT LOAD`.
    async fn share(&self, keyspace: &Keyspace, source: &[u8]) -> Result<Reply, Reply> {
        let hash = self.load(source)?;
        let store = async {
            keyspace.scripts().rules().await?;
            keyspace
                .scripts()
                .put(hash.clone(), Bytes::copy_from_slice(source))
                .await
        };
        match store.await {
            // A full cluster must still run the scripts that empty it.
            Err(error) if error.kind() != ErrorKind::StorageFull => Err(error.into()),
            _ => Ok(Reply::bulk(hash)),
        }
    }
}

/// `SCRIPT FLUSH`. Other ports keep what they remember.
async fn flush(session: &Session, keyspace: &Keyspace) -> Result<Reply, Error> {
    if session.may_use(0) && keyspace.scripts().fetch_rules().await?.is_some() {
        keys::clear(&keyspace.scripts()).await?;
    }
    *session.shared.scripts.0.lock() = Known::default();
    Ok(Reply::Ok)
}

/// Learns the script that a request names by its hash, or that it loads for later commands of a transaction.
///
/// # Errors
/// The same as for a read.
pub(super) async fn prepare(
    session: &Session,
    keyspace: &Keyspace,
    request: &Request,
) -> Result<(), Error> {
    let is_word = |at, word: &str| argument(request, at).eq_ignore_ascii_case(word.as_bytes());
    if is_word(0, "evalsha") || is_word(0, "evalsha_ro") {
        session
            .shared
            .scripts
            .fetch(keyspace, &argument(request, 1))
            .await?;
    } else if is_word(0, "script") && is_word(1, "load") {
        let _reported_when_it_runs = session.shared.scripts.load(&argument(request, 2));
    }
    Ok(())
}

/// The call for `EVAL`, `EVALSHA` or their variants with `_RO`, in the shard of a key.
///
/// # Errors
/// The error reply if the script is unknown or invalid.
pub(super) fn call(session: &Session, request: &Request, key: Bytes) -> Result<Call, Reply> {
    let name = argument(request, 0).to_ascii_lowercase();
    let scripts = &session.shared.scripts;
    let mut arguments = request.get(1..).unwrap_or_default().to_vec();
    let unknown = || Reply::Error("NOSCRIPT No matching script. Please use EVAL.".to_owned());
    if name.starts_with(b"evalsha")
        && let Some(hash) = arguments.first_mut()
    {
        *hash = scripts.get(hash).ok_or_else(unknown)?;
    } else {
        scripts.load(&argument(request, 1))?;
    }
    let command = ringkeep_redis::find(if name.ends_with(b"_ro") {
        b"eval_ro"
    } else {
        b"eval"
    })
    .ok_or_else(unknown)?;
    Ok(command.call(key, &arguments, session.has_resp3(), None))
}

/// Publishes the messages of a script that has run, and returns its reply.
pub(super) async fn finish(session: &Session, keyspace: &Keyspace, reply: Reply) -> Reply {
    let (reply, messages) = split_script_reply(reply);
    // The channels belong to database 0.
    if !session.may_use(0) {
        return reply;
    }
    for [channel, message] in messages {
        // The script has taken effect, and a message arrives at most once.
        let _lost = channels::send(keyspace, channel, message).await;
    }
    reply
}

pub(super) fn eval<'a>(
    session: &'a mut Session,
    keyspace: &'a Keyspace,
    request: &'a Request,
) -> BoxFuture<'a, Reply> {
    let run = async move {
        let keys =
            ringkeep_commands::Keys::LaterCounted.among(request.get(1..).unwrap_or_default());
        let key = shard_key(keyspace.rules().await?.colocated, keys)?;
        prepare(session, keyspace, request).await?;
        let reply = keyspace
            .run([call(session, request, key)?].into())
            .await?
            .pop()
            .unwrap_or(Reply::Null);
        Ok(finish(session, keyspace, reply).await)
    };
    Box::pin(async move { run.await.unwrap_or_else(|refusal: Reply| refusal) })
}

pub(super) fn script<'a>(
    session: &'a mut Session,
    keyspace: &'a Keyspace,
    request: &'a Request,
) -> BoxFuture<'a, Reply> {
    Box::pin(run_subcommand(session, keyspace, request))
}

async fn run_subcommand(session: &Session, keyspace: &Keyspace, request: &Request) -> Reply {
    let scripts = &session.shared.scripts;
    let subcommand = argument(request, 1).to_ascii_lowercase();
    let is_mode =
        |word: &Bytes| word.eq_ignore_ascii_case(b"sync") || word.eq_ignore_ascii_case(b"async");
    match (subcommand.as_slice(), request.get(2..).unwrap_or_default()) {
        (b"load", [source]) => scripts
            .share(keyspace, source)
            .await
            .unwrap_or_else(|refusal| refusal),
        (b"exists", hashes @ [_, ..]) => scripts
            .exist(keyspace, hashes)
            .await
            .unwrap_or_else(Reply::from),
        (b"flush", modes) if modes.len() < 2 && modes.iter().all(is_mode) => {
            flush(session, keyspace).await.unwrap_or_else(Reply::from)
        }
        (b"flush", _) => Reply::error("SCRIPT FLUSH only support SYNC|ASYNC option"),
        // A script ends at its limits.
        (b"kill", []) => Reply::Error("NOTBUSY No scripts in execution right now.".to_owned()),
        (b"load" | b"exists" | b"kill", _) => {
            Reply::wrong_arity(&format!("script|{}", String::from_utf8_lossy(&subcommand)))
        }
        _ => other_subcommand("SCRIPT", help::SCRIPT, request),
    }
}
