//! Tests of the shards of a node that is the only member: when they are loaded, unloaded and swept of
//! expired values.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;

use super::*;
use ringkeep_base::env::{BoxFuture, Deadline, WallClock};
use ringkeep_base::error::ErrorKind;
use ringkeep_base::ids::{BucketId, ClusterId, Epoch, PartitionId, Time, TraceId};
use ringkeep_base::settings::Durability;
use ringkeep_base::throttle::Throttle;
use ringkeep_commands::{Call, Calls, Command, Outcome};
use ringkeep_peers::{Check, Introduce, Pool};
use ringkeep_ring::shard::{Position, ShardId, Term};
use ringkeep_ring::{BucketSettings, Member, Replicas, Topology};
use ringkeep_storage::{MemoryDisk, MemoryEngine};
use ringkeep_wire::listing::Listing;
use ringkeep_wire::strong::{Answer, BatchInfo, RequestId, Transact, Transaction, Update};
use ringkeep_wire::{Expiry, Hello, TcpTransport};

#[derive(Debug)]
pub(super) struct Clock(pub(super) AtomicU64);

impl WallClock for Clock {
    fn unix_ms(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

#[derive(Debug)]
struct Fixed(Arc<Topology>);

impl TopologySource for Fixed {
    fn current(&self) -> Option<Arc<Topology>> {
        Some(Arc::clone(&self.0))
    }

    fn refresh(&self, _: Epoch, _: Deadline) -> BoxFuture<'_, Result<()>> {
        Box::pin(std::future::ready(Ok(())))
    }
}

/// The shards of a new node, and its clock.
pub(super) fn alone() -> (Arc<Strong>, Arc<Clock>) {
    alone_on(&MemoryDisk::new())
}

fn alone_on(disk: &MemoryDisk) -> (Arc<Strong>, Arc<Clock>) {
    alone_with(disk, Durability::Sync)
}

fn alone_with(disk: &MemoryDisk, durability: Durability) -> (Arc<Strong>, Arc<Clock>) {
    alone_in(disk, durability, |_| {})
}

/// Like `alone`, with a changed topology.
pub(super) fn alone_in(
    disk: &MemoryDisk,
    durability: Durability,
    change: impl FnOnce(&mut Topology),
) -> (Arc<Strong>, Arc<Clock>) {
    let clock = Arc::new(Clock(AtomicU64::new(1_000_000)));
    let wall: Arc<dyn WallClock> = Arc::<Clock>::clone(&clock);
    let env = Env::new(tokio::runtime::Handle::current(), wall, 1, String::new());
    let settings = Settings::default();
    let limits = ringkeep_wire::Limits::of(&settings);
    let introduce: Introduce = Arc::new(|| Hello::client(0));
    let check: Check = Arc::new(|_| Ok(()));
    let transport = Arc::new(TcpTransport::new(&env, limits));
    let pool = Pool::new(
        env.clone(),
        transport,
        introduce,
        check,
        None,
        limits,
        Duration::from_secs(1),
    );
    let engine = MemoryEngine::open(disk, durability).unwrap();
    let engine: Arc<dyn Engine> = Arc::new(engine);
    let hlc = Arc::new(Hlc::above(Time(0)));
    let lease = Lease::new(
        Arc::clone(&engine),
        Arc::clone(&hlc),
        env.clone(),
        Duration::from_secs(1),
    );
    let bucket = BucketSettings::named("default", Replicas::Count(1));
    let member = Member::named("a");
    let mut topology =
        Topology::found(ClusterId([1; 16]), [2; 16], 16, bucket, vec![member], true).unwrap();
    change(&mut topology);
    let deps = StrongDeps {
        sessions: ringkeep_engines::Sessions::new(&env, &settings),
        throttle: Arc::new(Throttle::new(env.clone())),
        env: env.clone(),
        engine,
        hlc,
        lease: Arc::new(lease),
        peers: Arc::new(Peers::new(env, pool)),
        source: Arc::new(Fixed(Arc::new(topology))),
        number: NodeNumber(1),
        has_wrong_clock: Arc::default(),
        timer: String::new(),
        extension: Arc::new(ringkeep_redis::Redis::default()),
    };
    (Strong::open(deps, &settings).unwrap(), clock)
}

pub(super) fn shard(partition: u16) -> ShardId {
    ShardId {
        partition: PartitionId(partition),
        bucket: BucketId(0),
    }
}

/// Runs a transaction in a shard.
pub(super) async fn run(strong: &Arc<Strong>, shard: ShardId, calls: Vec<Call>) -> Result<Answer> {
    strong
        .leader
        .transact_own(
            shard,
            calls,
            strong.replicas.deps.env.deadline(Duration::from_secs(20)),
        )
        .await
}

/// Runs transactions as one request. Each is in the shard of the key `n`, unless it begins with another key.
async fn batch(
    strong: &Arc<Strong>,
    transactions: impl IntoIterator<Item = Transaction>,
) -> Vec<Result<Outcome>> {
    let topology = strong.replicas.deps.source.current().unwrap();
    let deadline = strong.replicas.deps.env.deadline(Duration::from_secs(20));
    let place = |one: Transaction| {
        let key = one.calls[0].keys().next().map_or(&b"n"[..], |key| key);
        Transaction {
            partition: topology.partition_of(BucketId(0), key),
            ..one.clone()
        }
    };
    let request = Transact::new(
        BucketId(0),
        topology.epoch,
        0,
        transactions.into_iter().map(place).collect(),
    );
    let outcome = |answer| match answer {
        Answer::Transacted(done) => Ok(done.outcome),
        Answer::Failed(error) => Err(error),
        other => panic!("{other:?}"),
    };
    let answers = strong
        .leader
        .transact(
            &request,
            (&topology, &topology.buckets[&BucketId(0)]),
            Shards::Owned,
            deadline,
        )
        .await;
    answers.into_iter().map(outcome).collect()
}

fn transaction(calls: impl Into<Calls>) -> Transaction {
    Transaction::new(PartitionId(0), calls)
}

/// Runs an attempt of one request, which the client first sent after it had seen a version.
async fn repeat(strong: &Arc<Strong>, seen: Option<Time>, calls: Vec<Call>) -> Outcome {
    let id = RequestId {
        token: 0,
        client: 1,
        slot: 0,
        number: 1,
    };
    let request = Transaction {
        id,
        again: true,
        seen: seen.unwrap_or_default(),
        ..transaction(calls)
    };
    batch(strong, [request]).await.remove(0).unwrap()
}

/// Like `repeat`. Returns the version of the outcome, and whether a check failed.
async fn attempt(
    strong: &Arc<Strong>,
    seen: Option<Time>,
    calls: Vec<Call>,
) -> (Option<Time>, bool) {
    match repeat(strong, seen, calls).await {
        Outcome::Done { version, .. } => (version, false),
        Outcome::Refused { .. } => (None, true),
        other => panic!("{other:?}"),
    }
}

/// Writes a value to shard 1.
async fn put(strong: &Arc<Strong>, key: &'static str, expires: Expiry) {
    let key = Bytes::from_static(key.as_bytes());
    let steps = vec![Call::put(key.clone(), key, expires)];
    assert!(matches!(
        run(strong, shard(1), steps).await.unwrap(),
        Answer::Transacted(_)
    ));
}

#[tokio::test]
async fn an_idle_replica_is_unloaded_unless_it_leads() {
    let (strong, _) = alone();
    put(&strong, "k", Expiry::Never).await;
    strong.replicas.inspect(shard(2), b"k").unwrap();
    let loaded = || {
        strong
            .replicas
            .all()
            .iter()
            .map(|shard| shard.id)
            .collect::<BTreeSet<_>>()
    };
    strong.replicas.unload();
    assert_eq!(
        loaded(),
        BTreeSet::from([shard(1), shard(2)]),
        "both were used a moment ago"
    );
    let held = strong.replicas.get(shard(2));
    strong.replicas.unload();
    assert_eq!(loaded().len(), 2, "a task still uses the replica");
    drop(held);
    strong.replicas.unload();
    assert_eq!(loaded(), BTreeSet::from([shard(1)]));
}

#[tokio::test]
async fn a_poll_does_not_load_unused_shards() {
    let (strong, _) = alone();
    let topology = strong.replicas.deps.source.current().unwrap();
    let bucket = &topology.buckets[&BucketId(0)];
    let deadline = strong.replicas.deps.env.deadline(Duration::from_secs(20));
    assert!(
        strong
            .elections
            .survey(shard(1), &topology, bucket, deadline)
            .await
            .unwrap()
            .is_unused
    );
    assert!(strong.replicas.all().is_empty());
    put(&strong, "k", Expiry::Never).await;
    assert!(
        !strong
            .elections
            .survey(shard(1), &topology, bucket, deadline)
            .await
            .unwrap()
            .is_unused
    );
}

/// The number of entries in the index by time.
fn expiries(strong: &Strong) -> usize {
    let all = keys::expiries_until(u64::MAX);
    strong
        .replicas
        .deps
        .engine()
        .scan(&all.from, &all.to, usize::MAX, usize::MAX)
        .unwrap()
        .items
        .len()
}

#[tokio::test]
async fn the_sweep_deletes_values_once_they_expire_and_reads_no_others() {
    let disk = MemoryDisk::new();
    let (strong, clock) = alone_on(&disk);
    let exists = |key: &str| {
        strong
            .replicas
            .inspect(shard(1), key.as_bytes())
            .unwrap()
            .0
            .is_some()
    };
    let key = "large";
    let value = vec![0; 1 << 20];
    run(
        &strong,
        shard(1),
        vec![Call::put(key, value, Expiry::Never)],
    )
    .await
    .unwrap();
    put(&strong, "late", Expiry::AfterMs(600_000)).await;
    put(&strong, "soon", Expiry::AfterMs(20_000)).await;
    put(&strong, "kept", Expiry::AfterMs(20_000)).await;
    put(&strong, "kept", Expiry::Never).await;
    let before = disk.bytes_read();
    for (passed_ms, expected) in [
        (19_999, (true, true)),
        (1, (false, true)),
        (579_999, (false, true)),
        (1, (false, false)),
    ] {
        clock.0.fetch_add(passed_ms, Ordering::Relaxed);
        strong.maintenance.sweeper.sweep().await.unwrap();
        assert_eq!((exists("soon"), exists("late")), expected);
    }
    assert!(disk.bytes_read() - before < 10_000 && exists("kept"));
    clock.0.fetch_add(60_000, Ordering::Relaxed);
    strong.maintenance.sweeper.sweep().await.unwrap();
    assert_eq!(expiries(&strong), 0);
}

#[tokio::test]
async fn a_key_that_is_refreshed_all_the_time_has_few_entries_in_the_index() {
    let (strong, clock) = alone();
    for _ in 0..2_000 {
        put(&strong, "session", Expiry::AfterMs(600_000)).await;
        clock.0.fetch_add(1_000, Ordering::Relaxed);
        strong.maintenance.sweeper.sweep().await.unwrap();
        assert!((1..20).contains(&expiries(&strong)));
    }
}

#[tokio::test]
async fn an_overwritten_value_leaves_no_entry_in_the_index() {
    let (strong, _) = alone();
    for days in 1..100 {
        put(&strong, "page", Expiry::AfterMs(days * 86_400_000)).await;
        assert_eq!(expiries(&strong), 1);
    }
    put(&strong, "page", Expiry::Never).await;
    assert_eq!(expiries(&strong), 0);
}

#[tokio::test]
async fn the_entries_of_a_deleted_replica_leave_the_index_before_they_are_due() {
    let (strong, _) = alone();
    put(&strong, "kept", Expiry::AfterMs(600_000)).await;
    let dropped = ShardId {
        bucket: BucketId(7),
        ..shard(1)
    };
    let mut batch = ringkeep_storage::Batch::new();
    for number in 0..5_000_u64 {
        keys::put_expiry(&mut batch, 1_500_000 + 100 * number, dropped, b"key");
    }
    strong.replicas.deps.engine().apply(batch).unwrap();
    strong.replicas.drop_shard(dropped).unwrap();
    for _ in 0..2 {
        assert!(expiries(&strong) > 1, "one sweep reads only some pages");
        strong.maintenance.sweeper.sweep().await.unwrap();
    }
    assert_eq!(expiries(&strong), 1);
}

#[tokio::test]
async fn a_follower_keeps_the_entry_of_an_expired_value_until_it_leads() {
    let (strong, clock) = alone();
    let epoch = strong
        .replicas
        .owners_changed(shard(1), &strong.replicas.deps.source.current().unwrap());
    let term = Term {
        epoch,
        round: 1,
        leader: NodeNumber(2),
    };
    let version = Time::from_unix_ms(1_000_000);
    let key = Bytes::from_static(b"k");
    let expiry = Some(record::Expiry {
        at_ms: 1_001_000,
        countdown: None,
    });
    let update = Update {
        shard: shard(1),
        term,
        since: Position::default(),
        version,
        latest: true,
        uses_reserve: false,
        committed: Time(0),
        replicated: Time(0),
        page: None,
        batches: [BatchInfo::new(
            Position { term, version },
            [key.clone()].iter(),
            None,
        )]
        .into(),
        records: [(
            key,
            Some(
                record::Record {
                    version,
                    expiry,
                    value: Bytes::new(),
                }
                .encode(),
            ),
        )]
        .into(),
        large_outcomes: Vec::new(),
    };
    strong.receiver.update(&[update]).await.unwrap();
    for (leads, expected) in [
        (false, (true, 1)),
        (false, (true, 1)),
        (true, (false, 1)),
        (true, (false, 0)),
    ] {
        if leads {
            run(&strong, shard(1), Vec::new()).await.unwrap();
        }
        clock.0.fetch_add(60_000, Ordering::Relaxed);
        strong.maintenance.sweeper.sweep().await.unwrap();
        assert_eq!(
            (
                strong.replicas.inspect(shard(1), b"k").unwrap().0.is_some(),
                expiries(&strong)
            ),
            expected
        );
    }
}

#[tokio::test]
async fn a_list_ends_at_its_deadline_although_it_skips_many_expired_values() {
    let (strong, clock) = alone();
    for number in 0..10_u64 {
        let key = |part: u64| Bytes::copy_from_slice(&(number * 1_000 + part).to_be_bytes());
        let put = |part| Call::put(key(part), Bytes::new(), Expiry::AfterMs(1_000));
        run(&strong, shard(1), (0..1_000).map(put).collect())
            .await
            .unwrap();
    }
    clock.0.fetch_add(1_000, Ordering::Relaxed);
    let env = &strong.replicas.deps.env;
    // Each attempt deletes some of them.
    for _ in 0..2 {
        let error = strong
            .leader
            .list(&first_page(), env.deadline(Duration::ZERO))
            .await
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Timeout);
    }
    let page = strong
        .leader
        .list(&first_page(), env.deadline(Duration::from_secs(20)))
        .await
        .unwrap();
    assert!(page.items.is_empty() && !page.more);
}

fn first_page() -> Listing {
    Listing {
        epoch: Epoch::default(),
        trace: TraceId::default(),
        bucket: BucketId(0),
        after: Bytes::new(),
        inclusive: true,
        end: Bytes::new(),
        prefix: Bytes::new(),
        items_max: 20,
        bytes_max: 1 << 20,
    }
}

/// 256 large values lie in 16 shards.
#[tokio::test]
async fn a_page_reads_few_values_that_it_does_not_return() {
    let disk = MemoryDisk::new();
    let (strong, _) = alone_on(&disk);
    for number in 0..=255_u8 {
        let key = Bytes::copy_from_slice(&[number]);
        let value = vec![number; 128 << 10];
        let steps = vec![Call::put(key, value, Expiry::Never)];
        run(&strong, shard(u16::from(number % 16)), steps)
            .await
            .unwrap();
    }

    let deadline = strong.replicas.deps.env.deadline(Duration::from_secs(20));
    let before = disk.bytes_read();
    let page = strong.leader.list(&first_page(), deadline).await.unwrap();
    let read = disk.bytes_read() - before;
    assert!(read < 5 << 20, "{read} bytes were read for a page of 1 MiB");
    let keys: Vec<u8> = page.items.iter().map(|(key, _)| key[0]).collect();
    assert_eq!(keys, [0, 1, 2, 3, 4, 5, 6, 7]);
    assert!(
        page.more
            && page
                .items
                .iter()
                .all(|(_, found)| found.value.len() == 128 << 10)
    );
}

#[tokio::test]
async fn a_transaction_returns_no_more_than_fits_into_a_message() {
    let (strong, _) = alone();
    let key = Bytes::from_static(b"k");
    let value = vec![0; (4 << 20) - 1_024];
    run(
        &strong,
        shard(1),
        vec![Call::put(key.clone(), value, Expiry::Never)],
    )
    .await
    .unwrap();
    let gets = |count| vec![Call::get(key.clone()); count];
    assert!(run(&strong, shard(1), gets(4)).await.is_ok());
    let rules = strong
        .replicas
        .limits
        .rules(&strong.replicas.deps.source.current().unwrap().buckets[&BucketId(0)]);
    let stale = |count| {
        strong.local_reads.read_stale(
            shard(1),
            &gets(count),
            rules,
            &mut crate::execute::Allowance::new(strong.replicas.limits.results_bytes_max),
        )
    };
    assert!(stale(4).unwrap().is_some());
    let counts = vec![Command::Incr.call(["n".into()]); 1_000];
    let refused = run(&strong, shard(1), [gets(4), counts].concat())
        .await
        .unwrap_err();
    assert_eq!(
        refused.kind(),
        ErrorKind::InvalidArgument,
        "small replies count, too"
    );
    let refused = run(&strong, shard(1), gets(5)).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::InvalidArgument);
    let refused = stale(5).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::InvalidArgument);
}

#[tokio::test]
async fn a_canceled_request_is_executed_only_with_new_commands() {
    let (strong, _) = alone();
    let add = || vec![Command::Incr.call(["n".into()])];
    let cancel = || vec![Command::Cancel.call([])];
    let shard = shard(
        strong
            .replicas
            .deps
            .source
            .current()
            .unwrap()
            .partition_of(BucketId(0), b"n")
            .0,
    );
    let sum = || {
        strong
            .replicas
            .inspect(shard, b"n")
            .unwrap()
            .0
            .map(|found| found.value)
    };
    run(&strong, shard, vec![Call::put("k", "", Expiry::Never)])
        .await
        .unwrap();
    let (first, _) = attempt(&strong, None, cancel()).await;
    let (second, _) = attempt(&strong, None, cancel()).await;
    assert!(
        first.is_some() && second > first,
        "an attempt after the first cancellation is canceled, too"
    );
    for late in [None, first] {
        assert_eq!(
            attempt(&strong, late, add()).await,
            (None, true),
            "a canceled attempt arrives late"
        );
    }
    assert_eq!(sum(), None);
    let (added, _) = attempt(&strong, second, add()).await;
    assert!(added > second);
    for seen in [None, first, second] {
        assert_eq!(
            attempt(&strong, seen, cancel()).await,
            (None, false),
            "the request was executed"
        );
        attempt(&strong, seen, add()).await;
    }
    assert_eq!(sum().as_deref(), Some(&b"1"[..]));
}

/// Seed 1123 of `application::locks`. After `ClockSkew`, a retried update left out the version of its cancellation, so
/// the leader refused it like a canceled attempt.
#[tokio::test]
async fn only_a_leader_refuses_a_time_that_is_far_ahead() {
    let (strong, _) = alone();
    let topology = strong.replicas.deps.source.current().unwrap();
    let bucket = &topology.buckets[&BucketId(0)];
    let ahead = Transaction {
        seen: Time::from_unix_ms(10_000_000),
        ..Transaction::new(
            topology.partition_of(bucket.id, b"n"),
            [Call::put("n", "", Expiry::Never)],
        )
    };
    let transactions = [ahead.clone()].into();
    let request = Transact::new(bucket.id, topology.epoch, 0, transactions);
    let deadline = strong.replicas.deps.env.deadline(Duration::from_secs(20));
    let before_election = strong
        .leader
        .transact(&request, (&topology, bucket), Shards::Unshared, deadline)
        .await;
    assert!(matches!(before_election[..], [Answer::NotLeader(_)]));
    let refused = batch(&strong, [ahead]).await.remove(0).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::ClockSkew);
}

#[tokio::test]
async fn a_retry_gets_the_original_reply_whatever_its_size() {
    let (strong, _) = alone();
    let value = Bytes::from(vec![7; 8 << 20]);
    batch(
        &strong,
        [transaction([Call::put("n", value.clone(), Expiry::Never)])],
    )
    .await
    .remove(0)
    .unwrap();
    for _ in 0..2 {
        let found = repeat(&strong, None, vec![Command::GetDel.call(["n".into()])])
            .await
            .into_found();
        assert!(found.is_some_and(|found| found.value == value));
    }
}

#[tokio::test]
async fn the_transactions_of_a_batch_end_each_by_itself() {
    let (strong, _) = alone();
    let large = || transaction([Call::get("large")]);
    batch(
        &strong,
        [transaction([Call::put(
            "large",
            vec![0; 7 << 20],
            Expiry::Never,
        )])],
    )
    .await
    .remove(0)
    .unwrap();
    let all = [
        transaction([Call::put("a", "1", Expiry::Never)]),
        transaction([
            Call::put("b", "1", Expiry::Never),
            Call::put("", "1", Expiry::Never),
        ]),
        transaction([Command::Set.call(["c".into()])]),
        large(),
        large(),
        large(),
        transaction([Call::put("d", "1", Expiry::Never)]),
    ];
    let ended: Vec<_> = batch(&strong, all)
        .await
        .iter()
        .map(Result::is_ok)
        .collect();
    assert_eq!(ended, [true, false, false, true, true, false, true]);
    let stored = batch(
        &strong,
        ["a", "b", "c", "d"].map(|key| transaction([Call::get(key)])),
    )
    .await;
    let stored: Vec<_> = stored
        .into_iter()
        .map(|outcome| outcome.unwrap().into_found().is_some())
        .collect();
    assert_eq!(stored, [true, false, false, true]);
}

#[tokio::test]
async fn the_writes_of_a_batch_survive_the_end_of_the_process() {
    let disk = MemoryDisk::new();
    let keys = ["a", "b", "c"];
    let (strong, _) = alone_with(&disk, Durability::Interval);
    // The first round elects the leaders.
    for value in ["old", "new"] {
        let puts = keys.map(|key| transaction([Call::put(key, value, Expiry::Never)]));
        assert!(batch(&strong, puts).await.iter().all(Result::is_ok));
    }
    disk.kill();
    let (strong, _) = alone_with(&disk, Durability::Interval);
    for read in batch(&strong, keys.map(|key| transaction([Call::get(key)]))).await {
        assert_eq!(read.unwrap().into_found().unwrap().value, "new");
    }
}

#[tokio::test]
async fn a_write_that_only_learners_follow_survives_the_end_of_the_process() {
    let disk = MemoryDisk::new();
    let (strong, _) = alone_with(&disk, Durability::Interval);
    put(&strong, "first", Expiry::Never).await;
    {
        let replica = strong.replicas.shard(shard(1)).unwrap();
        let mut state = replica.state.lock();
        let me = NodeNumber(1);
        let last = state.backlog.position();
        let sets = [&[me][..], &[me, NodeNumber(2)]]
            .into_iter()
            .map(Into::into)
            .collect();
        state.leading = Some(leading::Leading::new(
            last.term,
            last.version,
            last,
            sets,
            0,
        ));
    }
    put(&strong, "k", Expiry::Never).await;
    disk.kill();
    let (strong, _) = alone_with(&disk, Durability::Interval);
    assert!(strong.replicas.inspect(shard(1), b"k").unwrap().0.is_some());
}
