//! The view of a shard on which the commands of a transaction run. Pure: the caller supplies the records and stores
//! the changes.

use std::collections::BTreeMap;

use bytes::Bytes;
use ringkeep_base::buffer;
use smallvec::SmallVec;

use super::backlog::RECORD_BYTES;
use super::record::{Expiry, ExpiryPolicy, Record};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::Time;
use ringkeep_base::inner::is_inner;
use ringkeep_commands::collections::{Pages, anchor_value};
use ringkeep_commands::{
    self as commands, COLOCATED_KEYS_MAX, Call, Command, Done, Extension, FoundValue, Inner,
    KEYS_MAX, Lines, Outcome, Reply, ShardRules, View, check_key, check_value, needs_leader,
};
use ringkeep_storage::key::after;

/// Most bytes of values that one transaction may read or write. It cannot yield, because it holds the lock
/// of its shard. Enough to check and replace two values of the largest size.
const WORK_BYTES_MAX: usize = 33 << 20;
/// The same in a colocated bucket. Each command on a collection needs some pages.
const COLOCATED_WORK_BYTES_MAX: usize = 256 << 20;
/// The most bytes of the pages that a command keeps after it has read them.
const CACHED_BYTES_MAX: usize = 24 << 20;
/// The work of one lookup in the engine, in bytes.
const LOOKUP_BYTES: usize = 2 << 10;
/// A transaction adds up its changes again after it has written this many bytes.
const UNCHECKED_BYTES_MAX: usize = 1 << 20;

/// The most bytes of an inner record that holds no value of the application.
const OWN_BYTES_MAX: usize = 128;

/// Limits and defaults of the bucket.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    /// The bucket's ttl in milliseconds.
    pub(crate) ttl_ms: Option<u64>,
    /// Most bytes of a value.
    pub(crate) value_bytes_max: usize,
    /// Most bytes of several changes. They must fit into a message to the other owners, as a single value does.
    pub(crate) update_bytes_max: usize,
    /// Whether the shard is the whole bucket, whose transactions may be larger.
    pub(crate) colocated: bool,
}

/// The new records of a transaction, sorted by key. `None` deletes the key. Version 0 stands for that of the batch.
/// Most transactions change one key, for which a tree would allocate a kilobyte.
#[derive(PartialEq, Eq, Default, Debug)]
pub(crate) struct WriteSet(pub(crate) SmallVec<(Bytes, Option<Record>), 1>);

impl WriteSet {
    pub(crate) fn find(&self, key: &Bytes) -> Result<usize, usize> {
        self.0.binary_search_by(|(other, _)| other.cmp(key))
    }

    fn insert(&mut self, key: &Bytes, record: Option<Record>, rules: Rules) -> Result<()> {
        let most = if rules.colocated {
            COLOCATED_KEYS_MAX
        } else {
            KEYS_MAX
        };
        match self.find(key) {
            Ok(at) => self.0[at].1 = record,
            Err(_) if self.0.len() == most => {
                return Err(Error::invalid(format!(
                    "the transaction changes more than {most} keys: split it"
                )));
            }
            Err(at) => self.0.insert(at, (key.clone(), record)),
        }
        Ok(())
    }

    pub(crate) fn byte_len(&self) -> usize {
        let size = |(key, record): &(Bytes, Option<Record>)| {
            RECORD_BYTES + key.len() + record.as_ref().map_or(0, |record| record.value.len())
        };
        self.0.iter().map(size).sum()
    }

    fn check_size(&self, bytes_max: usize) -> Result<()> {
        let bytes = self.byte_len();
        if self.0.len() > 1 && bytes > bytes_max {
            return Err(Error::invalid(format!(
                "the transaction writes {bytes} bytes, more than {bytes_max}: split it"
            )));
        }
        Ok(())
    }
}

/// The things that only the leader offers to commands.
pub(crate) struct LeaderParts<'a> {
    pub(crate) scan: Scan<'a>,
    pub(crate) lines: &'a mut Lines,
    pub(crate) extension: &'a dyn Extension,
    pub(crate) rules: ShardRules<'a>,
}

/// Returns the first stored records with `from <= key < to`, at most this many.
type Scan<'a> = &'a dyn Fn(&[u8], &[u8], usize) -> Result<Page>;

/// Records with their keys, and whether there may be more.
pub(crate) type Page = (Vec<(Bytes, Record)>, bool);

/// A transaction in progress: a function that reads records, and the changes so far.
struct ShardView<'a> {
    /// Reads the clocks once. Most transactions need none.
    policy: &'a dyn Fn() -> ExpiryPolicy,
    rules: Rules,
    read: &'a mut dyn FnMut(&[u8]) -> Result<Option<Record>>,
    leader: Option<LeaderParts<'a>>,
    writes: WriteSet,
    /// The deletions of values that have expired. They are explicit, so that a later leader with another clock does
    /// not see these values again. Also those of the locks that `invalidate` has ended.
    expired: WriteSet,
    /// Bytes of values that were read or written.
    worked: usize,
    work_max: usize,
    /// Bytes of the values that commands have got.
    fetched: usize,
    /// Bytes of the values that were written since the size of `writes` was checked.
    unchecked: usize,
    /// The memory of the running command.
    held: usize,
    held_max: usize,
    cached: usize,
}

/// Runs commands. `read` returns the stored record of a key. Returns
/// the outcome and the changes. A refused transaction only deletes expired values, on which its failed
/// check may depend.
///
/// # Errors
/// `InvalidArgument` if the transaction or its replies are too large, and
/// the errors of `read`. Nothing is changed then.
pub(crate) fn execute_at<'a>(
    leader: Option<LeaderParts<'a>>,
    calls: &[Call],
    policy: &'a dyn Fn() -> ExpiryPolicy,
    rules: Rules,
    room: &mut Allowance,
    read: &'a mut dyn FnMut(&[u8]) -> Result<Option<Record>>,
) -> Result<(Outcome, WriteSet)> {
    let writes = WriteSet::default();
    let expired = WriteSet::default();
    let is_first_try = rules.colocated && room.is_limited && !calls.iter().any(Call::writes);
    let work_max = if rules.colocated && !is_first_try {
        COLOCATED_WORK_BYTES_MAX
    } else {
        WORK_BYTES_MAX
    };
    let mut view = ShardView {
        policy,
        rules,
        read,
        leader,
        writes,
        expired,
        worked: 0,
        work_max,
        fetched: 0,
        unchecked: 0,
        held: 0,
        cached: 0,
        held_max: room.command_bytes,
    };
    let outcome = commands::execute(calls, &mut view, |reply| room.reserve(reply));
    room.worked += view.worked;
    if is_first_try && view.worked > work_max {
        // The commands of a pipeline then run by themselves, and others wait for the largest room.
        room.reply_bytes = 0;
        return Err(commands::replies_too_large());
    }
    if let Ok(Outcome::Refused { found: None, .. }) = outcome {
        // A cache deletes with `if_present` to learn whether there was a value.
        for call in calls
            .iter()
            .filter(|call| matches!(call.command, Command::Del | Command::Delete))
        {
            view.invalidate(call.key())?;
        }
    }
    let outcome = outcome?;
    let mut writes = view.writes;
    if matches!(outcome, Outcome::Refused { .. }) {
        writes.0.clear();
    }
    for (key, record) in view.expired.0 {
        if let Err(at) = writes.find(&key) {
            writes.0.insert(at, (key, record));
        }
    }
    writes.check_size(rules.update_bytes_max)?;
    Ok((outcome, writes))
}

/// Like `execute_at`, on any replica. Commands that need ranges or waiters fail.
pub(crate) fn execute(
    calls: &[Call],
    policy: &dyn Fn() -> ExpiryPolicy,
    rules: Rules,
    room: &mut Allowance,
    read: &mut dyn FnMut(&[u8]) -> Result<Option<Record>>,
) -> Result<(Outcome, WriteSet)> {
    execute_at(None, calls, policy, rules, room, read)
}

/// The limits for the remaining transactions of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowance {
    /// The bytes of their replies.
    pub(crate) reply_bytes: usize,
    /// The memory of each command.
    pub(crate) command_bytes: usize,
    /// Whether their sender has limited the replies, and repeats a transaction that exceeds that.
    pub(crate) is_limited: bool,
    /// The bytes that the earlier ones have read and written.
    pub(crate) worked: usize,
}

impl Allowance {
    #[cfg(test)]
    pub(crate) fn new(reply_bytes: usize) -> Self {
        Self {
            reply_bytes,
            command_bytes: usize::MAX,
            is_limited: false,
            worked: 0,
        }
    }

    /// Takes the size of a reply. Many commands may return the same large value.
    pub(crate) fn reserve(&mut self, reply: &Reply) -> Result<()> {
        let bytes = reply.byte_len() - size_of::<Reply>();
        if bytes > self.reply_bytes {
            self.reply_bytes = 0;
            return Err(commands::replies_too_large());
        }
        self.reply_bytes -= bytes;
        Ok(())
    }
}

impl ShardView<'_> {
    /// The record of a key after the commands so far.
    fn record(&mut self, key: &Bytes) -> Result<Option<Record>> {
        let written = self.writes.find(key).ok().map(|at| &self.writes.0[at]);
        let (record, is_stored) = match written {
            Some((_, record)) => (record.clone(), false),
            None if Inner::Computing.has(key) && self.expired.find(key).is_ok() => (None, false),
            None => ((self.read)(key)?, true),
        };
        let lookup_bytes = if is_stored { LOOKUP_BYTES } else { 0 };
        let value_bytes = record.as_ref().map_or(0, |record| record.value.len());
        self.work(lookup_bytes + value_bytes)?;
        self.fetched += value_bytes;
        match record {
            Some(record) if is_stored => self.unexpired(key, record),
            record => Ok(record),
        }
    }

    /// Returns a stored record, or notes that it has expired.
    fn unexpired(&mut self, key: &Bytes, record: Record) -> Result<Option<Record>> {
        if record.expiry.is_some() && (self.policy)().has_expired(&record) {
            if let Some(pages) = Pages::of(&record.value) {
                let value = anchor_value((self.policy)().now_ms, b"");
                let anchor = Record {
                    version: Time(0),
                    expiry: None,
                    value,
                };
                self.expired
                    .insert(&pages.anchor(0)?, Some(anchor), self.rules)?;
            }
            self.invalidate(key)?;
            return self.expired.insert(key, None, self.rules).map(|()| None);
        }
        Ok(Some(record))
    }

    /// The key of the lock of `get_or_set` for a key of the application. Only the leader needs it.
    fn computing(&self, key: &[u8]) -> Option<Bytes> {
        if self.leader.is_none() || is_inner(key) {
            None
        } else {
            Inner::Computing.key(key, []).ok()
        }
    }

    fn has_waiters(&self) -> bool {
        self.leader
            .as_ref()
            .is_some_and(|leader| !leader.lines.is_empty())
    }

    fn expiry(&mut self, key: &Bytes, expiry: commands::Expiry) -> Result<Option<Expiry>> {
        let at = |at_ms| Expiry {
            at_ms,
            countdown: None,
        };
        let after = |ttl_ms: u64| at((self.policy)().now_ms.saturating_add(ttl_ms));
        Ok(match expiry {
            commands::Expiry::Bucket => self.rules.ttl_ms.map(after),
            commands::Expiry::Never => None,
            commands::Expiry::AfterMs(ttl_ms) => Some(after(ttl_ms)),
            // A time that has passed stays as it is, so that no slower clock finds the value alive. 0 would mean never.
            commands::Expiry::AtMs(at_ms) => Some(at(at_ms.max(1))),
            commands::Expiry::ElapsedMs(ttl_ms) => Some((self.policy)().countdown(ttl_ms)),
            commands::Expiry::Keep => match self.record(key)? {
                Some(record) => record.expiry,
                None => self.expiry(key, commands::Expiry::Bucket)?,
            },
        })
    }
}

impl View for ShardView<'_> {
    fn now_ms(&self) -> u64 {
        (self.policy)().now_ms
    }

    fn value_bytes_max(&self) -> usize {
        self.rules.value_bytes_max
    }

    fn get(&mut self, key: &Bytes) -> Result<Option<FoundValue>> {
        Ok(self.record(key)?.map(Record::into_found))
    }

    fn is_held(&mut self, key: &Bytes) -> Result<bool> {
        let expiry = self.record(key)?.and_then(|record| record.expiry);
        Ok(expiry.is_some_and(|expiry| expiry.countdown.is_some()))
    }

    fn range(
        &mut self,
        from: &Bytes,
        to: &Bytes,
        limit: usize,
        value_bytes_max: usize,
    ) -> Result<Vec<(Bytes, FoundValue)>> {
        let scan = self.leader.as_ref().ok_or_else(needs_leader)?.scan;
        let mut found = Vec::new();
        let mut from = from.clone();
        while found.len() < limit && from < *to {
            let (stored, more) = scan(&from, to, limit - found.len())?;
            let end = match stored.last() {
                Some((last, _)) if more => after(last),
                _ => to.clone(),
            };
            self.work(LOOKUP_BYTES)?;
            let mut page = BTreeMap::new();
            for (key, record) in stored {
                self.work(RECORD_BYTES + key.len() + record.value.len())?;
                self.fetched += record.value.len();
                page.insert(key.clone(), self.unexpired(&key, record)?);
            }
            let (Ok(first) | Err(first)) = self.writes.find(&from);
            page.extend(
                self.writes
                    .0
                    .iter()
                    .skip(first)
                    .take_while(|(key, _)| *key < end)
                    .cloned(),
            );
            self.work(RECORD_BYTES * page.len())?;
            for (key, record) in page {
                if let Some(mut record) = record {
                    // Slices would keep their blocks in memory.
                    if record.value.len() > value_bytes_max {
                        record.value = buffer::copy(&record.value[..value_bytes_max]);
                    }
                    found.push((buffer::copy(&key), record.into_found()));
                }
            }
            from = end;
        }
        found.truncate(limit);
        Ok(found)
    }

    fn lines(&mut self) -> Result<&mut Lines> {
        let lines = &mut *self.leader.as_mut().ok_or_else(needs_leader)?.lines;
        lines.now_ms = (self.policy)().uptime_ms;
        Ok(lines)
    }

    fn random(&self) -> Result<u64> {
        Ok(self
            .leader
            .as_ref()
            .ok_or_else(needs_leader)?
            .rules
            .env
            .random())
    }

    fn invalidate(&mut self, key: &Bytes) -> Result<()> {
        if let Some(lock) = self.computing(key)
            && (self.read)(&lock)?.is_some()
        {
            self.expired.insert(&lock, None, self.rules)?;
            self.lines()?.signal_all(&lock);
        }
        Ok(())
    }

    fn run_extension(&mut self, call: &Call) -> Done {
        let &LeaderParts {
            extension, rules, ..
        } = self.leader.as_ref().ok_or_else(needs_leader)?;
        self.held = 0;
        self.cached = 0;
        let before = self.fetched;
        let mut reply = extension.run(self, call, rules)?;
        if self.fetched - before > 2 * reply.byte_len() {
            reply.detach();
        }
        Ok(reply)
    }

    fn hold(&mut self, bytes: usize) -> Result<usize> {
        self.held = self.held.saturating_add(bytes);
        self.held_max
            .checked_sub(self.held)
            .ok_or_else(commands::replies_too_large)
    }

    fn may_cache(&mut self, bytes: usize) -> bool {
        self.cached += bytes;
        self.cached <= CACHED_BYTES_MAX
    }

    fn work(&mut self, bytes: usize) -> Result<()> {
        self.worked = self.worked.saturating_add(bytes).min(self.work_max + 1);
        if self.worked > self.work_max {
            let most = self.work_max;
            return Err(Error::invalid(format!(
                "the transaction reads and writes more than {most} bytes of values: split it"
            )));
        }
        Ok(())
    }

    fn put(&mut self, key: &Bytes, value: Bytes, expiry: commands::Expiry) -> Result<()> {
        if key.is_empty() {
            // This always fails. An extension may read the empty key, which must never have a value.
            check_key(key, 0)?;
        }
        if Inner::Usage.has(key) {
            // It comes from a backup. This shard counts for itself.
            return Ok(());
        }
        if self.has_waiters()
            && let Some(lock) = self.computing(key)
        {
            self.lines()?.signal_all(&lock);
        }
        // The limit may be below the size of our own records.
        let own_bytes = if is_inner(key) { OWN_BYTES_MAX } else { 0 };
        check_value(&value, self.rules.value_bytes_max.max(own_bytes))?;
        self.work(value.len())?;
        self.unchecked += value.len();
        if self.unchecked > UNCHECKED_BYTES_MAX {
            self.writes.check_size(self.rules.update_bytes_max)?;
            self.unchecked = 0;
        }
        let expiry = self.expiry(key, expiry)?;
        self.writes.insert(
            key,
            Some(Record {
                version: Time(0),
                expiry,
                value,
            }),
            self.rules,
        )
    }

    fn delete(&mut self, key: &Bytes) -> Result<()> {
        // The key may be a lock that an operator removes.
        if self.has_waiters() {
            self.lines()?.signal_first(key, 1);
        }
        self.invalidate(key)?;
        self.writes.insert(key, None, self.rules)
    }

    fn checkpoint(&mut self, key: &Bytes) -> Result<()> {
        let Some(lock) = self.record(key)? else {
            return Ok(());
        };
        let Some(expiry) = lock.expiry.filter(|expiry| expiry.countdown.is_some()) else {
            return Ok(());
        };
        let policy = (self.policy)();
        self.writes.insert(
            key,
            Some(Record {
                expiry: Some(policy.countdown(policy.left_ms(expiry))),
                ..lock
            }),
            self.rules,
        )
    }
}

#[cfg(test)]
mod tests;
