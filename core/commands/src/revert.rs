//! The command with which a restore changes a shard that serves. Each call leaves the shard consistent: a job joins its
//! queue, a large collection appears with all its pages, and a lock stays with its holder.

use bytes::Bytes;

use super::call::Call;
use super::collections::{Pages, Type, anchor_owner, anchor_value, release_pages, topic};
use super::packed::{Inner, pack, unpack};
pub use super::queues::DELETION_START;
use super::queues::{delete_jobs, restore_job};
use super::reply::{Done, Reply};
use super::table::Command;
use super::view::{Expiry, FoundValue, View};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::inner;

/// The owner in the anchor of pages whose head is still to come.
const STAGED: &[u8] = b"\xFFstaged";
/// The pages of an interrupted restore are freed after this many milliseconds.
const STAGED_MS: u64 = 86_400_000;

/// The order for one key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Writes the value, unless the key has one.
    Add,
    /// Writes the value.
    Replace,
    /// Deletes the key.
    Delete,
}

/// The result for one key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// It had the state of the backup.
    Unchanged,
    /// It had no value.
    Added,
    /// It had another value or expiry.
    Changed,
    /// It had a value, and the backup has none.
    Deleted,
    /// It keeps another state.
    Kept,
}

/// The third argument of `Command::Revert`, after the key and the value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Revert {
    /// The restore, which the leader must know as unfinished. `None` changes nothing, and only asks for the effect.
    pub restore: Option<u64>,
    /// The order.
    pub action: Action,
}

impl Revert {
    /// The command for a key. Its reply is an `Effect`, unless the record is a job. For the record of a queue, it deletes
    /// some jobs. The first value packs `DELETION_START`. The reply has their number, and the next value unless it is done.
    #[must_use]
    pub fn call(self, key: Bytes, value: Bytes, expiry: Expiry) -> Call {
        let restore = self.restore.unwrap_or(0);
        let order = pack([self.restore.is_some().into(), restore, self.action as u64]);
        Call {
            expiry,
            ..Command::Revert.call([key, value, order])
        }
    }

    /// Reads the argument of a call.
    ///
    /// # Errors
    /// `InvalidArgument` if `call` has not made it.
    pub fn of(call: &Call) -> Result<Self> {
        let [writes, restore, action] = unpack(call.argument(2))?;
        let action = [Action::Add, Action::Replace, Action::Delete]
            .into_iter()
            .find(|known| *known as u64 == action)
            .ok_or_else(|| Error::invalid("the action of a restore is unknown"))?;
        Ok(Self {
            restore: (writes != 0).then_some(restore),
            action,
        })
    }
}

impl Effect {
    /// Reads the reply to a call.
    #[must_use]
    pub fn of(reply: &Reply) -> Option<Self> {
        let all = [
            Self::Unchanged,
            Self::Added,
            Self::Changed,
            Self::Deleted,
            Self::Kept,
        ];
        all.into_iter().find(|effect| effect.reply() == *reply)
    }

    fn reply(self) -> Reply {
        Reply::Integer(self as i64)
    }
}

/// The value of the anchor that a restore writes before the pages of a collection. The head comes last.
#[must_use]
pub fn staged_anchor(now_ms: u64) -> Bytes {
    anchor_value(now_ms.saturating_add(STAGED_MS), STAGED)
}

pub(crate) fn run(view: &mut dyn View, call: &Call) -> Done {
    let Revert { restore, action } = Revert::of(call)?;
    let key = call.key();
    if restore.is_some() && (Inner::Job.has(key) || Inner::Dead.has(key)) {
        return restore_job(view, call);
    }
    if restore.is_some()
        && Inner::Queue.has(key)
        && let Some(name) = inner::name(key)
    {
        let (deleted, next) = delete_jobs(view, &key.slice_ref(name), unpack(call.argument(1))?)?;
        let next = next.map_or(Reply::Null, |next| Reply::Bulk(pack(next)));
        return Ok(Reply::Array(vec![Reply::count(deleted), next]));
    }
    let found = view.get(key)?;
    let effect = match (&found, action) {
        (None, Action::Delete) => Effect::Unchanged,
        (None, _) => Effect::Added,
        (Some(found), Action::Add | Action::Replace) if has_state(found, call) => Effect::Unchanged,
        (Some(_), Action::Add) => Effect::Kept,
        (Some(_), _) if view.is_held(key)? => Effect::Kept,
        (Some(_), Action::Replace) => Effect::Changed,
        (Some(_), Action::Delete) => Effect::Deleted,
    };
    if restore.is_none() {
        return Ok(effect.reply());
    }
    let writes = matches!(effect, Effect::Added | Effect::Changed);
    if let Some(pages) = Pages::of(call.argument(1)) {
        let anchor = view.get(&pages.anchor(0)?)?;
        if anchor.is_none_or(|anchor| anchor_owner(&anchor.value) != STAGED) {
            // An earlier attempt of this call has arrived, and the application may have changed the pages since.
            return Ok(Effect::Unchanged.reply());
        }
        let now_ms = view.now_ms();
        pages.put_anchor(view, 0, now_ms, if writes { key } else { b"" })?;
    }
    if let (Some(found), Effect::Changed | Effect::Deleted) = (found, effect) {
        release_pages(view, &found.value)?;
    }
    if writes {
        view.put(key, call.argument(1).clone(), call.expiry)?;
        if let Some(kind) = Type::of(call.argument(1)) {
            view.lines()?.signal_all(&topic(kind, key));
        }
    } else if effect == Effect::Deleted {
        view.delete(key)?;
    }
    Ok(effect.reply())
}

fn has_state(found: &FoundValue, call: &Call) -> bool {
    found.value == call.argument(1)
        && found.expires.map_or(Expiry::Never, Expiry::AtMs) == call.expiry
}
