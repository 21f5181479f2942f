//! Mirrors, behind `node/lib/mirror.js`. These are functions of an external value, as those of a bucket are,
//! because each read calls `mirror_generation`.

use std::rc::Rc;

use napi::bindgen_prelude::External;
use napi_derive::napi;
use ringkeep_surface::{MirrorHandle, Reply, Result};

use crate::arguments::{self, Octets};
use crate::event_loop::ThreadState;
use crate::guard::guard;

/// A copy of some keys in memory. It stays current until it is closed or garbage-collected.
pub struct Mirror {
    thread: Rc<ThreadState>,
    mirror: MirrorHandle,
}

impl Mirror {
    pub(crate) fn new(thread: Rc<ThreadState>, mirror: MirrorHandle) -> Self {
        Self { thread, mirror }
    }

    fn reply<T: Into<Reply>>(&self, read: impl FnOnce(&MirrorHandle) -> Result<T>) -> i64 {
        // The id of a call only serves to fetch a handle, and these reads return none.
        self.thread.reply(0, guard(|| read(&self.mirror)))
    }
}

/// A number that rises with each change. NaN if reads fail, because it equals no earlier number.
#[napi]
pub(crate) fn mirror_generation(mirror: &External<Mirror>) -> f64 {
    guard(|| mirror.mirror.open()?.generation()).map_or(f64::NAN, |generation| generation as f64)
}

/// Replies with the value of a key.
#[napi]
pub(crate) fn mirror_get(mirror: &External<Mirror>, key: Octets) -> i64 {
    mirror.reply(|mirror| mirror.open()?.get(&key.0))
}

/// Replies with all keys in order.
#[napi]
pub(crate) fn mirror_keys(mirror: &External<Mirror>) -> i64 {
    mirror.reply(|mirror| {
        Ok(Reply::List(
            mirror
                .open()?
                .keys()?
                .into_iter()
                .map(|key| Some(key).into())
                .collect(),
        ))
    })
}

/// Replies with the number of keys.
#[napi]
pub(crate) fn mirror_size(mirror: &External<Mirror>) -> i64 {
    mirror.reply(|mirror| Ok(mirror.open()?.len()? as u64))
}

/// Replies with the time since the mirror was last known to be complete.
#[napi]
pub(crate) fn mirror_age(mirror: &External<Mirror>) -> i64 {
    mirror.reply(|mirror| Ok(mirror.open()?.age()))
}

/// Waits until the mirror has every write that was confirmed before this call.
#[napi]
pub(crate) fn mirror_sync(mirror: &External<Mirror>, id: u32, timeout_ms: Option<f64>) -> i64 {
    mirror.thread.start(id, || {
        Ok(mirror.mirror.sync(arguments::timeout(timeout_ms)?))
    })
}

/// Ends the mirror.
#[napi]
pub(crate) fn mirror_close(mirror: &External<Mirror>) {
    mirror.mirror.close();
}
