//! Work for the members of a ring, all on the same keys of a strong bucket: each member counts, reads, claims jobs and
//! takes locks. For each counter and job, one order must explain all answers. So every acknowledged increment
//! counts exactly once, and an unanswered one at most once. Fences of jobs and locks rise and never repeat.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use ringkeep_process::Failure;
use ringkeep_process::member::{Answer, LOOKS_MAX, Member, POLL_INTERVAL};
use ringkeep_simulation::checkers::linearizable::{Operation, Seen, Step, check};

/// Number of tags, each of which is one shard. They are few, so that each is in use when its leader fails.
const TAGS: u64 = 10;
/// Number of turns, of all members together, that use the same counter. Short histories are checked faster.
const COUNTER_TURNS: u64 = 100;
/// Number of turns that compete for the same job.
const JOB_TURNS: u64 = 10;
/// One lock less than there are members, so that faults usually hit a holder.
const LOCKS: [&str; 4] = ["{0}lock", "{1}lock", "{2}lock", "{3}lock"];
/// How long a lock outlives its holder.
const LOCK_TTL_MS: u64 = 1_000;
/// Number of turns for which a member holds a lock.
const LOCK_TURNS: u64 = 10;
/// Increments that each member must get acknowledged before `progress` returns.
const INCREMENTS: u64 = 50;
/// Number of times that a failed read is repeated. On a busy machine, it can exceed the timeout.
const READS_MAX: usize = 5;

/// Returns the key for a turn, if so many turns share one.
fn key(kind: &str, turn: u64, sharing: u64) -> String {
    let number = turn / sharing;
    format!("{{{}}}{kind}:{number}", number % TAGS)
}

/// The work of all members, and what it has shown.
pub(crate) struct Work {
    /// Gives each event a time of its own.
    clock: AtomicU64,
    turns: AtomicU64,
    ended: AtomicBool,
    book: Mutex<Book>,
}

/// Everything that the members were told.
#[derive(Default)]
struct Book {
    /// The requests on each counter and job.
    histories: BTreeMap<String, Vec<Operation>>,
    /// The fences of each job and lock.
    fences: BTreeMap<String, BTreeSet<u64>>,
    /// The greatest fence that each resource has seen. A resource has the name of the lock that protects it.
    resources: BTreeMap<String, u64>,
    /// Acknowledged increments by machine.
    counted: BTreeMap<usize, u64>,
    /// Requests that failed, each with its machine.
    failures: Vec<(usize, String)>,
    /// Number of writes that resources have refused.
    late_writes: u64,
    /// Broken promises.
    broken: Vec<String>,
}

impl Book {
    fn newest(&self, key: &str) -> u64 {
        self.fences
            .get(key)
            .and_then(BTreeSet::last)
            .copied()
            .unwrap_or(0)
    }

    /// Notes the fence of a new holder. `before` is the newest fence that was known when the holder asked.
    fn grant(&mut self, key: &str, before: u64, fence: u64) {
        let new = self.fences.entry(key.to_owned()).or_default().insert(fence);
        if !new || fence <= before {
            let text =
                format!("{key}: a holder got fence {fence} after another one had got {before}");
            self.broken.push(text);
        }
    }

    /// Writes to the resource that a lock protects. Returns false if the resource refuses the fence.
    fn write(&mut self, lock: &str, fence: u64) -> bool {
        let greatest = self.resources.entry(lock.to_owned()).or_default();
        let accepted = fence >= *greatest;
        *greatest = fence.max(*greatest);
        self.late_writes += u64::from(!accepted);
        accepted
    }

    fn check_promises(&self) -> Result<(), Failure> {
        self.broken
            .first()
            .map_or(Ok(()), |broken| Err(broken.clone().into()))
    }
}

impl Work {
    /// Creates work for a member on each of these machines.
    pub(crate) fn new(machines: usize) -> Self {
        let counted = (0..machines).map(|machine| (machine, 0)).collect();
        Self {
            clock: AtomicU64::new(0),
            turns: AtomicU64::new(0),
            ended: AtomicBool::new(false),
            book: Mutex::new(Book {
                counted,
                ..Book::default()
            }),
        }
    }

    /// Ends the work of all members.
    pub(crate) fn end(&self) {
        self.ended.store(true, Ordering::Relaxed);
    }

    /// Gives a member work until `end`.
    ///
    /// # Errors
    /// The member's process has ended.
    pub(crate) fn run(&self, member: &mut Member) -> Result<(), Failure> {
        while !self.ended.load(Ordering::Relaxed) {
            let lock = self.take_lock(member)?;
            if let Some((lock, fence)) = lock {
                self.write(member, lock, fence)?;
            }
            for _ in 0..LOCK_TURNS {
                let turn = self.turns.fetch_add(1, Ordering::Relaxed);
                self.count(member, turn)?;
                self.claim_job(member, turn)?;
                // Other members still write to the first counter, and have just left the second.
                for turn in [turn, turn.saturating_sub(COUNTER_TURNS / 2)] {
                    let counter = key("count", turn, COUNTER_TURNS);
                    self.act(
                        member,
                        &counter,
                        &format!("read {counter}"),
                        vec![Step::Get(0)],
                    )?;
                }
            }
            if let Some((lock, fence)) = lock {
                self.write(member, lock, fence)?;
                member.act("release")?;
            }
        }
        Ok(())
    }

    /// Sends a request on a counter or job and records what it did.
    fn act(
        &self,
        member: &mut Member,
        key: &str,
        request: &str,
        steps: Vec<Step>,
    ) -> Result<Answer, Failure> {
        let began = self.clock.fetch_add(1, Ordering::SeqCst);
        let answer = member.act(request);
        let returned = self.clock.fetch_add(1, Ordering::SeqCst);
        let mut book = self.book.lock();
        let seen = match &answer {
            Ok(Answer::Done(results)) => {
                let result = |step: &Step| match step {
                    Step::Add(_) => results.first().copied(),
                    // A read returns the version first.
                    Step::Get(_) => results.get(1).copied(),
                    _ => None,
                };
                Seen::Done(steps.iter().map(result).collect())
            }
            Ok(Answer::Refused) => Seen::Refused,
            Ok(Answer::Unknown(_) | Answer::Failed(_)) | Err(_) => {
                book.failures
                    .push((member.host, format!("{request}: {answer:?}")));
                Seen::Unknown
            }
        };
        // A request that had no effect explains nothing.
        if !matches!(answer, Ok(Answer::Failed(_))) {
            let returned = (seen != Seen::Unknown).then_some(returned);
            let history = book.histories.entry(key.to_owned()).or_default();
            history.push(Operation {
                steps,
                began,
                returned,
                seen,
            });
        }
        answer
    }

    fn count(&self, member: &mut Member, turn: u64) -> Result<(), Failure> {
        let counter = key("count", turn, COUNTER_TURNS);
        let answer = self.act(
            member,
            &counter,
            &format!("incr {counter}"),
            vec![Step::Add(0)],
        )?;
        if let Answer::Done(_) = answer {
            *self.book.lock().counted.entry(member.host).or_default() += 1;
        }
        Ok(())
    }

    /// Claims a job, runs it, and marks it as done. The fence of a run is the version of its claim.
    fn claim_job(&self, member: &mut Member, turn: u64) -> Result<(), Failure> {
        let job = key("job", turn, JOB_TURNS);
        // Each turn writes values of its own: even ones are claims, odd ones mean that the job is done.
        let (claim, done) = (2 * turn, 2 * turn + 1);
        let before = self.book.lock().newest(&job);
        let steps = vec![Step::Check(0, None), Step::Put(0, claim)];
        let mut answer = self.act(member, &job, &format!("claim {job} {claim}"), steps)?;
        if let Answer::Refused = answer {
            answer = self.take_over(member, &job, claim)?;
        }
        let Answer::Done(results) = answer else {
            return Ok(());
        };
        let fence = results.first().copied().unwrap_or(0);
        self.book.lock().grant(&job, before, fence);
        let steps = vec![Step::Check(0, Some(claim)), Step::Put(0, done)];
        self.act(
            member,
            &job,
            &format!("replace {job} {fence} {done}"),
            steps,
        )
        .map(drop)
    }

    /// Takes over a job from the member that has claimed it, as if that member had died. `Refused`: the job is
    /// done, or another member was faster.
    fn take_over(&self, member: &mut Member, job: &str, claim: u64) -> Result<Answer, Failure> {
        let found = match self.act(member, job, &format!("read {job}"), vec![Step::Get(0)])? {
            Answer::Done(found) => found,
            failed => return Ok(failed),
        };
        match *found {
            [version, value] if value % 2 == 0 => {
                let steps = vec![Step::Check(0, Some(value)), Step::Put(0, claim)];
                self.act(
                    member,
                    job,
                    &format!("replace {job} {version} {claim}"),
                    steps,
                )
            }
            _ => Ok(Answer::Refused),
        }
    }

    /// Takes the first lock that no other member holds. Returns its name and fence.
    fn take_lock(&self, member: &mut Member) -> Result<Option<(&'static str, u64)>, Failure> {
        for lock in LOCKS {
            let before = self.book.lock().newest(lock);
            if let Answer::Done(results) = member.act(&format!("lock {lock} {LOCK_TTL_MS}"))? {
                let fence = results.first().copied().unwrap_or(0);
                self.book.lock().grant(lock, before, fence);
                return Ok(Some((lock, fence)));
            }
        }
        Ok(None)
    }

    /// Writes to the resource that a lock protects. The resource may refuse only members that have lost the lock,
    /// for example because they were stopped.
    fn write(&self, member: &mut Member, lock: &str, fence: u64) -> Result<(), Failure> {
        let accepted = self.book.lock().write(lock, fence);
        if !accepted && matches!(member.act("check")?, Answer::Done(_)) {
            let text = format!("{lock}: the resource refuses fence {fence} of the present holder");
            self.book.lock().broken.push(text);
        }
        Ok(())
    }

    /// Waits until every member has counted on, except those on machines that are `away`, and every lock has a
    /// new holder. So the locks of members that are away have expired.
    ///
    /// # Errors
    /// This takes too long, or a promise is broken.
    pub(crate) fn progress(&self, away: &[usize]) -> Result<(), Failure> {
        let fences = |book: &Book| LOCKS.map(|lock| book.newest(lock));
        let (counted, taken) = {
            let book = self.book.lock();
            (book.counted.clone(), fences(&book))
        };
        self.wait("progress", |book| {
            let goes_on = |(machine, before): (&usize, &u64)| {
                let now = book.counted.get(machine).copied().unwrap_or(0);
                away.contains(machine) || now >= before + INCREMENTS
            };
            let changed = fences(book)
                .iter()
                .zip(&taken)
                .all(|(now, before)| now > before);
            counted.iter().all(goes_on) && changed
        })
    }

    /// Waits until a request of the member on this machine fails.
    ///
    /// # Errors
    /// The same as for `progress`.
    pub(crate) fn failure(&self, machine: usize) -> Result<(), Failure> {
        let count = |book: &Book| {
            book.failures
                .iter()
                .filter(|(failed, _)| *failed == machine)
                .count()
        };
        let before = count(&self.book.lock());
        self.wait("failure", |book| count(book) > before)
    }

    fn wait(&self, what: &str, done: impl Fn(&Book) -> bool) -> Result<(), Failure> {
        for _ in 0..LOOKS_MAX {
            {
                let book = self.book.lock();
                book.check_promises()?;
                if done(&book) {
                    return Ok(());
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        let book = self.book.lock();
        let counted = &book.counted;
        let failure = book.failures.last();
        Err(
            format!("no {what}: increments by machine: {counted:?}; the last failure: {failure:?}")
                .into(),
        )
    }

    /// Reads every counter and job once more, and checks all answers. The work must have ended.
    ///
    /// # Errors
    /// A promise is broken, or a key cannot be read.
    pub(crate) fn verify(&self, members: &mut [Member]) -> Result<(), Failure> {
        let keys: Vec<String> = self.book.lock().histories.keys().cloned().collect();
        let readers = members.len();
        for (number, key) in keys.iter().enumerate() {
            let member = members.get_mut(number % readers).ok_or("no members")?;
            // The last read shows whether unanswered requests took effect.
            let mut read = || self.act(member, key, &format!("read {key}"), vec![Step::Get(0)]);
            let mut answer = read()?;
            for _ in 0..READS_MAX {
                if matches!(answer, Answer::Done(_)) {
                    break;
                }
                answer = read()?;
            }
            if !matches!(answer, Answer::Done(_)) {
                return Err(format!("{key} cannot be read: {answer:?}").into());
            }
        }
        let book = self.book.lock();
        book.check_promises()?;
        for (key, history) in &book.histories {
            check(history).map_err(|found| format!("{key}: {found}"))?;
        }
        Ok(())
    }

    /// Describes the work so far.
    pub(crate) fn summary(&self) -> String {
        let book = self.book.lock();
        let increments: u64 = book.counted.values().sum();
        let fences = |kind: &str| -> usize {
            book.fences
                .iter()
                .filter(|(key, _)| key.contains(kind))
                .map(|(_, fences)| fences.len())
                .sum()
        };
        let (jobs, locks) = (fences("job"), fences("lock"));
        let late = book.late_writes;
        let failures = book.failures.len();
        format!(
            "{increments} increments, {jobs} runs of jobs, {locks} locks taken, {late} late writes refused, \
             {failures} requests failed"
        )
    }
}

#[test]
fn fences_that_fall_or_repeat_break_a_promise() {
    let granted = |grants: &[(u64, u64)]| {
        let mut book = Book::default();
        grants
            .iter()
            .for_each(|(before, fence)| book.grant("lock", *before, *fence));
        book.check_promises().is_ok()
    };
    assert!(
        granted(&[(0, 7), (7, 9), (7, 8)]),
        "concurrent holders may get their fences in any order"
    );
    assert!(!granted(&[(0, 7), (7, 6)]));
    assert!(!granted(&[(0, 7), (0, 7)]));
}

#[test]
fn a_resource_refuses_a_smaller_fence_after_a_greater_one() {
    let mut book = Book::default();
    assert_eq!(
        [7, 7, 9, 7, 9].map(|fence| book.write("lock", fence)),
        [true, true, true, false, true]
    );
}
