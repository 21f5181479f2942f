//! A simulated client: performs the actions of its workload and records all requests and answers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use ringkeep::{Context, Entry, Receipt, Result};
use ringkeep_base::{Env, Error};
use ringkeep_causality::{CausalContext, Clock};
use ringkeep_ring::Topology;
use ringkeep_store::{Read, ReadOptions, ScanOptions};

use crate::checkers::epochs::Epochs;
use crate::clock::Stopwatch;
use crate::cluster::{ClientHost, Cluster};
use crate::history::{Basis, Call, History, Key, Outcome, Space, Value, WriteId};
use crate::observed::Listener;
use crate::workload::{Action, Workload};

/// Request timeout.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Size of a context token's header (version and tag) in bytes. The clock follows.
const TOKEN_HEAD: usize = 17;

/// Records all events of a run. Clones share one book.
#[derive(Clone, Debug)]
pub struct Recorder {
    stopwatch: Stopwatch,
    book: Arc<Mutex<Book>>,
}

/// The records of a run.
#[derive(Clone, Default, Debug)]
pub struct Book {
    /// Requests and answers.
    pub history: History,
    /// All events, one line each. Two runs of one seed must produce the same log.
    pub log: Vec<String>,
    /// Topologies that members confirmed.
    pub epochs: Epochs,
}

impl Recorder {
    /// Creates an empty recorder.
    #[must_use]
    pub fn new(stopwatch: Stopwatch) -> Self {
        Self {
            stopwatch,
            book: Arc::default(),
        }
    }

    /// Logs an event.
    pub fn note(&self, event: &str) {
        self.book
            .lock()
            .log
            .push(format!("{:>7} {event}", self.stopwatch.elapsed_ms()));
    }

    /// Returns a copy of the records.
    #[must_use]
    pub fn book(&self) -> Book {
        self.book.lock().clone()
    }

    fn begin(&self, client: u32, node: u32, key: Key, call: Call) -> usize {
        self.note(&format!("c{client} m{node} {key} {}", describe(&call)));
        self.book
            .lock()
            .history
            .begin(self.stopwatch.elapsed_ms(), (client, node), key, call)
    }

    fn end(&self, client: u32, operation: usize, outcome: Outcome) {
        self.note(&format!("c{client} {}", describe_outcome(&outcome)));
        self.book
            .lock()
            .history
            .end(self.stopwatch.elapsed_ms(), operation, outcome);
    }

    /// The union of all clocks that clients received for a key.
    fn clock_told(&self, key: Key) -> Clock {
        let book = self.book.lock();
        let mut all = Clock::new();
        for one in book
            .history
            .operations()
            .iter()
            .filter(|one| one.key == key)
        {
            if let Outcome::Shown { clock, .. } | Outcome::Written { clock } = &one.outcome {
                all.join(clock);
            }
        }
        all
    }

    fn write_id(&self) -> WriteId {
        self.book.lock().history.write_id()
    }
}

impl Listener for Recorder {
    fn collected(&self, bucket: u32, name: &Bytes, clock: &Clock) {
        let number = std::str::from_utf8(name)
            .ok()
            .and_then(|name| name.strip_prefix('k')?.parse().ok());
        if let (Some(space), Some(number)) = (Space::of_bucket(bucket), number) {
            let key = Key { space, number };
            self.note(&format!("collected {key} {clock:?}"));
            self.book.lock().history.collected(key, clock.clone());
        }
    }

    fn confirmed(&self, topology: Topology) {
        self.book.lock().epochs.confirmed(topology);
    }
}

fn describe(call: &Call) -> String {
    match call {
        Call::Read => "read".to_owned(),
        Call::Write {
            write,
            value: Some(value),
            basis,
            ttl_ms,
        } => {
            format!("put {write} {:?} {basis:?} {ttl_ms:?}", value.elements)
        }
        Call::Write {
            write,
            value: None,
            basis,
            ..
        } => format!("delete {write} {basis:?}"),
    }
}

fn describe_outcome(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Pending => "pending".to_owned(),
        Outcome::Shown { siblings, clock } => {
            let ids: Vec<_> = siblings.iter().map(|value| value.write).collect();
            format!("shown {ids:?} {clock:?}")
        }
        Outcome::Written { clock } => format!("written {clock:?}"),
        Outcome::Failed(why) => format!("failed {why}"),
        Outcome::Unknown(why) => format!("unknown {why}"),
    }
}

/// A simulated client.
#[derive(Debug)]
pub struct Client {
    /// Its number.
    pub number: u32,
    /// The cluster that it uses.
    pub cluster: Cluster,
    /// Records its requests.
    pub recorder: Recorder,
    seen: BTreeMap<Key, (BTreeSet<WriteId>, Context)>,
}

impl Client {
    /// Creates a client that has not read anything.
    #[must_use]
    pub fn new(number: u32, cluster: Cluster, recorder: Recorder) -> Self {
        Self {
            number,
            cluster,
            recorder,
            seen: BTreeMap::new(),
        }
    }

    /// Performs actions until the time is up. A client mostly uses the store of one node, inside its process.
    /// An outsider connects from a process of its own.
    pub async fn work(
        mut self,
        env: Env,
        mut workload: Workload,
        stopwatch: Stopwatch,
        until_ms: u64,
        outsider: bool,
    ) {
        let nodes = u64::try_from(self.cluster.numbers().count()).unwrap_or(1);
        let mut connected = None;
        while stopwatch.elapsed_ms() < until_ms {
            env.sleep(Duration::from_millis(workload.pause_ms())).await;
            let action = workload.next_action();
            let node = match workload.below(4) {
                0 => workload.below(nodes),
                _ => u64::from(self.number) % nodes,
            };
            let host = if outsider {
                if connected.is_none() {
                    connected = self.cluster.outside(self.number).await.ok();
                }
                connected.clone()
            } else {
                self.cluster.inside(u32::try_from(node).unwrap_or(0))
            };
            if let Some(host) = host {
                // A paused process also pauses the clients inside it.
                host.pause_switch.hold(self.act(action, &host)).await;
            }
        }
    }

    /// Performs one action and records it.
    pub async fn act(&mut self, action: Action, host: &ClientHost) {
        match action {
            Action::Read(key) => drop(self.read(key, host).await),
            Action::PutBlind(key) => self.put_blind(key, host).await,
            Action::Resolve(key) => {
                if let Some(elements) = self.read(key, host).await {
                    self.put_seen(key, elements, host).await;
                }
            }
            Action::PutStale(key) => self.put_seen(key, BTreeSet::new(), host).await,
            Action::DeleteSeen(key) => {
                if self.read(key, host).await.is_some() {
                    self.delete_seen(key, host).await;
                }
            }
            Action::Scan(space, keys) => self.scan(space, keys, host).await,
            Action::DeleteBlind(key) => {
                let write = self.recorder.write_id();
                let call = Call::Write {
                    write,
                    value: None,
                    basis: Basis::Stored,
                    ttl_ms: None,
                };
                let operation = self.recorder.begin(self.number, host.machine, key, call);
                let response = host
                    .store
                    .bucket(key.space.name())
                    .delete(name(key))
                    .timeout(TIMEOUT)
                    .await;
                self.end_write(operation, host, response);
            }
        }
    }

    /// Reads a key with the bucket's default settings. Returns the elements of all siblings.
    pub async fn read(&mut self, key: Key, host: &ClientHost) -> Option<BTreeSet<WriteId>> {
        let read = host.store.bucket(key.space.name()).read(name(key));
        self.read_by(key, host, read).await
    }

    /// Reads a key from a quorum of owners, even in a sloppy bucket.
    pub async fn audit(&mut self, key: Key, host: &ClientHost) -> Option<BTreeSet<WriteId>> {
        let read = host
            .store
            .bucket(key.space.name())
            .read(name(key))
            .sloppy(false);
        self.read_by(key, host, read).await
    }

    async fn read_by(
        &mut self,
        key: Key,
        host: &ClientHost,
        read: Read,
    ) -> Option<BTreeSet<WriteId>> {
        let operation = self
            .recorder
            .begin(self.number, host.machine, key, Call::Read);
        let response = read.timeout(TIMEOUT).await;
        let entry = match response {
            Ok(entry) => entry,
            Err(error) => {
                self.recorder
                    .end(self.number, operation, Outcome::Failed(error_text(&error)));
                return None;
            }
        };
        let siblings = siblings_of(key, &entry);
        let clock = clock_of(entry.context());
        let ids = siblings.iter().map(|value| value.write).collect();
        let elements = siblings
            .iter()
            .flat_map(|value| value.elements.iter().copied())
            .collect();
        self.seen.insert(key, (ids, entry.context().clone()));
        self.recorder
            .end(self.number, operation, Outcome::Shown { siblings, clock });
        Some(elements)
    }

    async fn put_blind(&mut self, key: Key, host: &ClientHost) {
        let write = self.recorder.write_id();
        let value = Value {
            write,
            elements: BTreeSet::from([write]),
        };
        let bytes = value.encode();
        let lww = matches!(key.space, Space::Registers | Space::Expiring);
        let basis = if lww { Basis::Stored } else { Basis::Nothing };
        let ttl_ms = (key.space == Space::Expiring).then_some(if write.is_multiple_of(3) {
            2_000
        } else {
            60_000
        });
        let call = Call::Write {
            write,
            value: Some(value),
            basis,
            ttl_ms,
        };
        let operation = self.recorder.begin(self.number, host.machine, key, call);
        let mut put = host
            .store
            .bucket(key.space.name())
            .put(name(key), bytes)
            .timeout(TIMEOUT);
        if let Some(ttl_ms) = ttl_ms {
            put = put.ttl(Duration::from_millis(ttl_ms));
        }
        let response = put.await;
        self.keep_receipt(key, BTreeSet::new(), write, &response);
        self.end_write(operation, host, response);
    }

    async fn put_seen(&mut self, key: Key, mut elements: BTreeSet<WriteId>, host: &ClientHost) {
        let Some((ids, context)) = self.seen.get(&key).cloned() else {
            return;
        };
        let write = self.recorder.write_id();
        elements.insert(write);
        let value = Value { write, elements };
        let bytes = value.encode();
        let call = Call::Write {
            write,
            value: Some(value),
            basis: Basis::Seen(ids.clone()),
            ttl_ms: None,
        };
        let operation = self.recorder.begin(self.number, host.machine, key, call);
        let bucket = host.store.bucket(key.space.name());
        let response = bucket
            .put(name(key), bytes)
            .context(&context)
            .timeout(TIMEOUT)
            .await;
        self.keep_receipt(key, ids, write, &response);
        self.end_write(operation, host, response);
    }

    async fn delete_seen(&self, key: Key, host: &ClientHost) {
        let Some((ids, context)) = self.seen.get(&key) else {
            return;
        };
        let write = self.recorder.write_id();
        let call = Call::Write {
            write,
            value: None,
            basis: Basis::Seen(ids.clone()),
            ttl_ms: None,
        };
        let operation = self.recorder.begin(self.number, host.machine, key, call);
        let bucket = host.store.bucket(key.space.name());
        let response = bucket
            .delete(name(key))
            .context(context)
            .timeout(TIMEOUT)
            .await;
        self.end_write(operation, host, response);
    }

    /// Keeps the context of every other receipt for the next write. It covers this write and everything that
    /// this write had seen.
    fn keep_receipt(
        &mut self,
        key: Key,
        mut seen: BTreeSet<WriteId>,
        write: WriteId,
        response: &Result<Receipt>,
    ) {
        if let Ok(receipt) = response
            && matches!(key.space, Space::Sets | Space::Siblings)
            && write.is_multiple_of(2)
        {
            seen.insert(write);
            self.seen.insert(key, (seen, receipt.context().clone()));
        }
    }

    /// Scans a bucket and records the result as one read per key. Missing keys count as empty reads.
    async fn scan(&self, space: Space, keys: u32, host: &ClientHost) {
        let keys: Vec<_> = (0..keys).map(|number| Key { space, number }).collect();
        let begin = |key: &Key| {
            self.recorder
                .begin(self.number, host.machine, *key, Call::Read)
        };
        let operations: Vec<_> = keys.iter().map(begin).collect();
        let read = ReadOptions {
            timeout: Some(TIMEOUT),
            ..ReadOptions::default()
        };
        let options = ScanOptions {
            read,
            ..ScanOptions::default()
        };
        let mut scan = host.store.bucket(space.name()).scan(options);
        let mut found = BTreeMap::new();
        let mut failure = None;
        loop {
            match scan.next().await {
                Ok(Some(item)) => drop(found.insert(item.key, item.entry)),
                Ok(None) => break,
                Err(error) => {
                    failure = Some(error_text(&error));
                    break;
                }
            }
        }
        for (key, operation) in keys.into_iter().zip(operations) {
            let outcome = match (&failure, found.get(name(key).as_bytes())) {
                (Some(error), _) => Outcome::Failed(error.clone()),
                (None, Some(entry)) => Outcome::Shown {
                    siblings: siblings_of(key, entry),
                    clock: clock_of(entry.context()),
                },
                // A missing key has no context in a scan.
                (None, None) => Outcome::Shown {
                    siblings: Vec::new(),
                    clock: self.recorder.clock_told(key),
                },
            };
            self.recorder.end(self.number, operation, outcome);
        }
    }

    fn end_write(&self, operation: usize, host: &ClientHost, response: Result<Receipt>) {
        let outcome = match response {
            Ok(receipt) => Outcome::Written {
                clock: clock_of(receipt.context()),
            },
            // If the process has ended, its answer does not prove that nothing was applied.
            Err(error) if error.maybe_applied() || self.cluster.has_ended(host) => {
                Outcome::Unknown(error_text(&error))
            }
            Err(error) => Outcome::Failed(error_text(&error)),
        };
        self.recorder.end(self.number, operation, outcome);
    }
}

pub(crate) fn name(key: Key) -> String {
    format!("k{}", key.number)
}

fn error_text(error: &Error) -> String {
    format!("{} {error}", error.kind().code())
}

/// The values that a read returned: all siblings, or only the winner in `lww` buckets.
fn siblings_of(key: Key, entry: &Entry) -> Vec<Value> {
    let decode = |value: &ringkeep_store::Value| {
        // Write id 0 was never issued, so the checkers report values that no client wrote.
        Value::decode(&value.bytes).unwrap_or(Value {
            write: 0,
            elements: BTreeSet::new(),
        })
    };
    if matches!(key.space, Space::Registers | Space::Expiring) {
        return entry
            .value()
            .ok()
            .flatten()
            .map(decode)
            .into_iter()
            .collect();
    }
    entry.siblings().iter().map(decode).collect()
}

fn clock_of(context: &Context) -> Clock {
    let token = context.to_bytes();
    let seen = token.get(TOKEN_HEAD..).map(CausalContext::decode);
    let CausalContext { mut clock, write } =
        seen.and_then(Result::ok).expect("a node made this token");
    write.into_iter().for_each(|write| clock.observe(write));
    clock
}
