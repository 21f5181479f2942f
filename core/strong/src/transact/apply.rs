//! Applies one transaction to the leader's replica: recognises a retry, runs the commands, and stores their changes as
//! a batch. The caller holds the lock of the shard.

use std::cell::LazyCell;
use std::sync::Arc;

use ringkeep_base::capacity::Share;

use super::{Leader, Run, is_load, is_only};
use crate::append::Appended;
use crate::backlog::RECORD_BYTES;
use crate::execute::{LeaderParts, WriteSet, execute_at};
use crate::leading::Leading;
use crate::leading::Message;
use crate::outcomes::RequestState;
use crate::shard::{Shard, State};
use crate::{keys, waiters};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::hlc::LeaseNeeded;
use ringkeep_base::ids::Time;
use ringkeep_base::planted;
use ringkeep_commands::revert::Revert;
use ringkeep_commands::{Call, Calls, Command, Outcome, Reply, ShardRules};
use ringkeep_wire::strong::{RequestId, Transaction};

impl Leader {
    /// Runs the commands of a transaction and stores their changes, unless it is a retry.
    pub(super) fn apply_transaction(
        &self,
        run: &mut Run<'_>,
        shard: &Arc<Shard>,
        state: &mut State,
        transaction: &Transaction,
        elected_ms: u64,
    ) -> Result<Result<Outcome, LeaseNeeded>> {
        let Transaction {
            id,
            again,
            seen,
            calls,
            ..
        } = transaction;
        let writes = transaction.writes();
        let cancels = is_only(transaction, Command::Cancel);
        // Requests without an id are never retried.
        let identified = writes && *id != RequestId::default();
        if identified && let Some(known) = Self::recognise(state, transaction, cancels)? {
            let reserved = match &known {
                Outcome::Done { replies, .. } => replies
                    .iter()
                    .try_for_each(|reply| run.progress.room.reserve(reply)),
                Outcome::Refused { found, .. } => {
                    run.progress.room.reserve(&Reply::found(found.clone()))
                }
                Outcome::Forgotten { .. } | Outcome::Unknown => Ok(()),
            };
            return reserved
                .map(|()| Ok(known))
                .map_err(|error| error.maybe_applied_if(true));
        }
        // A load from the archive has brought the effects of requests, but not their outcomes.
        let floor = run
            .topology
            .loaded
            .get(&shard.id)
            .copied()
            .unwrap_or_default();
        if identified && *again && *seen < floor && !is_load(calls) {
            return Ok(Ok(Outcome::Unknown));
        }
        let (mut outcome, changes) = self.execute(run, shard, state, calls, elected_ms)?;
        // A retry stores its outcome even without changes. Otherwise an earlier attempt could still take effect later.
        let is_retried_write = writes && *again;
        planted!(ForgetsRefusals => let is_retried_write = false);
        if changes.0.is_empty() && !is_retried_write {
            if let Some(leading) = &mut state.leading {
                leading.step(Message::Read(transaction.sender));
            }
            return Ok(Ok(outcome));
        }
        let memory = self.take_memory(state, calls, &changes)?;
        let version = match self.appender.next_version(
            run.reading(),
            state.backlog.position().version.max(*seen).max(floor),
        ) {
            Ok(version) => version,
            Err(needed) => return Ok(Err(needed)),
        };
        date(&mut outcome, version, changes.0.is_empty() && !cancels);
        // A canceled attempt is refused if it arrives late.
        let kept = if cancels {
            &Outcome::Refused {
                index: 0,
                found: None,
            }
        } else {
            &outcome
        };
        let kept = identified.then(|| state.outcomes.encode(id.token, kept, version));
        let kept = kept.as_deref().map(|kept| (*id, kept));
        let shares_write = run.request.transactions.len() > 1;
        if let Some((lsn, position)) =
            self.appender
                .write(shard.id, state, version, changes, kept, shares_write)?
        {
            run.ready.appended.push(Appended {
                shard: Arc::clone(shard),
                lsn,
                position,
            });
        }
        if let Some(memory) = memory
            && let Some(leading) = &mut state.leading
        {
            leading.hold_until_commit(version, memory);
        }
        Ok(Ok(outcome))
    }

    /// Reserves memory for records that are much larger than their commands, such as that of an `APPEND`.
    fn take_memory(
        &self,
        state: &State,
        calls: &Calls,
        changes: &WriteSet,
    ) -> Result<Option<Share>> {
        /// The charge of a port for a request covers this much.
        const COVERED_BYTES: usize = 8 << 10;
        if state.leading.as_ref().is_none_or(Leading::is_majority) {
            return Ok(None);
        }
        let sent: usize = calls
            .iter()
            .map(|call| RECORD_BYTES + call.byte_len())
            .sum();
        match changes.byte_len().saturating_sub(sent + COVERED_BYTES) {
            0 => Ok(None),
            excess => self.replicas.rewritten.take(excess).map(Some),
        }
    }

    /// Runs commands on the leader's view of a shard.
    fn execute(
        &self,
        run: &mut Run<'_>,
        shard: &Arc<Shard>,
        state: &mut State,
        calls: &Calls,
        elected_ms: u64,
    ) -> Result<(Outcome, WriteSet)> {
        // The clocks are read under the lock of the shard, so that no stored time is later.
        let policy = LazyCell::new(|| self.replicas.expiry_policy(elected_ms));
        let generation = state.hard_state.generation;
        let engine = self.deps.engine();
        let mut read = |key: &[u8]| keys::read(shard.id, generation, key, engine);
        let scan = |from: &[u8], to: &[u8], limit| {
            keys::scan(shard.id, generation, from, to, limit, engine)
        };
        let topology = run.topology;
        let is_loading = topology.loads().is_loading(shard.id);
        // A request that arrives late would replace what the application has written since.
        let is_late = |call: &Call| match call.command {
            Command::Restore | Command::Discard => !is_loading,
            Command::Revert => Revert::of(call).is_ok_and(|revert| {
                revert
                    .restore
                    .is_some_and(|id| !topology.restoring.contains(&id))
            }),
            _ => false,
        };
        if calls.iter().any(is_late) {
            let text = "the key's leader knows of no restore in progress";
            return Err(Error::new(ErrorKind::QuorumUnavailable, text));
        }
        let extension = &*self.deps.extension;
        let rules = ShardRules {
            env: &self.deps.env,
            colocated: run.bucket.colocated,
            scripts: run.bucket.scripts,
            key_bytes_max: self.limits.key_bytes_max,
            script_bytes_max: self.limits.script_bytes_max,
            has_key: &|key| topology.partition_of(shard.id.bucket, key) == shard.id.partition,
        };
        let lines = state.leading.as_mut().map(|leading| &mut leading.lines);
        let leader = lines.map(|lines| LeaderParts {
            scan: &scan,
            lines,
            extension,
            rules,
        });
        let rules = self.limits.rules(run.bucket);
        let executed = execute_at(
            leader,
            calls,
            &|| *policy,
            rules,
            &mut run.progress.room,
            &mut read,
        );
        if let Some(leading) = &mut state.leading {
            waiters::start_timers(&self.deps.env, shard, leading);
        }
        let (outcome, mut changes) = executed?;
        let measures = || calls.iter().any(|call| call.command == Command::Measure);
        if let Some(max_bytes) = run.bucket.max_bytes
            && (!changes.0.is_empty() || measures())
        {
            // The archive may have a value from before the limit was lowered. It is evicted later.
            let max_bytes = if is_loading { u64::MAX } else { max_bytes };
            self.replicas
                .caches
                .count(shard.id, generation, max_bytes, &mut changes)?;
        }
        Ok((outcome, changes))
    }

    /// The outcome of an earlier attempt of this transaction, if there was one.
    fn recognise(
        state: &State,
        transaction: &Transaction,
        cancels: bool,
    ) -> Result<Option<Outcome>> {
        let Transaction {
            id, seen, again, ..
        } = *transaction;
        match state.outcomes.recognise(id, seen, again) {
            RequestState::New => Ok(None),
            RequestState::Answered(_, kept) => Ok(match state.outcomes.decode(id.token, kept)? {
                // The request was executed. An outcome without a version says that it is too late to cancel it.
                Outcome::Done { .. } | Outcome::Forgotten { .. } if cancels => {
                    Some(Outcome::Done {
                        version: None,
                        replies: [Reply::Ok].into(),
                    })
                }
                _ if cancels => None,
                outcome => Some(outcome),
            }),
            RequestState::Unknown => Ok(Some(Outcome::Unknown)),
            RequestState::Foreign => Err(Error::invalid(
                "the request belongs to another token: repeat it with that token",
            )),
            RequestState::Over => Err(Error::invalid(
                "the client has already received the answer to this request",
            )),
        }
    }
}

/// Fills in the version of values that the transaction wrote.
fn date(outcome: &mut Outcome, batch: Time, unchanged: bool) {
    let Outcome::Done { version, replies } = outcome else {
        return;
    };
    *version = if unchanged { None } else { Some(batch) };
    for reply in replies {
        reply.for_each_mut(&mut |reply| match reply {
            Reply::Value(found) if found.version == Time(0) => found.version = batch,
            _ => {}
        });
    }
}
