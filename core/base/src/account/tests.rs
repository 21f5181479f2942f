//! Tests of accounts: their limits, their turns, and their rooms.

use std::time::Duration;

use super::*;
use crate::budget::{self, Budget, read_disk, turn, work};
use crate::env::SystemClock;

const MIB: usize = 1 << 20;
const READER: Principal = Principal {
    id: 1,
    writes: false,
};

fn accounts() -> (Env, Arc<Accounts>) {
    let env = Env::new(
        tokio::runtime::Handle::current(),
        Arc::new(SystemClock),
        1,
        String::new(),
    );
    let mut settings = Settings::default();
    settings.limits.client_requests = 2;
    (env.clone(), Accounts::new(&env, &settings))
}

#[tokio::test]
async fn a_client_uses_up_its_own_account_and_no_other() {
    let (_, accounts) = accounts();
    let one = accounts.of(READER);
    let other = accounts.of(Principal { id: 2, ..READER });
    let mut input = one.input();
    let mut results = accounts.of(READER).results();
    input.set(18 * MIB).unwrap();
    assert_eq!(
        input.set(20 * MIB).unwrap_err().kind(),
        ErrorKind::Overloaded,
        "input gets half"
    );
    results.set(19 * MIB).unwrap();
    assert!(!one.results().try_set(MIB));
    assert!(
        one.results().try_set(100) && one.input().try_set(100),
        "small requests still pass"
    );
    let requests = [one.request(), one.request()];
    assert!(requests.iter().all(Option::is_some) && one.request().is_none());
    assert!(other.input().try_set(18 * MIB) && other.request().is_some());
    drop((input, results, requests));
    assert!(one.request().is_some());
    assert_eq!((accounts.held(), accounts.refused()), (0, 2));
}

#[tokio::test]
async fn an_account_shrinks_with_the_role_of_its_holder() {
    let (_, accounts) = accounts();
    let account = accounts.of(Principal {
        writes: true,
        ..READER
    });
    let mut input = account.input();
    input.set(50 * MIB).unwrap();
    assert!(Arc::ptr_eq(&accounts.of(READER), &account) && account.is_overdrawn());
}

#[tokio::test]
async fn all_accounts_together_have_a_limit_which_lets_small_clients_pass() {
    let (_, accounts) = accounts();
    let mut unread: Vec<_> = (0..100)
        .map(|id| accounts.of(Principal { id, ..READER }).results())
        .collect();
    unread.retain_mut(|charge| charge.try_set(30 * MIB));
    assert_eq!(unread.len(), 6);
    unread[0].force(100 * MIB);
    let mut small = accounts.of(Principal { id: 100, ..READER }).input();
    assert!(small.try_set(MIB) && !small.try_set(2 * MIB));
    drop(unread);
    assert!(small.try_set(2 * MIB));
}

#[tokio::test]
async fn unused_accounts_are_removed() {
    let (_, accounts) = accounts();
    let used = accounts.of(READER);
    for id in 2..10_000 {
        drop(accounts.of(Principal { id, writes: false }));
    }
    assert!(accounts.table.lock().accounts.len() < 100);
    assert!(Arc::ptr_eq(&accounts.of(READER), &used));
}

#[tokio::test]
async fn a_slice_keeps_the_charge_of_its_value() {
    let (_, accounts) = accounts();
    let slice = accounts
        .of(READER)
        .results()
        .attach(MIB, vec![0; MIB].into())
        .slice(..1);
    assert_eq!(accounts.held(), MIB);
    drop(slice);
    assert_eq!(accounts.held(), 0);
}

/// Reads a result of this size, which then takes 10 ms. Returns the number of runs.
async fn read(env: &Env, account: &Arc<Account>, bytes: usize) -> Result<usize> {
    let runs = AtomicUsize::new(0);
    let operation = || async {
        runs.fetch_add(1, Relaxed);
        budget::take(bytes)?;
        assert!(account.held() + ROOM_MIN >= bytes.min(account.bytes_max() / 4 * 3));
        env.sleep(Duration::from_millis(10)).await;
        Ok(runs.load(Relaxed))
    };
    account
        .run_in_room(Expected::Replies(1), Duration::from_secs(1), operation)
        .await
}

#[tokio::test(start_paused = true)]
async fn an_operation_waits_for_room_until_its_deadline() {
    let (env, accounts) = accounts();
    let account = accounts.of(READER);
    let mut unread = account.results();
    unread.force(35 * MIB);
    let began = env.now();
    let for_member = account.run_for_member(9 * MIB, async { budget::take(8 * MIB) });
    assert_eq!(for_member.await.unwrap_err().needed_room(), Some(0));
    assert_eq!(env.now(), began, "a request of another member never waits");
    let refusal = read(&env, &account, 8 * MIB).await.unwrap_err();
    assert_eq!(
        (refusal.kind(), refusal.needed_room()),
        (ErrorKind::Overloaded, None)
    );
    let (waited, ()) = tokio::join!(read(&env, &account, 8 * MIB), async {
        env.sleep(Duration::from_millis(500)).await;
        drop(unread);
    });
    waited.unwrap();
    assert_eq!(account.held(), 0);
}

#[tokio::test(start_paused = true)]
async fn only_a_large_result_is_read_twice() {
    let (env, accounts) = accounts();
    let account = accounts.of(READER);
    for (bytes, runs) in [(100, 1), (300_000, 1), (8 * MIB, 2), (100 * MIB, 2)] {
        assert_eq!(read(&env, &account, bytes).await.unwrap(), runs, "{bytes}");
    }
}

#[tokio::test(start_paused = true)]
async fn small_requests_run_at_once_while_large_ones_wait_in_order() {
    let (env, accounts) = accounts();
    let account = accounts.of(READER);
    let ended = Arc::new(Mutex::new(Vec::new()));
    let sizes = [
        vec![16 * MIB, 16 * MIB, 8 * MIB, 16 * MIB],
        vec![1_000; 1_024],
    ]
    .concat();
    for (number, bytes) in sizes.into_iter().enumerate() {
        let own_env = env.clone();
        let account = Arc::clone(&account);
        let ended = Arc::clone(&ended);
        env.spawn(async move {
            read(&own_env, &account, bytes).await.unwrap();
            ended.lock().push(number);
        });
    }
    env.sleep(Duration::from_millis(15)).await;
    assert_eq!(ended.lock().len(), 1 + 1_024);
    env.sleep(Duration::from_millis(100)).await;
    assert_eq!(ended.lock()[1 + 1_024..], [1, 2, 3]);
}

#[tokio::test]
async fn an_operation_that_may_have_been_applied_does_not_run_again() {
    let (_, accounts) = accounts();
    let account = accounts.of(READER);
    let write = || async { budget::take(8 * MIB).map_err(|error| error.maybe_applied_if(true)) };
    let ended = account.run_in_room(Expected::Nothing, Duration::from_secs(1), write);
    let error = ended.await.unwrap_err();
    assert_eq!((error.maybe_applied(), error.needed_room()), (true, None));
}

#[tokio::test]
async fn a_result_that_outlives_its_request_keeps_the_room() {
    let (_, accounts) = accounts();
    let account = accounts.of(READER);
    let repair = account.run_for_member(MIB, async { budget::outlive(Bytes::new()) });
    let repair = repair.await;
    assert_eq!(account.held(), MIB - ROOM_MIN);
    drop(repair);
    assert_eq!(account.held(), 0);
}

#[tokio::test]
async fn further_reads_of_the_disk_are_charged() {
    let (_, accounts) = accounts();
    let budget = Budget::of(accounts.of(READER));
    let held = Budget::enter(Some(budget), || {
        read_disk(|| (accounts.held(), read_disk(|| accounts.held())))
    });
    assert_eq!((held, accounts.held()), ((0, READ_BYTES), 0));
}

#[tokio::test]
async fn a_full_account_reads_the_disk_on_one_thread_at_a_time() {
    let (_, accounts) = accounts();
    let account = accounts.of(READER);
    let reading = AtomicUsize::new(0);
    let mut unread = account.results();
    unread.force(30 * MIB);
    let read = || {
        assert_eq!(reading.fetch_add(1, Relaxed), 0);
        std::thread::yield_now();
        reading.fetch_sub(1, Relaxed);
    };
    let reads = || {
        Budget::enter(Some(Budget::of(Arc::clone(&account))), || {
            (0..200).for_each(|_| read_disk(read));
        });
    };
    std::thread::scope(|threads| (0..8).for_each(|_| drop(threads.spawn(reads))));
}

#[tokio::test]
async fn many_tasks_of_a_client_get_one_turn_together() {
    let (env, accounts) = accounts();
    let account = accounts.of(READER);
    let done = Arc::new(AtomicUsize::new(0));
    for _ in 0..100 {
        let done = Arc::clone(&done);
        env.spawn(Budget::of(Arc::clone(&account)).run(async move {
            turn().await;
            work(8 * MIB);
            done.fetch_add(1, Relaxed);
        }));
    }
    while done.load(Relaxed) < 100 {
        let before = done.load(Relaxed);
        tokio::task::yield_now().await;
        assert!(done.load(Relaxed) <= before + 1, "{before}, then {done:?}");
    }
}

#[tokio::test]
async fn a_client_has_no_more_connections_than_one_address() {
    let mut settings = Settings::default();
    settings.limits.connections_per_address = 2;
    let accounts = Accounts::new(
        &Env::system(tokio::runtime::Handle::current()).unwrap(),
        &settings,
    );
    let connect = |id| accounts.of(Principal { id, writes: true }).connection();
    let open = [connect(1).unwrap(), connect(1).unwrap()];
    assert_eq!(connect(1).unwrap_err().kind(), ErrorKind::Overloaded);
    connect(2).unwrap();
    drop(open);
    connect(1).unwrap();
}

#[tokio::test]
async fn a_connection_reads_on_ahead_of_the_requests_that_wait_for_a_turn() {
    let (env, accounts) = accounts();
    let account = accounts.of(READER);
    let done = Arc::new(AtomicUsize::new(0));
    for _ in 0..100 {
        let done = Arc::clone(&done);
        env.spawn(Budget::of(Arc::clone(&account)).run(async move {
            turn().await;
            work(8 * MIB);
            done.fetch_add(1, Relaxed);
        }));
    }
    while done.load(Relaxed) < 3 {
        tokio::task::yield_now().await;
    }
    for _ in 0..128 {
        account.turn_to_receive(8 << 10).await;
    }
    assert!(done.load(Relaxed) < 30, "{done:?}");
}
