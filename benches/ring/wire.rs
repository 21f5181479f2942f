//! Load generator for Ringkeep's own protocol, used for clusters and for the baseline.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use ringkeep_base::Result;
use ringkeep_base::env::Env;
use ringkeep_base::error::ErrorKind;
use ringkeep_base::ids::{BucketId, NodeNumber, Time, TraceId};
use ringkeep_causality::Payload;
use ringkeep_commands::{Call, Command, Outcome};
use ringkeep_ring::{RequestedLevel, Topology};
use ringkeep_wire::strong::{Answer, RequestId, Transact, Transaction};
use ringkeep_wire::{Connection, Expiry, Hello, Limits, Request, Response, Route, TcpTransport};

use crate::load::{KEYS, Lane, LoadResult, PAUSE, Shape, key, observe};
use crate::node::STRONG;
use crate::{Operation, ROUTE, VALUE};

/// Timeout of a request at the server. The client waits twice as long.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Interval at which a load with a fixed rate sends its requests.
const TICK: Duration = Duration::from_millis(1);

/// Parameters of a load.
#[derive(Clone)]
pub(crate) struct Workload {
    pub(crate) operation: Operation,
    /// `None` for the baseline, which has no partitions.
    pub(crate) topology: Option<Arc<Topology>>,
    /// Maximum backoff of a refused client. It starts at 5 ms, doubles each time, and has up to 50 % jitter.
    pub(crate) pause_max: Duration,
    /// Requests per second over all connections, regardless of the answers. `None` sends the next request
    /// after each answer.
    pub(crate) per_second: Option<f64>,
}

/// The key that all connections increment.
const COUNTER: &str = "counter";

/// A connection with its requests in flight.
struct Caller {
    /// The routes and keys of its requests.
    targets: Arc<Vec<(Route, Bytes)>>,
    /// The number of all connections.
    connections: usize,
    /// Its id as a client of strong buckets.
    client: u64,
    /// The last transaction of each free slot. Like a client, the next one reuses the slot.
    free: Mutex<Vec<RequestId>>,
    /// The clock in the last answer of the leader. It does not execute a request of a new client without it.
    seen: AtomicU64,
    env: Env,
    number: usize,
    connection: Arc<Connection>,
    asked: Workload,
    next: AtomicU64,
    lane: Arc<Lane>,
}

impl Workload {
    fn bucket(&self) -> BucketId {
        let strong = self
            .topology
            .as_ref()
            .filter(|_| self.operation.is_strong());
        strong.map_or(BucketId(0), |topology| {
            topology.bucket_named(STRONG).expect("the bucket exists").id
        })
    }

    /// The routes and keys of the requests to each of `servers`. Requests to a strong bucket go to the leader,
    /// which is the first owner if nobody has failed. Other requests go to any server.
    fn targets(&self, servers: usize) -> Vec<Vec<(Route, Bytes)>> {
        let mut targets = vec![Vec::new(); servers];
        let counts = self.operation == Operation::Incr;
        let keys: Vec<String> = if counts {
            vec![COUNTER.to_owned()]
        } else {
            (0..KEYS).map(|number| key(0, number)).collect()
        };
        for key in keys.into_iter().map(Bytes::from) {
            let Some(topology) = &self.topology else {
                targets
                    .iter_mut()
                    .for_each(|of_server| of_server.push((ROUTE, key.clone())));
                continue;
            };
            let bucket = self.bucket();
            let partition = topology.partition_of(bucket, &key);
            let route = Route {
                bucket,
                partition,
                epoch: topology.epoch,
                sloppy: false,
                trace: TraceId(0),
            };
            let settings = topology.buckets.get(&bucket).expect("the bucket exists");
            let leader = topology.leaders(partition, settings).first().copied();
            for (of_server, number) in targets.iter_mut().zip(1..) {
                if !self.operation.is_strong() || leader == Some(NodeNumber(number)) {
                    of_server.push((route, key.clone()));
                }
            }
        }
        targets
    }

    fn request(&self, route: Route, key: Bytes, id: RequestId, seen: Time) -> Request {
        let timeout_ms = u32::try_from(TIMEOUT.as_millis()).unwrap();
        let value = Bytes::from_static(&VALUE);
        let call = match self.operation {
            Operation::Put => {
                let change = Payload::Value(value);
                let need = RequestedLevel::Default;
                let expires = Expiry::Bucket;
                let context = None;
                let floor = Time(0);
                return Request::Write {
                    route,
                    key,
                    change,
                    expires,
                    context,
                    need,
                    floor,
                    timeout_ms,
                };
            }
            Operation::Get => {
                return Request::Read {
                    route,
                    key,
                    need: RequestedLevel::Default,
                    timeout_ms,
                    reply_bytes_max: u32::MAX,
                };
            }
            Operation::GetOne => {
                return Request::Read {
                    route,
                    key,
                    need: RequestedLevel::Count(1),
                    timeout_ms,
                    reply_bytes_max: u32::MAX,
                };
            }
            Operation::StrongPut => Call::put(key, value, Expiry::Bucket),
            Operation::StrongGet => Call::get(key),
            Operation::Incr => Command::Incr.call([key]),
        };
        let transactions = [Transaction {
            id,
            seen,
            ..Transaction::new(route.partition, [call])
        }]
        .into();
        Request::Transact(Transact {
            trace: route.trace,
            ..Transact::new(route.bucket, route.epoch, timeout_ms, transactions)
        })
    }
}

impl Caller {
    /// The next request, and its id if it goes to a strong bucket.
    fn next_request(&self) -> (Request, Option<RequestId>) {
        let next = self.next.fetch_add(1, Ordering::Relaxed);
        // All connections together go through all keys evenly.
        let at = usize::try_from(next).unwrap() * self.connections + self.number;
        let (route, key) = self.targets.get(at % self.targets.len()).cloned().unwrap();
        let id = self.asked.operation.is_strong().then(|| {
            let slot = u32::try_from(next).unwrap();
            let new = RequestId {
                token: 0,
                client: self.client,
                slot,
                number: 0,
            };
            let last = self.free.lock().pop().unwrap_or(new);
            RequestId {
                number: last.number + 1,
                ..last
            }
        });
        let seen = Time(self.seen.load(Ordering::Relaxed));
        let request = self.asked.request(route, key, id.unwrap_or_default(), seen);
        (request, id)
    }

    fn fire(self: &Arc<Self>, pause: Duration) {
        let caller = Arc::clone(self);
        let began = Instant::now();
        let (request, id) = self.next_request();
        let deadline = self.env.deadline(TIMEOUT * 2);
        let done = Box::new(move |result: Result<Response>| caller.take(began, pause, id, result));
        self.connection.submit(&request, deadline, done);
    }

    fn take(
        self: &Arc<Self>,
        began: Instant,
        pause: Duration,
        id: Option<RequestId>,
        result: Result<Response>,
    ) {
        if self.lane.stopped() {
            return;
        }
        let unwrap = |response| match response {
            Response::Transacted(mut answers)
                if !matches!(answers[..], [Answer::Transacted(_)]) =>
            {
                match answers.pop() {
                    Some(Answer::Failed(error)) => Err(error),
                    other => Err(ringkeep::Error::invalid(format!("{other:?}"))),
                }
            }
            response => Response::into_result(response),
        };
        let result = result.and_then(unwrap);
        let mut was_executed = true;
        if let Ok(Response::Transacted(answers)) = &result
            && let [Answer::Transacted(done)] = &answers[..]
        {
            self.seen.fetch_max(done.now.0, Ordering::Relaxed);
            was_executed = done.outcome != Outcome::Unknown;
        }
        match result {
            Ok(Response::Written { .. } | Response::Record { .. } | Response::Transacted(_)) => {
                if was_executed {
                    self.lane.succeeded(began);
                }
                self.free.lock().extend(id);
                if self.asked.per_second.is_none() {
                    self.fire(PAUSE);
                }
                return;
            }
            Ok(other) => self.lane.failed(&format!("{other:?}")),
            Err(error) if error.kind() == ErrorKind::Closed => {
                return self.lane.failed(&error.to_string());
            }
            Err(error) if error.kind() == ErrorKind::Overloaded => self.lane.refused(),
            Err(error) => self
                .lane
                .failed(&format!("{}: {error}", error.kind().code())),
        }
        if self.asked.per_second.is_some() {
            return;
        }
        let caller = Arc::clone(self);
        self.env.spawn(async move {
            let half = u64::try_from(pause.as_micros()).unwrap() / 2;
            tokio::time::sleep(Duration::from_micros(half + caller.env.random_below(half))).await;
            let pause_max = caller.asked.pause_max;
            caller.fire((pause * 2).min(pause_max));
        });
    }
}

/// Sends requests at a fixed rate, distributed over all connections, until the load ends.
async fn pace(callers: Vec<Arc<Caller>>, per_second: f64) {
    let began = Instant::now();
    let mut sent = 0.0;
    let mut next = callers.iter().cycle();
    while !callers.iter().any(|caller| caller.lane.stopped()) {
        let due = began.elapsed().as_secs_f64() * per_second;
        while sent < due {
            next.next().unwrap().fire(PAUSE);
            sent += 1.0;
        }
        tokio::time::sleep(TICK).await;
    }
}

/// Runs the load. Connections are distributed over the servers round-robin.
pub(crate) async fn run(
    env: &Env,
    addresses: &[&str],
    asked: Workload,
    shape: Shape,
    seconds: Duration,
    cpu_us: impl Fn() -> f64,
) -> LoadResult {
    let limits = Limits::default();
    let transport = TcpTransport::new(env, limits);
    // Only one server leads the counter.
    let targets = asked
        .targets(addresses.len())
        .into_iter()
        .map(Arc::new)
        .zip(addresses);
    let targets: Vec<_> = targets.filter(|(targets, _)| !targets.is_empty()).collect();
    let mut callers = Vec::new();
    for (number, (targets, address)) in (0..shape.connections).zip(targets.iter().cycle()) {
        let deadline = env.deadline(TIMEOUT);
        let dialed = Connection::dial(
            env,
            &transport,
            address,
            Hello::client(1),
            None,
            limits,
            deadline,
        );
        callers.push(Arc::new(Caller {
            targets: Arc::clone(targets),
            connections: shape.connections,
            client: env.random(),
            free: Mutex::default(),
            seen: AtomicU64::new(0),
            env: env.clone(),
            number,
            connection: dialed.await.unwrap(),
            asked: asked.clone(),
            next: AtomicU64::new(0),
            lane: Arc::default(),
        }));
    }
    match asked.per_second {
        Some(per_second) => env.spawn(pace(callers.clone(), per_second)),
        None => (0..shape.depth).for_each(|_| callers.iter().for_each(|caller| caller.fire(PAUSE))),
    }
    let lanes: Vec<Arc<Lane>> = callers
        .iter()
        .map(|caller| Arc::clone(&caller.lane))
        .collect();
    let measured = observe(&lanes, seconds, cpu_us).await;
    callers.iter().for_each(|caller| caller.connection.close());
    measured
}
