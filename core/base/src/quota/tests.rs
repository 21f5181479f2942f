//! Tests of quotas and their rooms, on the smallest node.

use std::time::Duration;

use super::*;
use crate::env::SystemClock;

const MIB: usize = 1 << 20;
const WAIT: Duration = Duration::from_secs(1);

fn pool() -> Arc<Pool> {
    let env = Env::new(
        tokio::runtime::Handle::current(),
        Arc::new(SystemClock),
        1,
        String::new(),
    );
    let mut settings = Settings {
        memory_bytes: 16 << 20,
        ..Settings::default()
    };
    settings.tuning.client_requests = 2;
    Pool::new(&env, &settings)
}

async fn largest_room(quota: &Arc<Quota>) -> Result<Room> {
    let mut room = quota.spare_room(Expected::Replies(1));
    while !room.is_largest() {
        room = room.grow(WAIT).await?;
    }
    Ok(room)
}

#[tokio::test]
async fn large_charges_leave_room_for_small_ones_and_for_members() {
    let pool = pool();
    let one = pool.of_client().unwrap();
    let other = pool.of_client().unwrap();
    let mut input = one.input();
    let mut results = one.results();
    input.set(18 * MIB).unwrap();
    assert_eq!(
        input.set(20 * MIB).unwrap_err().kind(),
        ErrorKind::Overloaded
    );
    results.set(19 * MIB).unwrap();
    assert!(!one.results().try_set(MIB) && one.results().try_set(100));
    assert!(!other.input().try_set(8 * MIB) && other.input().try_set(MIB));
    assert!(pool.of_member().input().try_set(9 * MIB));
    drop((input, results));
    assert_eq!((pool.held(), pool.refused()), (0, 1));
}

#[tokio::test]
async fn each_connection_has_its_own_limit_of_requests() {
    let pool = pool();
    let quota = pool.of_client().unwrap();
    let requests = [quota.request().unwrap(), quota.request().unwrap()];
    assert!(quota.request().is_none() && pool.of_client().unwrap().request().is_some());
    drop(requests);
    assert!(quota.request().is_some());
}

#[tokio::test]
async fn idle_connections_and_strangers_take_nothing_from_requests() {
    let pool = pool();
    let mut idle: Vec<_> = std::iter::from_fn(|| pool.of_client().ok())
        .take(10_000)
        .collect();
    assert_eq!(idle.len(), 704);
    let mut stranger = pool.of_stranger().input();
    stranger.force(100 * MIB);
    assert!(idle[0].input().try_set(18 * MIB));
    idle.pop();
    pool.of_client().unwrap();
}

#[tokio::test]
async fn a_slice_keeps_the_charge_of_its_value() {
    let pool = pool();
    let slice = pool
        .of_member()
        .results()
        .attach(MIB, vec![0; MIB].into())
        .slice(..1);
    assert_eq!(pool.held(), MIB);
    drop(slice);
    assert_eq!(pool.held(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_request_waits_for_room_until_its_deadline() {
    let pool = pool();
    let quota = pool.of_client().unwrap();
    let mut unread = quota.results();
    unread.force(35 * MIB);
    assert_eq!(
        largest_room(&quota).await.unwrap_err().kind(),
        ErrorKind::Overloaded
    );
    let (waited, ()) = tokio::join!(largest_room(&quota), async {
        pool.env.sleep(WAIT / 2).await;
        drop(unread);
    });
    waited.unwrap();
    assert_eq!(pool.held(), 0);
}

#[tokio::test(start_paused = true)]
async fn the_rooms_of_clients_leave_one_for_a_member() {
    let pool = pool();
    let _first = largest_room(&pool.of_client().unwrap()).await.unwrap();
    assert!(largest_room(&pool.of_client().unwrap()).await.is_err());
    largest_room(&pool.of_member()).await.unwrap();
}

#[tokio::test]
async fn spare_rooms_take_at_most_a_third_of_the_pool() {
    let pool = pool();
    let rooms: Vec<_> = (0..1_000)
        .map(|_| pool.of_member().spare_room(Expected::Replies(100)))
        .collect();
    assert!(rooms[0].reply_bytes_max() > 1 << 20 && rooms[999].reply_bytes_max() == 4 << 10);
    assert!(pool.held() <= 44 * MIB / 3);
}
