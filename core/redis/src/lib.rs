//! The commands of Redis that Ringkeep's own API lacks: hashes, lists, sets, sorted sets, streams, bits and scripts.
//! Each is a function from its arguments and a view of one shard to a reply, and a row in `table`. That also lists
//! the commands on strings, whose functions are in the crate `commands`.
//!
//! The Redis port wraps a command in a call ([`Command::call`]). The leader of the shard passes that to [`Redis`],
//! so the replication code knows none of them. All collections are built on one `tree`.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

mod arguments;
mod bits;
mod collection;
mod context;
mod float;
pub mod glob;
mod hashes;
mod keys;
mod lists;
mod members;
mod page;
mod script;
mod sets;
mod sort;
mod sorted_sets;
mod streams;
mod table;
mod tree;

use bytes::Bytes;

use arguments::Args;
use context::{Context, Waiting};
use ringkeep_base::error::Error;
use ringkeep_commands::{
    Call, Command as Carrier, Done, Extension, Reply, Rights, ShardRules, Ticket, View, takes,
};
pub use script::{SCRIPT_BYTES_MAX, check_script, sha1_hex};
pub use table::{COMMANDS, Command, find};

const FLAG_RESP3: u8 = 1;
const FLAG_MAY_BLOCK: u8 = 2;
const FLAG_WAITS: u8 = 4;

/// Runs the commands at the leaders of one node.
#[derive(Default, Debug)]
pub struct Redis {
    compiled: script::Compiled,
}

/// An attempt of a blocking command.
#[derive(Debug)]
pub struct Attempt {
    /// One for each key.
    pub tickets: Vec<Ticket>,
    /// Whether the command waits if it finds nothing. Its last attempt does not.
    pub waits: bool,
}

/// The reply to an attempt that has to wait.
#[derive(Debug)]
pub struct Blocked {
    /// How long the client wants to wait, in milliseconds. 0 means forever.
    pub timeout_ms: u64,
    /// Its place in the line of each key.
    pub places: Vec<Reply>,
    /// The arguments of later attempts, if they differ.
    pub arguments: Option<Vec<Bytes>>,
}

impl Command {
    /// The call of this command for the leader of the shard of `key`. Without an attempt, it never blocks.
    #[must_use]
    pub fn call(
        &self,
        key: Bytes,
        arguments: &[Bytes],
        resp3: bool,
        attempt: Option<&Attempt>,
    ) -> Call {
        if let Some(basic) = self.basic() {
            return basic.call(arguments.iter().cloned());
        }
        let flags = if resp3 { FLAG_RESP3 } else { 0 };
        let mode = match attempt {
            None => Bytes::from_static(if resp3 { &[FLAG_RESP3] } else { &[0] }),
            Some(Attempt { tickets, waits }) => {
                let flags = flags | FLAG_MAY_BLOCK | if *waits { FLAG_WAITS } else { 0 };
                [flags]
                    .into_iter()
                    .chain(tickets.iter().flat_map(|ticket| ticket.pack()))
                    .collect()
            }
        };
        let carrier = if self.writes() {
            Carrier::ExtensionWrite
        } else {
            Carrier::ExtensionRead
        };
        let head = [key, mode, Bytes::from_static(self.name.as_bytes())];
        carrier.call(head.into_iter().chain(arguments.iter().cloned()))
    }
}

impl Blocked {
    /// Reads the reply to an attempt.
    ///
    /// # Errors
    /// The reply for the client, if the command has ended.
    pub fn of(reply: Reply) -> Result<Self, Reply> {
        let Reply::Array(parts) = reply else {
            return Err(reply);
        };
        match <[Reply; 3]>::try_from(parts) {
            Ok(
                [
                    Reply::Integer(timeout_ms),
                    Reply::Array(places),
                    Reply::Array(arguments),
                ],
            ) => {
                let arguments: Vec<_> =
                    arguments.iter().filter_map(Reply::bytes).cloned().collect();
                let arguments = if arguments.is_empty() {
                    None
                } else {
                    Some(arguments)
                };
                Ok(Self {
                    timeout_ms: timeout_ms.unsigned_abs(),
                    places,
                    arguments,
                })
            }
            Ok(_) => Err(Reply::error("the leader has sent no valid reply")),
            Err(mut parts) => Err(parts.pop().unwrap_or(Reply::Null)),
        }
    }
}

/// Splits the result of a script into its reply, and the channels and contents of the messages that it has published.
#[must_use]
pub fn split_script_reply(reply: Reply) -> (Reply, Vec<[Bytes; 2]>) {
    let Reply::Array(mut parts) = reply else {
        return (reply, Vec::new());
    };
    let reply = parts.pop().unwrap_or(Reply::Null);
    let parts: Vec<_> = parts.iter().filter_map(Reply::bytes).cloned().collect();
    let (messages, _) = parts.as_chunks::<2>();
    (reply, messages.to_vec())
}

impl Extension for Redis {
    fn run(&self, view: &mut dyn View, call: &Call, shard: ShardRules<'_>) -> Done {
        if call.command == Carrier::Collect {
            return collection::collect(view, call);
        }
        let (flags, tickets) = call.argument(1).split_first().unwrap_or((&0, &[]));
        let arguments = call.options(3);
        let may_write = call.command.spec().rights == Rights::Write;
        let command = find(call.argument(2))
            // The sender and the leader check a basic command by its own code, which a carrier would hide.
            .filter(|command| command.basic().is_none())
            .filter(|command| {
                takes(command.arity, arguments.len() + 1) && (may_write || !command.writes())
            })
            .ok_or_else(|| Error::invalid("the call has no valid command of Redis"))?;
        let tickets = tickets
            .chunks(size_of::<Ticket>())
            .take(arguments.len())
            .map(Ticket::unpack);
        let attempt = Attempt {
            tickets: tickets.collect::<Result<_, _>>()?,
            waits: flags & FLAG_WAITS != 0,
        };
        let waiting = (flags & FLAG_MAY_BLOCK != 0).then_some(Waiting {
            attempt,
            blocked: None,
        });
        let resp3 = flags & FLAG_RESP3 != 0;
        let mut context = Context {
            view,
            shard,
            compiled: &self.compiled,
            resp3,
            name: "",
            is_in_script: false,
            waiting,
        };
        let done = context.run(command, Args(arguments));
        context.end_attempt(done)
    }
}
