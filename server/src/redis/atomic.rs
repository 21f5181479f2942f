//! Runs commands that read keys and then write them. In a strong bucket, several commands take effect at one
//! moment: the changes are stored only if no other client has changed a key since it was read. Otherwise the
//! commands run again on the new values.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use ringkeep::{Error, ErrorKind, Kind, Result};
use ringkeep_base::account::{self, Charge};
use ringkeep_base::ids::Time;
use ringkeep_store::CONCURRENCY;
use ringkeep_wire::VALUE_BYTES_MAX;
use ringkeep_wire::strong::{Expected, Outcome, STEPS_MAX, Step};

use super::command::{self, Command, Run, Running, unknown};
use super::draft::{Draft, Rules, Stop, Values, found};
use super::eventual;
use super::keyspace::Keyspace;
use super::reply::Reply;
use super::request::Request;

/// Pause after a conflict. It doubles up to the second value, and is cut by a random part.
const PAUSES: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(64));

/// A command with its arguments.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) command: &'static Command,
    pub(super) request: Request,
}

/// The versions that keys must still have; none: the key must be absent.
pub(super) type Versions = BTreeMap<Bytes, Option<Time>>;

/// Starts a command.
pub(super) fn run(bucket: &Keyspace, request: &Request) -> Running {
    let (bucket, request) = (bucket.clone(), request.clone());
    Running::work(async move { run_one(&bucket, request).await })
}

/// Runs a command.
///
/// # Errors
/// `InvalidArgument` if the command needs a strong bucket and this one is eventual, otherwise as for a read or
/// write.
pub(super) async fn run_one(bucket: &Keyspace, request: Request) -> Result<Reply> {
    let Some(command) = request.first().and_then(|name| command::find(name)) else {
        return Ok(unknown(&request));
    };
    let call = Call { command, request };
    if bucket.bucket_settings().await?.kind == Kind::Eventual {
        return eventual::run(bucket, &call).await;
    }
    let replies = run_all(bucket, &[call], &Versions::new(), None).await?;
    Ok(replies.and_then(|mut replies| replies.pop()).unwrap_or(Reply::Null))
}

/// Runs commands on a strong bucket at one moment. Returns their replies, or `None` if a watched key has
/// changed. The replies of commands that do not use keys are null. `charge` takes their size before anything is
/// changed: many replies may contain the same value.
///
/// # Errors
/// `InvalidArgument` if the transaction is too large, `Timeout` if conflicts do not end in time, otherwise as
/// for a write.
pub(super) async fn run_all(
    bucket: &Keyspace,
    calls: &[Call],
    watched: &Versions,
    mut charge: Option<&mut Charge>,
) -> Result<Option<Vec<Reply>>> {
    let (ttl_ms, env) = (bucket.bucket_settings().await?.ttl_ms, bucket.env());
    let value_bytes_max = bucket.settings().limits.value_bytes as usize;
    let deadline = env.deadline(bucket.settings().timeout());
    let (mut values, mut pause) = (Values::new(), PAUSES.0);
    loop {
        let rules = Rules { now: bucket.unix_ms(), ttl_ms, value_bytes_max };
        account::turn().await;
        let (replies, changes) = match attempt(calls, &values, rules, bucket.reply_bytes_max())? {
            Attempt::Unread(keys) => {
                let more = bucket.read_together(|| read(bucket, keys.clone(), &values)).await?;
                values.extend(more);
                continue;
            }
            Attempt::Done { replies, steps } => (replies, steps),
        };
        if let Some(charge) = &mut charge {
            let written: usize = changes.iter().map(|step| step.value().len()).sum();
            charge.set(written + replies.iter().map(Reply::byte_len).sum::<usize>())?;
        }
        if changes.is_empty() && watched.is_empty() && values.len() < 2 {
            // A single read is atomic by itself.
            return Ok(Some(replies));
        }
        let mut unchanged: Vec<_> = watched.iter().map(|(key, version)| (key, *version)).collect();
        for (key, found) in &values {
            let version = found.as_ref().map(|found| found.version);
            match watched.get(key) {
                None => unchanged.push((key, version)),
                Some(watched) if *watched != version => return Ok(None),
                // One check covers a key that is watched and read.
                Some(_) => {}
            }
        }
        let checks = unchanged.iter().map(|(key, version)| Step::Check {
            key: Bytes::clone(key),
            expected: version.map_or(Expected::Absent, Expected::Version),
        });
        let steps = checks.chain(changes).collect();
        let Outcome::Refused { step, found } = bucket.transact(steps).await? else {
            return Ok(Some(replies));
        };
        let step = usize::from(step);
        if step < watched.len() {
            return Ok(None);
        }
        if let Some(key) = unchanged.get(step).map(|(key, _)| Bytes::clone(key)) {
            values.insert(key, found);
        }
        if deadline.passed() {
            let text = "other clients changed the same keys until the deadline passed";
            return Err(Error::new(ErrorKind::Timeout, text));
        }
        let micros = env.random_below(u64::try_from(pause.as_micros()).unwrap_or(1));
        env.sleep(Duration::from_micros(micros)).await;
        pause = (pause * 2).min(PAUSES.1);
    }
}

/// The result of running commands on the values that are known.
enum Attempt {
    /// These keys must be read first.
    Unread(BTreeSet<Bytes>),
    /// All commands have run.
    Done {
        /// One for each command.
        replies: Vec<Reply>,
        /// The steps that store the changes.
        steps: Vec<Step>,
    },
}

fn attempt(calls: &[Call], values: &Values, rules: Rules, bytes_max: usize) -> Result<Attempt> {
    let (mut draft, mut unread) = (Draft::new(values, rules), BTreeSet::new());
    let (mut replies, mut returned) = (Vec::with_capacity(calls.len()), 0);
    for Call { command, request } in calls {
        let reply = match command.run {
            Run::Keys(_, edit) => edit(&mut draft, request),
            _ => Ok(Reply::Null),
        };
        match reply {
            Ok(reply) | Err(Stop::Refused(reply)) => {
                returned += reply.byte_len();
                replies.push(reply);
            }
            Err(Stop::Unread) => {
                for key in command.keys_of(request).filter(|key| !values.contains_key(*key)) {
                    unread.insert(key.clone());
                    if unread.len() > STEPS_MAX {
                        return Err(Error::invalid(format!(
                            "the transaction reads more than {STEPS_MAX} keys"
                        )));
                    }
                }
            }
        }
        if returned + draft.written() > bytes_max {
            return Err(too_large(bytes_max));
        }
    }
    account::work(returned + draft.written());
    if !unread.is_empty() {
        return Ok(Attempt::Unread(unread));
    }
    let changes = draft.into_changes();
    let stored: usize =
        changes.values().flat_map(|change| &change.found).map(|found| found.value.len()).sum();
    if changes.len() > 1 && stored > VALUE_BYTES_MAX {
        let text = format!("the transaction writes {stored} bytes, more than {VALUE_BYTES_MAX}");
        return Err(Error::invalid(text));
    }
    let steps = changes.into_iter().map(|(key, change)| match change.found {
        Some(found) => Step::Put { key, expires: change.expires, value: found.value },
        None => Step::Delete { key },
    });
    Ok(Attempt::Done { replies, steps: steps.collect() })
}

/// The error for a transaction that reads, writes or returns too much.
pub(super) fn too_large(bytes_max: usize) -> Error {
    Error::invalid(format!("the values of the transaction have more than {bytes_max} bytes together"))
}

/// Reads keys, each for itself. The checks of the transaction find out whether one has changed since.
async fn read(bucket: &Keyspace, keys: BTreeSet<Bytes>, known: &Values) -> Result<Values> {
    let mut values = Values::new();
    let mut bytes: usize = known.values().flatten().map(|found| found.value.len()).sum();
    let read = |key: Bytes| async move { (key.clone(), bucket.read(key).await) };
    let mut entries = stream::iter(keys.into_iter().map(read)).buffer_unordered(CONCURRENCY);
    while let Some((key, entry)) = entries.next().await {
        let found = found(&entry?)?;
        bytes += found.as_ref().map_or(0, |found| found.value.len());
        if bytes > bucket.reply_bytes_max() {
            return Err(too_large(bucket.reply_bytes_max()));
        }
        values.insert(key, found);
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use ringkeep_wire::Expiry;
    use ringkeep_wire::strong::FoundValue;

    use super::*;

    const RULES: Rules = Rules { now: 1_000, ttl_ms: None, value_bytes_max: 100 };

    /// Runs commands on `known`, which has the value 1 and expires in 50 ms.
    fn run(lines: &[&str]) -> Attempt {
        let calls = lines.iter().map(|line| {
            let request: Request = line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
            Call { command: command::find(&request[0]).unwrap(), request }
        });
        let found = FoundValue { version: Time(7), expires: Some(1_050), value: Bytes::from_static(b"1") };
        let values = Values::from([(Bytes::from_static(b"known"), Some(found))]);
        attempt(&calls.collect::<Vec<_>>(), &values, RULES, usize::MAX).unwrap()
    }

    fn done(lines: &[&str]) -> (Vec<Reply>, Vec<Step>) {
        match run(lines) {
            Attempt::Done { replies, steps } => (replies, steps),
            Attempt::Unread(keys) => panic!("unread: {keys:?}"),
        }
    }

    #[test]
    fn only_keys_whose_value_matters_are_read() {
        match run(&["SET a 1", "MSET b 1 c 2", "DEL d known", "GETEX e", "GET a"]) {
            Attempt::Unread(keys) => assert_eq!(keys.into_iter().collect::<Vec<_>>(), ["d", "e"]),
            Attempt::Done { steps, .. } => panic!("{steps:?}"),
        }
        let (replies, steps) = done(&["SET a 1", "INCR a", "SET a 5", "INCR a"]);
        assert_eq!(replies, [Reply::Ok, Reply::Integer(2), Reply::Ok, Reply::Integer(6)]);
        let (key, value) = (Bytes::from_static(b"a"), Bytes::from_static(b"6"));
        assert_eq!(steps, [Step::Put { key, expires: Expiry::Bucket, value }]);
    }

    #[test]
    fn a_change_of_the_value_keeps_the_expiry() {
        for (lines, expires, value) in [
            ("INCR known", Expiry::Keep, "2"),
            ("APPEND known 0", Expiry::Keep, "10"),
            ("SETRANGE known 0 2", Expiry::Keep, "2"),
            ("INCRBYFLOAT known 1", Expiry::Keep, "2"),
            ("SET known 2 KEEPTTL", Expiry::Keep, "2"),
            // That of an earlier command in the same transaction.
            ("PEXPIRE known 70; INCR known", Expiry::AfterMs(70), "2"),
            ("PERSIST known; INCR known", Expiry::Never, "2"),
            ("DEL known; INCR known", Expiry::Bucket, "1"),
        ] {
            let key = Bytes::from_static(b"known");
            let steps = done(&lines.split("; ").collect::<Vec<_>>()).1;
            assert_eq!(steps, [Step::Put { key, expires, value: value.into() }], "{lines}");
        }
    }

    #[test]
    fn a_command_that_fails_changes_nothing_and_the_others_run() {
        let (replies, steps) = done(&["APPEND known x", "INCR known", "SET known y NX", "GETDEL known"]);
        let refused = Reply::error("value is not an integer or out of range");
        assert_eq!(replies, [Reply::Integer(2), refused, Reply::Null, Reply::bulk("1x")]);
        assert_eq!(steps, [Step::Delete { key: Bytes::from_static(b"known") }]);
    }
}
