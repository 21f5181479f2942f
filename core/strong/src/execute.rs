//! Executes the steps of a transaction against the current values. Pure: the caller supplies the
//! records and stores the changes.

use bytes::Bytes;

use super::record::{Expiry, ExpiryPolicy, Record};
use ringkeep_base::account;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::Time;
use ringkeep_wire::strong::{Expected, FoundValue, Step};

/// Most bytes of stored values that one transaction may read or copy. It cannot yield, because it holds the lock
/// of its shard. Enough to check and replace two values of the largest size.
const WORK_BYTES_MAX: usize = 33 << 20;

/// Limits and defaults of the bucket.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    /// The bucket's ttl in milliseconds.
    pub(crate) ttl_ms: Option<u64>,
    /// Most bytes of a value.
    pub(crate) value_bytes_max: usize,
    /// Most bytes of all results together.
    pub(crate) results_bytes_max: usize,
}

/// A value to be written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Draft {
    /// The version that an unchanged value keeps. Others get that of the batch.
    pub(crate) version: Option<Time>,
    pub(crate) expiry: Option<Expiry>,
    pub(crate) value: Bytes,
}

/// The new values of a transaction, sorted by key. `None` deletes the key. Most transactions change one key, for
/// which a tree would allocate a kilobyte.
#[derive(PartialEq, Eq, Default, Debug)]
pub(crate) struct Changes(pub(crate) Vec<(Bytes, Option<Draft>)>);

impl Changes {
    fn find(&self, key: &Bytes) -> Result<usize, usize> {
        self.0.binary_search_by(|(other, _)| other.cmp(key))
    }

    fn get(&self, key: &Bytes) -> Option<&Option<Draft>> {
        self.0.get(self.find(key).ok()?).map(|(_, draft)| draft)
    }

    fn insert(&mut self, key: Bytes, draft: Option<Draft>) {
        match self.find(&key) {
            Ok(at) => drop(self.0.splice(at..=at, [(key, draft)])),
            Err(at) => self.0.insert(at, (key, draft)),
        }
    }

    /// Deletes the keys that have no other change.
    fn with_deletions(mut self, keys: Vec<Bytes>) -> Self {
        for key in keys {
            if self.find(&key).is_err() {
                self.insert(key, None);
            }
        }
        self
    }
}

/// The result of executing a transaction.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Effect {
    /// All checks held.
    Done {
        /// A result for each step, with version 0 for values that the transaction itself writes.
        results: Vec<Option<FoundValue>>,
        /// The new values.
        changes: Changes,
    },
    /// A check failed.
    Refused {
        /// The step that failed.
        step: u16,
        /// The present value of its key.
        found: Option<FoundValue>,
        /// Deletions of values that turned out to have expired. The failed check may depend on
        /// them.
        changes: Changes,
    },
}

/// A transaction in progress: a function that reads records, and the changes so far.
struct Run<'a> {
    expiry_policy: ExpiryPolicy,
    rules: Rules,
    read: &'a mut dyn FnMut(&[u8]) -> Result<Option<Record>>,
    changes: Changes,
    /// Keys whose value has expired. The transaction deletes them explicitly, so that a later
    /// leader with another clock does not see them again.
    expired: Vec<Bytes>,
    /// Bytes of stored values that were read or copied.
    worked: usize,
}

/// Executes the steps. `read` returns the stored record of a key.
///
/// # Errors
/// `InvalidArgument` if a value is not a number or would be too large, or if the results are too large, and
/// the errors of `read`. Nothing is changed then.
pub(crate) fn execute(
    steps: &[Step],
    expiry_policy: ExpiryPolicy,
    rules: Rules,
    read: &mut dyn FnMut(&[u8]) -> Result<Option<Record>>,
) -> Result<Effect> {
    let mut run =
        Run { expiry_policy, rules, read, changes: Changes::default(), expired: Vec::new(), worked: 0 };
    let (mut results, mut room) = (Vec::with_capacity(steps.len()), rules.results_bytes_max);
    for (step, number) in steps.iter().zip(0..) {
        match run.step(step)? {
            Ok(result) => {
                reserve(&mut room, result.as_ref(), steps)?;
                results.push(result);
            }
            Err(found) => {
                reserve(&mut room, found.as_ref(), &[])?;
                let changes = Changes::default().with_deletions(run.expired);
                return Ok(Effect::Refused { step: number, found, changes });
            }
        }
    }
    Ok(Effect::Done { results, changes: run.changes.with_deletions(run.expired) })
}

/// Takes the size of a step's result from the room that is left in the answer, and charges it to the client.
/// Many steps may return the same large value.
///
/// # Errors
/// `InvalidArgument` if the room does not suffice, `Overloaded` if the client's account does not.
pub(crate) fn reserve(room: &mut usize, result: Option<&FoundValue>, steps: &[Step]) -> Result<()> {
    let bytes = result.map_or(0, |found| found.value.len());
    let left = room.checked_sub(bytes);
    *room = left.ok_or_else(|| {
        Error::invalid("the results of the transaction exceed limits.frame_bytes: read fewer keys at once")
    })?;
    // Several results are copied into one message.
    account::hold(if steps.len() > 1 { 2 * bytes } else { bytes })
}

impl Run<'_> {
    /// Counts bytes of stored values towards `WORK_BYTES_MAX`.
    fn work(&mut self, bytes: usize) -> Result<()> {
        self.worked += bytes;
        if self.worked > WORK_BYTES_MAX {
            return Err(Error::invalid(format!(
                "the steps of the transaction use more than {WORK_BYTES_MAX} bytes of stored values: split it"
            )));
        }
        Ok(())
    }

    fn stored(&mut self, key: &Bytes) -> Result<Option<Record>> {
        let record = (self.read)(key)?;
        self.work(record.as_ref().map_or(0, |record| record.value.len()))?;
        Ok(record)
    }

    /// Executes one step. The inner error is the current value of the key whose check failed.
    fn step(&mut self, step: &Step) -> Result<Result<Option<FoundValue>, Option<FoundValue>>> {
        Ok(Ok(match step {
            Step::Get { key } => self.current(key)?,
            Step::Check { key, expected } => {
                let found = self.current(key)?;
                let holds = match expected {
                    Expected::Absent => found.is_none(),
                    Expected::Present => found.is_some(),
                    Expected::Version(version) => {
                        found.as_ref().is_some_and(|found| found.version == *version)
                    }
                };
                if !holds {
                    return Ok(Err(found));
                }
                None
            }
            Step::Put { key, expires, value } => {
                let expiry = match expires {
                    // A new value gets the expiry of the bucket.
                    ringkeep_wire::Expiry::Keep => match self.present(key)? {
                        Some((expiry, _)) => expiry,
                        None => self.expiry(ringkeep_wire::Expiry::Bucket),
                    },
                    expires => self.expiry(*expires),
                };
                self.put(key, expiry, value.clone())?;
                None
            }
            Step::Expire { key, expires: ringkeep_wire::Expiry::Keep } => self.checkpoint(key)?,
            Step::Expire { key, expires } => match self.present(key)? {
                Some((_, value)) => Some(self.put(key, self.expiry(*expires), value)?),
                // `current` also records that the value has expired.
                None => self.current(key)?,
            },
            Step::Delete { key } => {
                // Deleting an absent key writes nothing.
                if self.current(key)?.is_some() {
                    self.changes.insert(key.clone(), None);
                }
                None
            }
            Step::Add { key, expires, by } => {
                let (expiry, number) = match self.present(key)? {
                    Some((expiry, value)) => (expiry, integer(key, &value)?),
                    None => (self.expiry(*expires), 0),
                };
                let sum = number.checked_add(*by).ok_or_else(|| {
                    Error::invalid(format!("{number} + {by} at {:?} exceeds 64 bits", shown(key)))
                })?;
                Some(self.put(key, expiry, sum.to_string().into())?)
            }
            Step::Append { key, expires, value } => {
                let before = self.present(key)?;
                let (expiry, before) = before.unwrap_or_else(|| (self.expiry(*expires), Bytes::new()));
                self.work(before.len())?;
                account::work(before.len());
                let found = self.put(key, expiry, [before, value.clone()].concat().into())?;
                Some(FoundValue { value: found.value.len().to_string().into(), ..found })
            }
            // The leader stores the cancellation with the request's id.
            Step::Cancel => None,
            Step::Snapshot { .. } => return Err(Error::invalid("a snapshot must be the only step")),
        }))
    }

    /// The value of a key after the steps so far.
    fn current(&mut self, key: &Bytes) -> Result<Option<FoundValue>> {
        if let Some(change) = self.changes.get(key) {
            return Ok(change.as_ref().map(Draft::found));
        }
        match self.stored(key)? {
            Some(record) if self.expiry_policy.has_expired(&record) => {
                if !self.expired.contains(key) {
                    self.expired.push(key.clone());
                }
                Ok(None)
            }
            record => Ok(record.map(|record| record.found())),
        }
    }

    /// The value and expiry that a step modifies. `None` if the key is absent.
    fn present(&mut self, key: &Bytes) -> Result<Option<(Option<Expiry>, Bytes)>> {
        if let Some(change) = self.changes.get(key) {
            return Ok(change.as_ref().map(|draft| (draft.expiry, draft.value.clone())));
        }
        let record = self.stored(key)?.filter(|record| !self.expiry_policy.has_expired(record));
        Ok(record.map(|record| (record.expiry, record.value)))
    }

    /// Stores the remaining time of a lock, from which the next leader counts. Returns the value of the key.
    fn checkpoint(&mut self, key: &Bytes) -> Result<Option<FoundValue>> {
        let found = self.current(key)?;
        if let (Some(found), Some((Some(expiry), value))) = (&found, self.present(key)?)
            && expiry.countdown.is_some()
        {
            let version = Some(found.version).filter(|version| *version != Time(0));
            let expiry = Some(self.expiry_policy.countdown(self.expiry_policy.left_ms(expiry)));
            self.changes.insert(key.clone(), Some(Draft { version, expiry, value }));
        }
        Ok(found)
    }

    fn put(&mut self, key: &Bytes, expiry: Option<Expiry>, value: Bytes) -> Result<FoundValue> {
        let most = self.rules.value_bytes_max;
        if value.len() > most {
            let length = value.len();
            return Err(Error::invalid(format!("the value would have {length} bytes; the limit is {most}")));
        }
        let draft = Draft { version: None, expiry, value };
        let found = draft.found();
        self.changes.insert(key.clone(), Some(draft));
        Ok(found)
    }

    fn expiry(&self, expires: ringkeep_wire::Expiry) -> Option<Expiry> {
        let ttl_ms = match expires {
            ringkeep_wire::Expiry::Bucket => self.rules.ttl_ms,
            ringkeep_wire::Expiry::Never | ringkeep_wire::Expiry::Keep => None,
            ringkeep_wire::Expiry::AfterMs(ttl_ms) => Some(ttl_ms),
            ringkeep_wire::Expiry::AtMs(at_ms) => Some(at_ms.saturating_sub(self.expiry_policy.now_ms)),
            ringkeep_wire::Expiry::ElapsedMs(ttl_ms) => return Some(self.expiry_policy.countdown(ttl_ms)),
        };
        ttl_ms
            .map(|ttl_ms| Expiry { at_ms: self.expiry_policy.now_ms.saturating_add(ttl_ms), countdown: None })
    }
}

impl Draft {
    /// The value in the form that clients receive. Version 0 is replaced by that of the batch.
    fn found(&self) -> FoundValue {
        let (version, expires) = (self.version.unwrap_or_default(), self.expiry.map(|expiry| expiry.at_ms));
        FoundValue { version, expires, value: self.value.clone() }
    }
}

/// Parses an integer in the form in which `Add` writes it: no plus sign, spaces or leading zeros.
fn integer(key: &[u8], value: &[u8]) -> Result<i64> {
    let parsed = std::str::from_utf8(value).ok().and_then(|text| text.parse::<i64>().ok());
    parsed
        .filter(|_| !matches!(value, [b'+', ..] | [b'0', _, ..] | [b'-', b'0', ..]))
        .ok_or_else(|| Error::invalid(format!("the value of {:?} is not a 64-bit integer", shown(key))))
}

fn shown(key: &[u8]) -> String {
    String::from_utf8_lossy(key.get(..key.len().min(64)).unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkeep_wire::Expiry::{AfterMs, AtMs, Bucket, Keep, Never};

    const POLICY: ExpiryPolicy = ExpiryPolicy { now_ms: 1_000, timer: 1, uptime_ms: 50, elected_ms: 0 };
    const RULES: Rules = Rules { ttl_ms: None, value_bytes_max: 8, results_bytes_max: 1_000 };

    fn key(name: &'static str) -> Bytes {
        Bytes::from_static(name.as_bytes())
    }

    /// A store with `a` = 1 at version 5, and `old`, which has expired.
    fn stored(name: &[u8]) -> Option<Record> {
        let record = |value, expiry| Some(Record { version: Time(5), expiry, value: key(value) });
        match name {
            b"a" => record("1", None),
            b"lock" => record("1", Some(ExpiryPolicy { uptime_ms: 20, ..POLICY }.countdown(100))),
            b"old" => record("9", Some(Expiry { at_ms: 1_000, countdown: None })),
            _ => None,
        }
    }

    fn run(steps: &[Step]) -> Result<Effect> {
        execute(steps, POLICY, RULES, &mut |name| Ok(stored(name)))
    }

    type Written = Vec<(Bytes, Option<Bytes>)>;

    fn done(steps: &[Step]) -> (Vec<Option<Bytes>>, Written) {
        match run(steps).unwrap() {
            Effect::Done { results, changes } => (
                results.into_iter().map(|found| found.map(|found| found.value)).collect(),
                changes.0.into_iter().map(|(key, draft)| (key, draft.map(|draft| draft.value))).collect(),
            ),
            refused @ Effect::Refused { .. } => panic!("{refused:?}"),
        }
    }

    fn add(name: &'static str, by: i64) -> Step {
        Step::Add { key: key(name), expires: Never, by }
    }

    #[test]
    fn steps_see_what_earlier_steps_did() {
        let steps = [
            add("a", 4),
            add("a", -7),
            Step::Append { key: key("a"), expires: Never, value: key("x") },
            Step::Get { key: key("a") },
            Step::Delete { key: key("a") },
            Step::Check { key: key("a"), expected: Expected::Absent },
        ];
        let (results, changes) = done(&steps);
        let values = ["5", "-2", "3", "-2x"].map(|value| Some(key(value)));
        assert_eq!(results.get(..4).unwrap(), values);
        assert_eq!(changes, [(key("a"), None)]);
    }

    #[test]
    fn a_failed_check_undoes_earlier_steps_and_shows_the_present_value() {
        let check = |expected| Step::Check { key: key("a"), expected };
        assert_eq!(done(&[check(Expected::Version(Time(5))), check(Expected::Present)]).1, []);
        for expected in [Expected::Absent, Expected::Version(Time(4))] {
            match run(&[add("b", 1), check(expected)]).unwrap() {
                Effect::Refused { step: 1, found: Some(found), changes } if changes.0.is_empty() => {
                    assert_eq!((found.version, found.value), (Time(5), key("1")));
                }
                other => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn an_expired_value_is_absent_and_its_deletion_is_a_change() {
        assert_eq!(done(&[Step::Get { key: key("old") }]), (vec![None], vec![(key("old"), None)]));
        assert_eq!(done(&[add("old", 1)]), (vec![Some(key("1"))], vec![(key("old"), Some(key("1")))]));
        let present = Step::Check { key: key("old"), expected: Expected::Present };
        match run(&[present]).unwrap() {
            Effect::Refused { found: None, changes, .. } => assert_eq!(changes.0.len(), 1),
            other => panic!("{other:?}"),
        }
        let expire = Step::Expire { key: key("old"), expires: Never };
        assert_eq!(done(&[expire]), (vec![None], vec![(key("old"), None)]));
    }

    #[test]
    fn expiry_comes_from_the_call_or_the_bucket_and_outlives_changes() {
        let rules = Rules { ttl_ms: Some(50), ..RULES };
        let expiry =
            |steps: &[Step]| match execute(steps, POLICY, rules, &mut |name| Ok(stored(name))).unwrap() {
                Effect::Done { changes, .. } => changes.0[0].1.as_ref().unwrap().expiry,
                refused @ Effect::Refused { .. } => panic!("{refused:?}"),
            };
        let put = |expires| Step::Put { key: key("b"), expires, value: key("1") };
        assert_eq!(expiry(&[put(Never)]), None);
        assert_eq!(expiry(&[put(Bucket)]), Some(Expiry { at_ms: 1_050, countdown: None }));
        let later = Step::Add { key: key("b"), expires: AfterMs(9), by: 1 };
        let seven = Some(Expiry { at_ms: 1_007, countdown: None });
        assert_eq!(expiry(&[put(AfterMs(7)), later]), seven);
        assert_eq!(expiry(&[put(AfterMs(7)), put(Keep)]), seven);
        assert_eq!(expiry(&[put(AtMs(1_007))]), seven);
        let expire = |expires| Step::Expire { key: key("b"), expires };
        assert_eq!(expiry(&[put(Never), expire(AfterMs(7))]), seven);
        assert_eq!(expiry(&[put(AfterMs(7)), expire(Never)]), None);
    }

    #[test]
    fn steps_on_large_values_are_refused_after_a_bounded_number_of_bytes() {
        let large = Record { version: Time(5), expiry: None, value: vec![0; 4 << 20].into() };
        let rules = Rules { value_bytes_max: 8 << 20, ..RULES };
        let check = Step::Check { key: key("a"), expected: Expected::Present };
        for step in [check, Step::Append { key: key("a"), expires: Never, value: key("x") }] {
            let mut reads = 0;
            let mut read = |_: &[u8]| {
                reads += 1;
                Ok(Some(large.clone()))
            };
            let error = execute(&vec![step; 1_024], POLICY, rules, &mut read).map(drop).unwrap_err();
            assert!(error.message().contains("split it") && reads < 10, "{reads} reads: {error}");
        }
    }

    #[test]
    fn a_checkpoint_stores_the_remaining_time_of_a_lock_and_keeps_its_version() {
        let checkpoint = |name| [Step::Expire { key: key(name), expires: Keep }];
        assert_eq!(done(&checkpoint("a")).1, []);
        let Effect::Done { changes, .. } = run(&checkpoint("lock")).unwrap() else { panic!("refused") };
        let stored = Draft { version: Some(Time(5)), expiry: Some(POLICY.countdown(70)), value: key("1") };
        assert_eq!(changes.0, [(key("lock"), Some(stored))]);
    }

    #[test]
    fn a_value_that_is_no_number_or_too_large_changes_nothing() {
        let put = |value| Step::Put { key: key("b"), expires: Never, value: key(value) };
        for (steps, text) in [
            (vec![put("x"), add("b", 1)], "not a 64-bit integer"),
            (vec![put("+1"), add("b", 1)], "not a 64-bit integer"),
            (vec![put("01"), add("b", 1)], "not a 64-bit integer"),
            (vec![put("-0"), add("b", 1)], "not a 64-bit integer"),
            (vec![put(""), add("b", 1)], "not a 64-bit integer"),
            (vec![add("a", i64::MAX)], "exceeds 64 bits"),
            (vec![put("123456789")], "the limit is 8"),
        ] {
            let error = run(&steps).unwrap_err();
            assert!(error.message().contains(text), "{error}");
        }
    }
}
