//! Runs the commands that wait for a key, such as `BLPOP`. Each attempt either ends the command or puts the client into
//! a *line*: the leader's queue of waiters for a key. The leader only wakes the client, whose next attempt takes the
//! element. So a client that has gone takes none.

use std::time::Duration;

use ringkeep::Result;
use ringkeep_base::capacity::ITEM_BYTES;
use ringkeep_base::env::Deadline;
use ringkeep_commands::KEYS_MAX;
use ringkeep_redis::{Attempt, Blocked, Command};
use ringkeep_store::Places;
use tokio_util::sync::CancellationToken;

use super::keys::shard_key;
use super::keyspace::Keyspace;
use super::reply::Reply;
use super::request::Request;

/// The memory of a place in the line of one key.
const PLACE_BYTES: usize = 8 * ITEM_BYTES;
/// The longest wait, which stands for "forever".
const WAIT_MAX: Duration = Duration::from_secs(10 * 365 * 86_400);
/// The pause after an attempt that found no leader.
const PAUSE: Duration = Duration::from_millis(100);

/// Runs a command until it has a reply. Returns `None` if `ends` is canceled while it waits.
pub(super) async fn run(
    keyspace: &Keyspace,
    command: &Command,
    request: &Request,
    resp3: bool,
    ends: &CancellationToken,
) -> Result<Option<Reply>> {
    let env = keyspace.env();
    let mut arguments = request.get(1..).unwrap_or_default().to_vec();
    let colocated = keyspace.rules().await?.colocated;
    let count = command.keys.among(&arguments).count();
    let key = match shard_key(colocated, command.keys.among(&arguments)) {
        Ok(_) if count > KEYS_MAX => {
            return Ok(Some(Reply::error(format!(
                "{} takes at most {KEYS_MAX} keys",
                command.name
            ))));
        }
        Ok(key) => key,
        Err(refusal) => return Ok(Some(refusal)),
    };
    let mut charge = keyspace.quota.input();
    charge.set(count * PLACE_BYTES)?;
    let places = Places::new(keyspace, count);
    // `None` until the first attempt has blocked: the leader's reply has the timeout.
    let mut deadline = None::<Deadline>;
    let ended = loop {
        let attempt = Attempt {
            tickets: places.tickets().collect(),
            waits: !deadline.is_some_and(Deadline::passed),
        };
        let reply = match keyspace
            .run([command.call(key.clone(), &arguments, resp3, Some(&attempt))].into())
            .await
        {
            Ok(mut replies) => replies.pop().unwrap_or(Reply::Null),
            Err(error)
                if deadline.is_some()
                    && attempt.waits
                    && error.retryable()
                    && !error.maybe_applied() =>
            {
                match ends.run_until_cancelled(env.sleep(PAUSE)).await {
                    Some(()) => continue,
                    None => break Ok(None),
                }
            }
            Err(error) => break Err(error),
        };
        // The leader may fix arguments for later attempts.
        let Blocked {
            timeout_ms,
            places: replies,
            arguments: later,
        } = match Blocked::of(reply) {
            Ok(blocked) => blocked,
            Err(reply) => return Ok(Some(reply)),
        };
        places.note(&key, &replies)?;
        arguments = later.unwrap_or(arguments);
        let longest = if timeout_ms == 0 {
            WAIT_MAX
        } else {
            Duration::from_millis(timeout_ms).min(WAIT_MAX)
        };
        let sleep = places.sleep(*deadline.get_or_insert_with(|| env.deadline(longest)));
        if ends.run_until_cancelled(sleep).await.is_none() || ends.is_cancelled() {
            break Ok(None);
        }
    };
    places
        .leave(env.deadline(keyspace.settings().timeout()))
        .await;
    ended
}
