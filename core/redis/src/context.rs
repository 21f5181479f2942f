//! The surroundings of a running command: its shard, the protocol of its client, and its places if it may block.

use std::ops::Range;

use bytes::Bytes;

use super::Attempt;
use super::arguments::Args;
use super::collection::Collection;
use super::float::format_float;
use super::script::Compiled;
use super::table::{Command, Run};
use ringkeep_commands::collections::Type;
use ringkeep_commands::collections::topic;
use ringkeep_commands::{Demand, Done, Keys, Reply, ShardRules, Stop, Ticket, View, check_key};

/// The work of an argument, in bytes. Most cause a search in a tree, and a part of the reply.
const ARGUMENT_WORK: usize = 1 << 10;

/// The state of a command that may block.
pub(crate) struct Waiting {
    pub(crate) attempt: Attempt,
    /// The reply, once it has joined its lines.
    pub(crate) blocked: Option<Reply>,
}

/// The elements of a list or a sorted set that a client gets.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn {
    pub(crate) at_right: bool,
    /// The elements at that end which belong to earlier waiters. So all can fetch theirs at the same time.
    pub(crate) skipped: u64,
    /// The same at the other end.
    pub(crate) spared: u64,
}

impl Turn {
    /// The turn of a client that nobody precedes.
    pub(crate) fn first(at_right: bool) -> Self {
        Self {
            at_right,
            skipped: 0,
            spared: 0,
        }
    }

    /// The ranks of this many elements, among `length`.
    pub(crate) fn ranks(self, count: u64, length: u64) -> Range<u64> {
        let far = self
            .skipped
            .saturating_add(count)
            .min(length.saturating_sub(self.spared));
        let near = self.skipped.min(far);
        if self.at_right {
            length - far..length - near
        } else {
            near..far
        }
    }
}

/// The surroundings of a command.
pub(crate) struct Context<'a> {
    pub(crate) view: &'a mut dyn View,
    pub(crate) shard: ShardRules<'a>,
    pub(crate) compiled: &'a Compiled,
    pub(crate) resp3: bool,
    /// The name of the command, for functions that serve several.
    pub(crate) name: &'static str,
    pub(crate) is_in_script: bool,
    pub(crate) waiting: Option<Waiting>,
}

impl Context<'_> {
    /// Checks the keys of a command, and runs it.
    pub(crate) fn run(&mut self, command: &Command, args: Args<'_>) -> Done {
        let function = match command.run {
            Run::Extension(function) => function,
            Run::Basic(basic) => {
                self.check_keys(command.keys, args)?;
                return basic.call(args.0.iter().cloned()).run(self.view);
            }
        };
        self.view.work(args.len() * ARGUMENT_WORK)?;
        // A script may be given keys that it does not use.
        if !command.is_script() {
            self.check_keys(command.keys, args)?;
        }
        self.name = command.name;
        function(self, args)
    }

    /// Checks that the keys among some arguments are valid, and belong to the shard.
    pub(crate) fn check_keys(&self, keys: Keys, args: Args<'_>) -> Result<(), Stop> {
        if keys == Keys::Everything && !self.shard.colocated {
            return Err(Reply::error("a command on all keys needs a colocated bucket here").into());
        }
        // The empty key never has a value, but scripts ask for it.
        for key in keys.among(args.0).filter(|key| !key.is_empty()) {
            check_key(key, self.shard.key_bytes_max).map_err(Reply::from)?;
            if !self.shard.colocated && !(self.shard.has_key)(key) {
                let text = "CROSSSLOT Keys in request don't hash to the same slot";
                return Err(Reply::Error(text.to_owned()).into());
            }
        }
        Ok(())
    }

    /// The reply for a score.
    pub(crate) fn score(&self, score: f64) -> Reply {
        let text = format_float(score, 17);
        if self.resp3 {
            Reply::Double(text)
        } else {
            Reply::bulk(text)
        }
    }

    /// A list of pairs, which is flat in RESP2.
    pub(crate) fn pairs(&self, pairs: impl Iterator<Item = [Reply; 2]>) -> Reply {
        if self.resp3 {
            Reply::Array(pairs.map(|pair| Reply::Array(pair.into())).collect())
        } else {
            Reply::Array(pairs.flatten().collect())
        }
    }

    fn ticket(&self, position: usize) -> Option<Ticket> {
        self.waiting
            .as_ref()?
            .attempt
            .tickets
            .get(position)
            .copied()
    }

    pub(crate) fn has_waited(&self) -> bool {
        self.ticket(0).is_some_and(|ticket| ticket.arrival > 0)
    }

    /// Opens a collection for a command that may block. A key that got another type meanwhile counts as empty.
    pub(crate) fn open_awaited(&mut self, key: &Bytes, kind: Type) -> Result<Collection, Stop> {
        match Collection::open(self, key, kind) {
            Err(Stop::Error(_)) if self.has_waited() => Ok(Collection::new(key, kind)),
            opened => opened,
        }
    }

    /// Opens the first collection that has an element for this client. Earlier waiters come first. If there is none,
    /// a command that may block joins the lines of all keys.
    pub(crate) fn first_ready(
        &mut self,
        keys: &[Bytes],
        kind: Type,
        demand: Demand,
        timeout_ms: u64,
    ) -> Result<Option<(Collection, Turn)>, Stop> {
        for (position, key) in keys.iter().enumerate() {
            let collection = self.open_awaited(key, kind)?;
            let length = collection.len();
            if length == 0 {
                continue;
            }
            let Some(ticket) = self.ticket(position) else {
                return Ok(Some((collection, Turn::first(demand.at_right))));
            };
            let lines = self.view.lines()?;
            let topic = topic(kind, key);
            let mut turn = Turn::first(demand.at_right);
            let mut served = 0;
            for other in lines
                .ahead(&topic, ticket)
                .filter_map(|other| lines.demand(other))
            {
                if other.at_right == demand.at_right {
                    turn.skipped += other.count.min(length);
                } else {
                    turn.spared += other.count.min(length);
                }
                served += 1;
                if turn.skipped + turn.spared >= length {
                    break;
                }
            }
            if turn.skipped + turn.spared < length {
                lines.remove(ticket);
                return Ok(Some((collection, turn)));
            }
            // After an election, the earlier waiters have no signal yet.
            lines.signal_first(&topic, served);
        }
        self.block(keys, kind, timeout_ms, Vec::new())?;
        if let Some(waiting) = &self.waiting {
            for ticket in &waiting.attempt.tickets {
                self.view.lines()?.set_demand(*ticket, demand);
            }
        }
        Ok(None)
    }

    /// Joins the lines of some keys, if the command may block. `arguments` are those of its later attempts.
    pub(crate) fn block(
        &mut self,
        keys: &[Bytes],
        kind: Type,
        timeout_ms: u64,
        arguments: Vec<Bytes>,
    ) -> Result<(), Stop> {
        let Some(waiting) = self
            .waiting
            .as_mut()
            .filter(|waiting| waiting.attempt.waits)
        else {
            return Ok(());
        };
        let now_ms = self.view.now_ms();
        let waits = true;
        let mut places = Vec::new();
        for (key, ticket) in keys.iter().zip(&waiting.attempt.tickets) {
            places.push(
                self.view
                    .lines()?
                    .join(&topic(kind, key), *ticket, waits, now_ms)?,
            );
        }
        let arguments = Reply::Array(arguments.into_iter().map(Reply::Bulk).collect());
        waiting.blocked = Some(Reply::Array(vec![
            Reply::count(timeout_ms),
            Reply::Array(places),
            arguments,
        ]));
        Ok(())
    }

    /// Wraps the reply of a command that may block, as `Blocked::of` expects it. Unless it waits, it leaves its lines.
    pub(crate) fn end_attempt(self, done: Done) -> Done {
        let Some(Waiting { attempt, blocked }) = self.waiting else {
            return done;
        };
        if let Some(blocked) = blocked {
            return Ok(blocked);
        }
        let lines = self.view.lines()?;
        for ticket in attempt.tickets {
            lines.leave(ticket);
        }
        done.map(|reply| Reply::Array(vec![reply]))
    }
}
