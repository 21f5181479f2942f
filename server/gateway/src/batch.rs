//! The commands that a connection has read, as far as they can run together. The batch does no I/O and makes no
//! transactions: the store groups its calls by shard and cuts them to size.

use bytes::{Bytes, BytesMut};
use ringkeep_base::capacity::ITEM_BYTES;
use ringkeep_base::quota::REQUEST_BYTES;
use ringkeep_commands::Call;
use ringkeep_commands::Calls;

use super::command::{self, Command, Keys, Run, call_of};
use super::keyspace::{Keyspace, Rules};
use super::request::SHARED_BYTES_MAX;
use super::request::{Malformed, Parser, Request};
use super::session::Session;

/// The length of a usual pipeline.
const USUAL_CALLS: usize = 16;
/// The memory for parsed requests. Further input stays in its buffer, where it is much smaller.
const REQUESTS_BYTES_MAX: usize = 256 << 10;
/// The memory for the transaction and the result of a call that travels with others.
const SHARED_CALL_BYTES: usize = REQUEST_BYTES / 8;
/// Maximum number of calls that run by themselves at the same time. Enough to use a round trip to another node, few
/// enough to compare their keys.
pub(super) const IN_FLIGHT_MAX: usize = 64;
/// Maximum number of arguments of a command on several keys in a batch, because its keys are compared.
const ARGUMENTS_COMPARED_MAX: usize = 16;

/// Calls on keys, and then at most one request that must wait for them.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) calls: Calls,
    /// The command of each call.
    pub(super) commands: Vec<&'static Command>,
    /// The same for all calls.
    travel: Option<Travel>,
    /// It runs alone. It may change the session, on which all later requests depend.
    pub(super) last: Option<Result<Request, Malformed>>,
    /// The rules of the bucket, once there is a call.
    rules: Option<Rules>,
    /// The memory of the requests.
    bytes: usize,
}

/// How a call gets to the owners of its keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Travel {
    /// In one transaction with the other calls for its shard.
    Together,
    /// In requests of its own.
    Separately,
}

impl Travel {
    /// `None` if the command must run alone. `arguments` includes the name.
    fn of(command: &ringkeep_redis::Command, arguments: usize, rules: Rules) -> Option<Self> {
        let has_one_key =
            command.keys == Keys::First || command.keys == Keys::All && arguments == 2;
        if has_one_key {
            return Some(Self::Together);
        }
        // The reply to a read of several keys may be large, so it is not kept beside others.
        let is_small_write =
            command.writes() && !rules.colocated && arguments <= ARGUMENTS_COMPARED_MAX;
        let can_overlap = command.basic().is_some() && is_small_write;
        can_overlap.then_some(Self::Separately)
    }
}

impl Batch {
    /// Parses the next complete requests.
    pub(super) fn read(
        parser: &mut Parser,
        input: &mut BytesMut,
        session: &mut Session,
        keyspace: &Keyspace,
    ) -> Self {
        let mut batch = Self::default();
        let mut calls = Vec::new();
        // The calls of a pipeline share one copy of the input.
        let mut shared = Bytes::new();
        while batch.last.is_none() && batch.bytes < REQUESTS_BYTES_MAX {
            match parser.next_sharing(input, &mut shared) {
                Ok(Some(ref mut request)) => {
                    batch.bytes += memory_of(request);
                    // A single request needs no batch, and runs alone as `last`.
                    let is_pipelined = !calls.is_empty() || !input.is_empty();
                    if is_pipelined {
                        batch.add(&mut calls, request, session, keyspace);
                    } else {
                        batch.last = Some(Ok(std::mem::take(request)));
                    }
                }
                Ok(None) => break,
                Err(malformed) => batch.last = Some(Err(malformed)),
            }
        }
        if !calls.is_empty() {
            batch.calls = calls.into();
        }
        batch
    }

    /// Adds a request as a call if possible. Otherwise it ends the batch.
    fn add(
        &mut self,
        calls: &mut Vec<Call>,
        request: &mut Request,
        session: &mut Session,
        keyspace: &Keyspace,
    ) {
        if !session.transaction.has_begun()
            && let Some(command) = request.first().and_then(|name| self.find(name))
            && let Run::Keys(on_keys) = command.run
            && command.takes(request.len())
            && command.names_its_keys()
            && let Some(rules) = self.rules.or_else(|| keyspace.known_rules())
            && let Some(travel) = Travel::of(on_keys, request.len(), rules)
            && self.travel.is_none_or(|others| others == travel)
            && (self
                .commands
                .last()
                .is_some_and(|last| std::ptr::eq(*last, command))
                || session.allows(command))
        {
            if calls.is_empty() {
                calls.reserve(USUAL_CALLS);
                self.commands.reserve(USUAL_CALLS);
            }
            self.rules = Some(rules);
            self.travel = Some(travel);
            self.commands.push(command);
            calls.push(call_of(on_keys, request, session.has_resp3()));
        } else {
            // The session may keep its arguments, which must not keep the whole pipeline in memory.
            let is_shared = memory_of(request) <= SHARED_BYTES_MAX + ITEM_BYTES * request.len();
            self.last = Some(Ok(if is_shared {
                request
                    .iter()
                    .map(|argument| Bytes::copy_from_slice(argument))
                    .collect()
            } else {
                std::mem::take(request)
            }));
        }
    }

    /// Finds a command. Most pipelines repeat theirs.
    fn find(&self, name: &[u8]) -> Option<&'static Command> {
        let last = self.commands.last().copied();
        last.filter(|last| last.name.as_bytes().eq_ignore_ascii_case(name))
            .or_else(|| command::find(name))
    }

    /// Whether the store can put the calls into shared transactions.
    pub(super) fn shares_transactions(&self) -> bool {
        self.travel == Some(Travel::Together)
    }

    /// Whether all commands keep their order, as in Redis.
    pub(super) fn is_colocated(&self) -> bool {
        self.rules.is_none_or(|rules| rules.colocated)
    }

    /// The number of requests.
    pub(super) fn len(&self) -> usize {
        self.calls.len() + usize::from(self.last.is_some())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The memory of the batch while it runs, without the values that it reads.
    pub(super) fn memory(&self) -> usize {
        let calls_bytes = if self.shares_transactions() {
            self.calls.len() * SHARED_CALL_BYTES
        } else {
            self.calls.len().min(IN_FLIGHT_MAX) * REQUEST_BYTES
        };
        REQUEST_BYTES + self.bytes + calls_bytes
    }

    /// Whether a call must wait for an earlier one.
    pub(super) fn must_wait(&self, call: &Call, earlier: &Call) -> bool {
        let writes = call.writes() || earlier.writes();

        let is_used_earlier = |key: &Bytes| earlier.keys().any(|other| other == key);
        self.is_colocated() || writes && call.keys().any(is_used_earlier)
    }
}

fn memory_of(request: &Request) -> usize {
    request
        .iter()
        .map(|argument| ITEM_BYTES + argument.len())
        .sum()
}
