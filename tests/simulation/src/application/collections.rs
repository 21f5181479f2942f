//! Clients that pass elements through a list and a sorted set of Redis, and that build and delete large collections.
//! They send the calls that the Redis port sends.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join3};
use ringkeep::{Bucket, Result, ScanOptions};
use ringkeep_commands::{Call, Inner, Reply};
use ringkeep_redis::{Attempt, Blocked};
use ringkeep_store::{Places, run_commands};

use super::Run;

/// No element is popped twice. One is missing only for each pop that got no answer.
pub const POPPED_ONCE: &str = "each element is popped once";
/// A push ends the wait of a blocking pop.
pub const WAITERS_WAKE: &str = "a blocking pop gets a new element at once";
/// Once all collections are deleted, no page is left.
pub const NO_PAGE_LEAKS: &str = "the pages of deleted collections are freed";
const WHOLE: &str = "a collection has all elements of each command, in their order";

/// The elements that one command adds to a large collection. They need several pages.
const BATCH: usize = 40;

/// The elements that the clients have seen.
#[derive(Default)]
pub(super) struct Elements {
    count: u64,
    pushed: BTreeSet<Bytes>,
    popped: BTreeSet<Bytes>,
    unanswered_pops: usize,
}

#[derive(Clone, Copy)]
enum Kind {
    List,
    SortedSet,
}

const KINDS: [Kind; 2] = [Kind::List, Kind::SortedSet];

impl Kind {
    fn choose(self, list: &'static str, sorted_set: &'static str) -> &'static str {
        match self {
            Self::List => list,
            Self::SortedSet => sorted_set,
        }
    }

    fn queue(self) -> &'static str {
        self.choose("list", "zset")
    }

    fn large(self) -> &'static str {
        self.choose("large-list", "large-zset")
    }

    fn push(self, key: &str, numbers: &[u64]) -> Call {
        let mut line = format!("{} {key}", self.choose("rpush", "zadd"));
        for number in numbers {
            if let Self::SortedSet = self {
                line += &format!(" {number}");
            }
            line += &format!(" {}", element(*number));
        }
        call(&line, None)
    }
}

fn element(number: u64) -> String {
    format!("{number:0200}")
}

fn call(line: &str, attempt: Option<&Attempt>) -> Call {
    let words: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
    let command = ringkeep_redis::find(&words[0]).expect("a command of Redis");
    command.call(words[1].clone(), &words[1..], false, attempt)
}

async fn run(bucket: &Bucket, call: Call) -> Result<Reply> {
    Ok(run_commands(bucket, [call].into(), None)
        .await?
        .swap_remove(0))
}

fn strings(reply: &Reply) -> Vec<Bytes> {
    let Reply::Array(items) = reply else {
        return Vec::new();
    };
    items.iter().filter_map(Reply::bytes).cloned().collect()
}

impl Run<'_> {
    pub(super) async fn use_collections(&self, bucket: &Bucket) {
        let work = |kind| {
            join3(
                self.produce(bucket, kind),
                self.consume(bucket, kind),
                self.churn(bucket, kind),
            )
        };
        join(work(Kind::List), work(Kind::SortedSet)).await;
    }

    fn new_numbers(&self, count: usize) -> Vec<u64> {
        let mut elements = self.elements.lock();
        let first = elements.count;
        elements.count += count as u64;
        (first..elements.count).collect()
    }

    async fn push(&self, bucket: &Bucket, kind: Kind, count: usize) {
        let numbers = self.new_numbers(count);
        if let Ok(Reply::Integer(_)) = run(bucket, kind.push(kind.queue(), &numbers)).await {
            self.elements
                .lock()
                .pushed
                .extend(numbers.into_iter().map(|number| element(number).into()));
        }
    }

    async fn produce(&self, bucket: &Bucket, kind: Kind) {
        while self.is_on() {
            self.push(bucket, kind, if self.below(20) == 0 { BATCH } else { 1 })
                .await;
            self.sleep_ms(self.below(800)).await;
        }
    }

    /// Pops an element as `gateway::blocking` does. Returns whether it is a new one.
    async fn pop(&self, bucket: &Bucket, kind: Kind, wait_ms: u64) -> Result<bool> {
        let places = Places::new(bucket, 1);
        let deadline = self.world.env.deadline(Duration::from_millis(wait_ms));
        let line = format!("{} {} 0", kind.choose("blpop", "bzpopmin"), kind.queue());
        let reply = loop {
            let attempt = Attempt {
                tickets: places.tickets().collect(),
                waits: !deadline.passed(),
            };
            match Blocked::of(run(bucket, call(&line, Some(&attempt))).await?) {
                Ok(blocked) => places.note(kind.queue().as_bytes(), &blocked.places)?,
                Err(reply) => break reply,
            }
            places.sleep(deadline).await;
        };
        let Some(element) = strings(&reply).get(1).cloned() else {
            return Ok(false);
        };
        let is_new = self.elements.lock().popped.insert(element.clone());
        self.expect(is_new, POPPED_ONCE, || format!("{element:?} came twice"));
        self.succeeded();
        Ok(is_new)
    }

    async fn consume(&self, bucket: &Bucket, kind: Kind) {
        while self.is_on() {
            if self
                .pop(bucket, kind, self.below(2_000))
                .await
                .is_err_and(|error| error.maybe_applied())
            {
                self.elements.lock().unanswered_pops += 1;
            }
            self.sleep_ms(1 + self.below(40)).await;
        }
    }

    /// Adds and removes whole batches, deletes everything now and then, and reads the result.
    async fn churn(&self, bucket: &Bucket, kind: Kind) {
        let key = kind.large();
        while self.is_on() {
            let change = match (self.below(6), kind) {
                (0, _) => Call::delete(key),
                (1, Kind::List) => call(&format!("ltrim {key} {} -1", 2 * BATCH), None),
                (1, Kind::SortedSet) => {
                    call(&format!("zremrangebyrank {key} 0 {}", 2 * BATCH - 1), None)
                }
                _ => kind.push(key, &self.new_numbers(BATCH)),
            };
            drop(run(bucket, change).await);
            match run(
                bucket,
                call(
                    &format!("{} {key} 0 -1", kind.choose("lrange", "zrange")),
                    None,
                ),
            )
            .await
            {
                Ok(reply) => {
                    let is_batch = |batch: &[Bytes]| {
                        let first = String::from_utf8_lossy(&batch[0]).parse().unwrap_or(0);
                        batch
                            .iter()
                            .eq(&(first..).take(BATCH).map(element).collect::<Vec<_>>())
                    };
                    let is_whole = matches!(reply, Reply::Array(_))
                        && strings(&reply).chunks(BATCH).all(is_batch);
                    self.expect(is_whole, WHOLE, || {
                        format!("{key} has {} elements", strings(&reply).len())
                    });
                }
                Err(error) => self.note(&format!("{key} cannot be read: {error}")),
            }
            self.sleep_ms(self.below(1_500)).await;
        }
    }

    pub(super) async fn check_collections(&self, bucket: &Bucket) {
        for kind in KINDS {
            while self
                .pop(bucket, kind, 20_000)
                .await
                .expect("the faults are over")
            {}
            let began_ms = self.elapsed_ms();
            let push_later = async {
                self.sleep_ms(1_000).await;
                self.push(bucket, kind, 1).await;
            };
            let (popped, ()) = join(self.pop(bucket, kind, 30_000), push_later).await;
            let waited_ms = self.elapsed_ms() - began_ms;
            self.expect(waited_ms < 10_000, WAITERS_WAKE, || {
                format!("{popped:?} after {waited_ms} ms")
            });
            let read = call(
                &format!("{} {} 0 -1", kind.choose("lrange", "zrange"), kind.large()),
                None,
            );
            let read = run(bucket, read).await.map(drop);
            self.expect(read.is_ok(), WHOLE, || format!("{read:?}"));
            run(bucket, Call::delete(kind.large()))
                .await
                .expect("the faults are over");
        }
        let Elements {
            pushed,
            popped,
            unanswered_pops,
            ..
        } = std::mem::take(&mut *self.elements.lock());
        let lost = pushed.difference(&popped).count();
        self.expect(lost <= unanswered_pops, POPPED_ONCE, || {
            format!("{lost} elements are lost")
        });
        // A clock that was ahead lets pages wait for an hour.
        if self.has_right_clocks {
            self.sleep_ms(65_000).await;
            let pages = bucket
                .count(ScanOptions {
                    prefix: Inner::Page.prefix(),
                    ..ScanOptions::default()
                })
                .await;
            self.expect(matches!(pages, Ok(0)), NO_PAGE_LEAKS, || {
                format!("{pages:?} pages are left")
            });
        }
    }
}
