//! The keys that commands work on before their changes are stored. Pure: `atomic` and `eventual` read the
//! values and store the changes.

use std::collections::BTreeMap;

use bytes::Bytes;
use ringkeep::{Entry, Result, Version};
use ringkeep_base::ids::Time;
use ringkeep_wire::Expiry;
use ringkeep_wire::strong::FoundValue;

use super::reply::Reply;
use super::request::Request;

/// A command on keys, written so that it can run several times until its changes are stored.
pub type Edit = fn(&mut Draft<'_>, &Request) -> Result<Reply, Stop>;

/// The values that have been read; none: the key is absent.
pub(super) type Values = BTreeMap<Bytes, Option<FoundValue>>;

/// Why a command has changed nothing.
#[derive(Debug)]
pub enum Stop {
    /// One of its keys must be read first.
    Unread,
    /// It is invalid, or does not fit the value. Contains the error reply.
    Refused(Reply),
}

impl From<Reply> for Stop {
    fn from(reply: Reply) -> Self {
        Self::Refused(reply)
    }
}

/// The context in which commands run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    /// Unix time in milliseconds.
    pub(super) now: u64,
    /// The bucket's default time to live.
    pub(super) ttl_ms: Option<u64>,
    /// Maximum size of a value in bytes.
    pub(super) value_bytes_max: usize,
}

/// The new state of a key.
#[derive(Debug)]
pub(super) struct Change {
    /// The value; none: the key is deleted.
    pub(super) found: Option<FoundValue>,
    /// When the value expires, for the store. `Keep`: no command has changed it.
    pub(super) expires: Expiry,
}

/// The values that commands see: those that have been read, with the changes of earlier commands.
#[derive(Debug)]
pub struct Draft<'a> {
    values: &'a Values,
    changes: BTreeMap<Bytes, Change>,
    /// Total size of all values that were written, including replaced ones.
    written: usize,
    pub(super) rules: Rules,
}

impl<'a> Draft<'a> {
    pub(super) fn new(values: &'a Values, rules: Rules) -> Self {
        Self { values, changes: BTreeMap::new(), written: 0, rules }
    }

    /// Returns the value of a key, if there is one.
    pub(super) fn get(&self, key: &Bytes) -> Result<Option<&FoundValue>, Stop> {
        match self.changes.get(key) {
            Some(change) => Ok(change.found.as_ref()),
            None => self.values.get(key).map(Option::as_ref).ok_or(Stop::Unread),
        }
    }

    /// Writes a value, or deletes the key if the time to live is zero. `Keep` is for keys that have been read;
    /// a new key gets the bucket's default.
    pub(super) fn put(&mut self, key: &Bytes, value: Bytes, expires: Expiry) {
        if expires == Expiry::AfterMs(0) {
            self.remove(key);
            return;
        }
        let after = |ttl_ms: u64| self.rules.now.saturating_add(ttl_ms);
        let (expires, at) = match (expires, self.get(key).ok().flatten()) {
            (Expiry::Keep, Some(before)) => {
                (self.changes.get(key).map_or(Expiry::Keep, |change| change.expires), before.expires)
            }
            (Expiry::Keep | Expiry::Bucket, _) => (Expiry::Bucket, self.rules.ttl_ms.map(after)),
            (Expiry::Never, _) => (Expiry::Never, None),
            (Expiry::AfterMs(ttl_ms) | Expiry::ElapsedMs(ttl_ms), _) => (expires, Some(after(ttl_ms))),
            (Expiry::AtMs(at), _) => (expires, Some(at)),
        };
        self.written += value.len();
        let found = Some(FoundValue { version: Time(0), expires: at, value });
        self.changes.insert(key.clone(), Change { found, expires });
    }

    /// Deletes a key.
    pub(super) fn remove(&mut self, key: &Bytes) {
        self.changes.insert(key.clone(), Change { found: None, expires: Expiry::Bucket });
    }

    /// Total size of all values that were written, including replaced ones.
    pub(super) fn written(&self) -> usize {
        self.written
    }

    pub(super) fn into_changes(self) -> BTreeMap<Bytes, Change> {
        self.changes
    }
}

/// Converts the result of a read.
///
/// # Errors
/// `Conflict` if the bucket keeps siblings and the key has several.
pub(super) fn found(entry: &Entry) -> Result<Option<FoundValue>> {
    let version = Time(entry.version().map_or(0, Version::number));
    Ok(entry.value()?.map(|value| FoundValue { version, expires: value.expires, value: value.bytes.clone() }))
}
