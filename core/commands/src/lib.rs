//! Commands on the keys of one shard. A command is a pure function from its arguments and a [`View`] to a
//! [`Reply`]. The leader of the shard runs it. The API of all languages and the Redis port send the same commands,
//! which have the names, arguments and replies of Redis. Those that Redis lacks take packed numbers.
//!
//! To add one, write its function and add a row to `table`.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

mod call;
mod calls;
pub mod collections;
mod decimal;
mod expiry;
mod job_notes;
mod keys;
mod lines;
mod locks;
mod packed;
mod queues;
mod rate;
mod reply;
pub mod revert;
mod strings;
mod table;
mod view;

pub use call::{
    ARGUMENTS_MAX, Arguments, CALLS_MAX, Call, Expected, check_key, check_value, is_inner_key,
    number, rights,
};
pub use calls::Calls;
pub use decimal::Decimal;
pub use job_notes::JobNotes;
pub use lines::{Demand, GRACE_MS, Lines, POLL_MS, RESERVATION_MS_MAX, Ticket};
pub use locks::{LOCK_MARK, PERMITS_MAX};
pub use packed::{Inner, frees_space, pack, unpack};
pub use queues::{Ending, PREFETCHES, check_delay};
pub use reply::{
    Done, NOT_AN_INTEGER, Outcome, Replies, Reply, Stop, ValueError, replies_too_large,
};
pub use strings::{get_string, put_string};
pub use table::{Command, Keys, Rights, Spec, takes};
pub use view::{
    COLOCATED_KEYS_MAX, Expiry, Extension, FoundValue, KEYS_MAX, ShardRules, View, needs_leader,
};

use ringkeep_base::error::Result;

/// Runs commands in their order, as one transaction. A command that replies with an error has changed nothing, and
/// the others still run. The caller discards the changes unless the outcome is `Done`. `reserve` sees each reply.
///
/// # Errors
/// The errors of `view` and `reserve`.
pub fn execute(
    calls: &[Call],
    view: &mut dyn View,
    mut reserve: impl FnMut(&Reply) -> Result<()>,
) -> Result<Outcome> {
    let mut replies = Replies::with_capacity(calls.len());
    for (call, index) in calls.iter().zip(0..) {
        let reply = match call.run(view) {
            Ok(reply) | Err(Stop::Error(reply)) => reply,
            Err(Stop::Failed(error)) => return Err(error),
            Err(Stop::Refused(found)) => {
                reserve(&Reply::found(found.clone()))?;
                return Ok(Outcome::Refused { index, found });
            }
        };
        reserve(&reply)?;
        replies.push(reply);
    }
    Ok(Outcome::Done {
        version: None,
        replies,
    })
}
