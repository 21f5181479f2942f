//! Moving partitions that contain data, on real nodes on loopback. Nodes join, leave, are replaced, or are
//! killed during a move. Clients keep reading and writing, and no acknowledged write is lost.

use crate::TIMEOUT;
use ringkeep::{AdminOperation, ErrorKind};
use ringkeep_base::settings::Settings;
use ringkeep_base::{BucketId, NodeNumber, PartitionId};
use ringkeep_node::internal;
use ringkeep_ring::{BucketSettings, Location, Replicas};
use ringkeep_testing::Logged;
use world::{
    Harm, Load, all_there, fill, harmed_in_the_middle, has_moved, is_told, is_whole, replicas,
    settings, start, until, within,
};

#[cfg(test)]
mod world {
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    use crate::TIMEOUT;
    use ringkeep::{Bucket, Env, ErrorKind, Node, Result, ScanOptions};
    use ringkeep_base::BucketId;
    use ringkeep_base::settings::Settings;
    use ringkeep_ring::{BucketChanges, Replicas};
    use ringkeep_testing::{Cluster, ClusterOptions};

    const KEYS: usize = 200;

    pub(super) fn env() -> Env {
        Env::system(tokio::runtime::Handle::current()).unwrap()
    }

    /// Waits for a future, up to `TIMEOUT`.
    pub(super) async fn within<T>(wanted: impl Future<Output = T>) -> Result<T> {
        env().deadline(TIMEOUT).limit(wanted).await
    }

    pub(super) fn settings() -> Settings {
        Settings {
            partitions: 32,
            ..crate::eventual()
        }
    }

    pub(super) async fn start(size: usize) -> Cluster {
        let options = ClusterOptions {
            size,
            settings: settings(),
            ..crate::eventual_cluster()
        };
        Cluster::start(options).await.unwrap()
    }

    /// Writes `KEYS` keys and returns their values.
    pub(super) async fn fill(kv: &Bucket) -> BTreeMap<String, String> {
        let mut written = BTreeMap::new();
        for at in 0..KEYS {
            let key = format!("key:{at}");
            let value = format!("first:{at}");
            kv.put(key.clone(), value.clone()).await.unwrap();
            written.insert(key, value);
        }
        written
    }

    pub(super) async fn all_there(kv: &Bucket, written: &BTreeMap<String, String>, r: u32) {
        for (key, value) in written {
            let found = kv
                .get(key.clone())
                .r(r)
                .await
                .unwrap_or_else(|error| panic!("{key}: {error}"));
            let found = found.map(|bytes| String::from_utf8(bytes.to_vec()).unwrap());
            assert_eq!(found.as_deref(), Some(value.as_str()), "{key}");
        }
        let mut scan = kv.scan(ScanOptions {
            prefix: "key:".into(),
            ..ScanOptions::default()
        });
        let mut listed = 0;
        while scan.next().await.unwrap().is_some() {
            listed += 1;
        }
        assert!(listed >= written.len(), "{listed}");
    }

    pub(super) async fn until(what: &str, mut is: impl FnMut() -> bool) {
        let looked = async {
            while !is() {
                env().sleep(Duration::from_millis(10)).await;
            }
        };
        assert!(within(looked).await.is_ok(), "{what}");
    }

    /// A client that writes and reads its own keys in a loop.
    pub(super) struct Load {
        ended: Arc<AtomicBool>,
        task: tokio::task::JoinHandle<(BTreeMap<String, String>, usize, Vec<String>)>,
    }

    impl Load {
        pub(super) fn start(kv: Bucket) -> Self {
            let ended = Arc::<AtomicBool>::default();
            let stop = Arc::clone(&ended);
            let task = tokio::runtime::Handle::current().spawn(async move {
                let mut written = BTreeMap::new();
                let mut count = 0;
                let mut failures = Vec::new();
                while !stop.load(Ordering::Acquire) {
                    let (key, value) =
                        (format!("key:load:{}", count % 50), format!("value:{count}"));
                    match kv.put(key.clone(), value.clone()).await {
                        Ok(_) => drop(written.insert(key.clone(), value)),
                        // The write may have been applied, so the value of the key is unknown.
                        Err(error) => {
                            written.remove(&key);
                            failures.push(format!("put {key}: {error}"));
                        }
                    }
                    count += 1;
                    if let Some(value) = written.get(&key) {
                        match kv.get(key.clone()).await {
                            Ok(found) => {
                                assert_eq!(found.as_deref(), Some(value.as_bytes()), "{key}");
                            }
                            Err(error) if error.kind() == ErrorKind::Internal => panic!("{error}"),
                            Err(error) => failures.push(format!("get {key}: {error}")),
                        }
                    }
                    tokio::task::yield_now().await;
                }
                (written, count, failures)
            });
            Self { ended, task }
        }

        /// Stops the client. Returns the values of its keys, and the operations that failed.
        pub(super) async fn end(self) -> (BTreeMap<String, String>, Vec<String>) {
            self.ended.store(true, Ordering::Release);
            let (written, count, failures) = self.task.await.unwrap();
            assert!(count > 0);
            (written, failures)
        }
    }

    /// Changes the replica count of a bucket.
    pub(super) fn replicas(n: u8) -> BucketChanges {
        BucketChanges {
            n: Some(Replicas::Count(n)),
            ..BucketChanges::default()
        }
    }

    /// Waits until a node reports a member in this state.
    pub(super) async fn is_told(node: &Node, id: &str, state: &str) {
        let reported = async {
            loop {
                let members = node.status().await.unwrap().members;
                if members
                    .iter()
                    .any(|member| member.id == id && member.state == state)
                {
                    return;
                }
                env().sleep(Duration::from_millis(10)).await;
            }
        };
        within(reported).await.unwrap();
    }

    /// Whether nothing is moving, there are this many members, and every partition has all its owners.
    pub(super) fn is_whole(cluster: &Cluster, index: usize, members: usize) -> bool {
        let Some(topology) = cluster.node(index).unwrap().topology() else {
            return false;
        };
        let owners = |partition| {
            topology
                .owners(partition, &topology.buckets[&BucketId(0)])
                .len()
        };
        topology.members.len() == members
            && !topology.move_plan().is_moving()
            && topology
                .partition_ids()
                .all(|partition| owners(partition) == members.min(3))
    }

    pub(super) async fn has_moved(cluster: &Cluster, members: usize) {
        let whole =
            |index: usize| cluster.node(index).is_err() || is_whole(cluster, index, members);
        let nodes = cluster.nodes().len();
        until("the moves end", || (0..nodes).all(whole)).await;
    }

    /// A fault of a node during a move.
    #[derive(Clone, Copy)]
    pub(super) enum Harm {
        Killed,
        KilledTwice,
        CutOff,
    }

    /// Starts a join and causes a fault while partitions move. Ends the fault once clients have
    /// worked without the node.
    pub(super) async fn harmed_in_the_middle(victim: usize, harm: Harm) {
        let mut cluster = start(3).await;
        let written = fill(&cluster.node(2).unwrap().default_bucket()).await;
        let joined = cluster.join(settings()).await.unwrap();
        assert_eq!(joined, 3);
        let seen = cluster.node(2).unwrap();
        until("a move begins", || seen.moving().unwrap() > 0).await;
        match harm {
            Harm::Killed => cluster.kill(victim).await.unwrap(),
            Harm::KilledTwice => {
                cluster.kill(victim).await.unwrap();
                cluster.restart(victim).await.unwrap();
                assert!(seen.moving().unwrap() > 0, "the move has not ended yet");
                cluster.kill(victim).await.unwrap();
            }
            Harm::CutOff => cluster.partition(&[vec![victim]]).unwrap(),
        }
        // Data stays available at every stage of a move.
        let kv = seen.default_bucket();
        for (key, value) in &written {
            let found = kv.get(key.clone()).await.unwrap();
            assert_eq!(found.as_deref(), Some(value.as_bytes()), "{key}");
        }
        for at in 0..50 {
            let key = format!("meanwhile:{at}");
            while let Err(error) = kv.put(key.clone(), "value").await {
                assert!(error.maybe_applied(), "{error}");
            }
        }
        match harm {
            Harm::CutOff => cluster.heal(),
            _ => cluster.restart(victim).await.unwrap(),
        }
        has_moved(&cluster, 4).await;
        cluster.settle(TIMEOUT).await.unwrap();
        all_there(&kv, &written, 3).await;
        for at in 0..50 {
            assert!(
                kv.get(format!("meanwhile:{at}"))
                    .r(3)
                    .await
                    .unwrap()
                    .is_some()
            );
        }
        cluster.close().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fourth_node_joins_three_with_data_and_nothing_is_lost_or_unavailable() {
    let mut cluster = start(3).await;
    let written = fill(&cluster.node(0).unwrap().default_bucket()).await;
    let load = Load::start(cluster.node(1).unwrap().default_bucket());
    let joined = cluster.join(settings()).await.unwrap();
    has_moved(&cluster, 4).await;
    let (loaded, failures) = load.end().await;
    assert_eq!(failures, Vec::<String>::new());
    let topology = cluster.node(0).unwrap().topology().unwrap();
    let member = topology
        .member_with_id(&cluster.node(joined).unwrap().id())
        .unwrap();
    assert_eq!(topology.share(member.number), 0.25);
    let all = written.into_iter().chain(loaded).collect();
    cluster.settle(TIMEOUT).await.unwrap();
    all_there(&cluster.node(joined).unwrap().default_bucket(), &all, 3).await;
    // No node keeps copies of partitions that moved away from it.
    let held: f64 = cluster
        .nodes()
        .iter()
        .flatten()
        .map(|node| node.metrics()["replicas_held"])
        .sum();
    assert!(held <= f64::from(topology.partitions * 3), "{held} copies");
    cluster.close().await.unwrap();
}

fn leave_of(id: &str) -> AdminOperation {
    AdminOperation::Leave {
        node_id: Some(id.to_owned()),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_leaves_hands_over_what_it_holds_and_is_refused_afterwards() {
    let cluster = start(4).await;
    let written = fill(&cluster.node(0).unwrap().default_bucket()).await;
    let load = Load::start(cluster.node(1).unwrap().default_bucket());
    let leaver = cluster.node(3).unwrap();
    let leave = leaver
        .start_task(AdminOperation::Leave { node_id: None })
        .await
        .unwrap();
    leave.wait(Some(TIMEOUT)).await.unwrap();
    assert_eq!(
        leaver
            .default_bucket()
            .get("key:0")
            .await
            .unwrap_err()
            .kind(),
        ErrorKind::Closed
    );
    cluster.kill(3).await.unwrap();
    has_moved(&cluster, 3).await;
    let (loaded, failures) = load.end().await;
    assert_eq!(failures, Vec::<String>::new());
    let all = written.into_iter().chain(loaded).collect();
    all_there(&cluster.node(2).unwrap().default_bucket(), &all, 3).await;
    let again = cluster
        .node(0)
        .unwrap()
        .start_task(leave_of(&leaver.id()))
        .await
        .unwrap_err();
    assert_eq!(again.kind(), ErrorKind::InvalidArgument, "{again}");
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_move_if_two_members_are_in_one_zone() {
    let cluster = start(4).await;
    let node = cluster.node(3).unwrap();
    let written = fill(&node.default_bucket()).await;
    let here = [0, 1].map(|index| cluster.node(index).unwrap().id());
    let both = |owners: &Vec<String>| here.iter().all(|id| owners.contains(id));
    assert!(
        node.ring().unwrap().iter().any(both),
        "at first, each member has its own zone"
    );
    let load = Load::start(node.default_bucket());
    for id in &here {
        let zone = Some(Location::parse("zone").unwrap());
        within(node.alter_member(id, None, zone))
            .await
            .unwrap()
            .unwrap();
    }
    has_moved(&cluster, 4).await;
    let (loaded, failures) = load.end().await;
    assert_eq!(failures, Vec::<String>::new());
    assert!(
        !node.ring().unwrap().iter().any(both),
        "no key has two of its owners in one zone"
    );
    cluster.settle(TIMEOUT).await.unwrap();
    all_there(
        &node.default_bucket(),
        &written.into_iter().chain(loaded).collect(),
        3,
    )
    .await;
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn no_write_is_lost_if_the_new_owner_is_killed_during_a_move() {
    harmed_in_the_middle(3, Harm::Killed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_write_is_lost_if_the_new_owner_is_killed_twice_during_a_move() {
    harmed_in_the_middle(3, Harm::KilledTwice).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_write_is_lost_if_the_driver_is_isolated_during_a_move() {
    harmed_in_the_middle(0, Harm::CutOff).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_write_is_lost_if_the_driver_is_killed_during_a_move() {
    harmed_in_the_middle(0, Harm::Killed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_write_is_lost_if_an_old_owner_is_killed_during_a_move() {
    harmed_in_the_middle(1, Harm::Killed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_operators_at_once_do_no_harm() {
    let mut cluster = start(5).await;
    let written = fill(&cluster.node(0).unwrap().default_bucket()).await;
    let (one, other) = (cluster.node(1).unwrap(), cluster.node(2).unwrap());
    let (third, fourth) = (cluster.node(3).unwrap(), cluster.node(4).unwrap());
    let (first, second, again) = tokio::join!(
        one.start_task(leave_of(&third.id())),
        other.start_task(leave_of(&fourth.id())),
        other.start_task(leave_of(&third.id()))
    );
    assert!(
        second.is_ok() && (first.is_ok() || again.is_ok()),
        "{first:?} {second:?} {again:?}"
    );
    let joined = cluster.join(settings()).await.unwrap();
    let left = |index: usize| cluster.node(index).unwrap().topology().unwrap();
    until("both left", || {
        left(0).members.len() == 4 && !left(0).move_plan().is_moving()
    })
    .await;
    cluster.kill(3).await.unwrap();
    cluster.kill(4).await.unwrap();
    has_moved(&cluster, 4).await;
    all_there(&cluster.node(joined).unwrap().default_bucket(), &written, 3).await;
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ring_is_whole_again_once_a_lost_node_is_removed() {
    let cluster = start(4).await;
    let written = fill(&cluster.node(0).unwrap().default_bucket()).await;
    let lost = cluster.node(2).unwrap().id();
    cluster.kill(2).await.unwrap();
    let operator = cluster.node(0).unwrap();
    assert_eq!(
        operator.remove("nobody", false).await.unwrap_err().kind(),
        ErrorKind::InvalidArgument
    );
    operator.remove(&lost, false).await.unwrap();
    has_moved(&cluster, 3).await;
    all_there(&operator.default_bucket(), &written, 3).await;
    // If it comes back, it is rejected with the reason.
    let back = cluster.restart(2).await;
    let refused = |error: &ringkeep::Error| error.message().contains("removed");
    match back {
        Err(error) => assert!(refused(&error), "{error}"),
        Ok(()) => {
            let node = cluster.node(2).unwrap();
            let kv = node.default_bucket();
            let turned_away = async {
                while kv.get("key:0").await.is_ok() {
                    tokio::task::yield_now().await;
                }
            };
            within(turned_away).await.unwrap();
        }
    }
    assert!(is_whole(&cluster, 0, 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_takes_the_places_of_a_lost_one() {
    let mut cluster = start(4).await;
    let written = fill(&cluster.node(0).unwrap().default_bucket()).await;
    let before = cluster.node(0).unwrap().topology().unwrap();
    let lost = cluster.node(3).unwrap().id();
    let old = before.member_with_id(&lost).unwrap().number;
    cluster.kill(3).await.unwrap();
    let replacing = Settings {
        replace: Some(lost.clone()),
        ..settings()
    };
    let joined = cluster.join(replacing).await.unwrap();
    has_moved(&cluster, 4).await;
    let after = cluster.node(0).unwrap().topology().unwrap();
    let new = after
        .member_with_id(&cluster.node(joined).unwrap().id())
        .unwrap()
        .number;
    for partition in before.partition_ids() {
        let expected: Vec<_> = before
            .preference(partition)
            .into_iter()
            .map(|node| if node == old { new } else { node })
            .collect();
        assert_eq!(after.preference(partition).into_vec(), expected);
    }
    all_there(&cluster.node(joined).unwrap().default_bucket(), &written, 3).await;
    cluster.close().await.unwrap();
}

/// On one thread, because `Logged` records only the thread of the test.
#[tokio::test]
async fn the_replacement_of_a_lost_member_is_in_the_audit_log() {
    let logged = Logged::here();
    let mut cluster = start(3).await;
    let lost = cluster.node(2).unwrap().id();
    cluster.kill(2).await.unwrap();
    let joined = cluster
        .join(Settings {
            replace: Some(lost.clone()),
            ..settings()
        })
        .await
        .unwrap();
    let action = format!("replace {lost} by {}", cluster.node(joined).unwrap().id());
    let lines = logged.with(&action);
    let parts = ["ringkeep::audit", " done", "by=127.0.0.1:"];
    assert!(
        lines
            .iter()
            .any(|line| parts.iter().all(|part| line.contains(part))),
        "{lines:?}"
    );
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_replica_count_can_change_under_load_while_a_node_joins() {
    let mut cluster = start(5).await;
    let operator = cluster.node(0).unwrap();
    operator
        .create_bucket(BucketSettings::eventual("other", Replicas::Count(3)))
        .await
        .unwrap();
    let kv = operator.bucket("other");
    let written = fill(&kv).await;
    let load = Load::start(cluster.node(1).unwrap().bucket("other"));
    operator.alter_bucket("other", replicas(5)).await.unwrap();
    assert!(
        operator.moving().unwrap() > 0 && operator.status().await.unwrap().partitions_moving > 0
    );
    let joined = cluster.join(settings()).await.unwrap();
    has_moved(&cluster, 6).await;
    cluster.settle(TIMEOUT).await.unwrap();
    all_there(&cluster.node(joined).unwrap().bucket("other"), &written, 5).await;
    assert_eq!(kv.put("wide", "value").w(5).await.unwrap().owners(), 5);

    // A majority of five acknowledged each write. The only owner that remains must have them all.
    operator.alter_bucket("other", replicas(1)).await.unwrap();
    let many = operator
        .alter_bucket("other", replicas(8))
        .await
        .unwrap_err();
    assert_eq!(many.kind(), ErrorKind::InvalidArgument, "{many}");
    has_moved(&cluster, 6).await;
    let (loaded, failures) = load.end().await;
    assert_eq!(failures, Vec::<String>::new());
    let all = written.into_iter().chain(loaded).collect();
    all_there(&kv, &all, 1).await;
    assert_eq!(kv.put("narrow", "value").await.unwrap().owners(), 1);
    // Some nodes still own these partitions for the default bucket. They must delete
    // this bucket's records there.
    let clean = || {
        cluster
            .nodes()
            .iter()
            .flatten()
            .all(|node| internal::leftover_copies(node).unwrap() == Some(0))
    };
    until("the node has dropped the partitions of others", clean).await;
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn leaving_and_resizing_keep_quorums_while_a_member_is_down() {
    let cluster = start(3).await;
    let stays = cluster.node(0).unwrap();
    let leaver = cluster.node(1).unwrap();
    let written = fill(&stays.default_bucket()).await;
    cluster.kill(2).await.unwrap();
    let lost = stays.topology().unwrap().members[&NodeNumber(3)].id.clone();
    is_told(&leaver, &lost, "down").await;
    let refused = within(leaver.start_task(leave_of(&leaver.id())))
        .await
        .unwrap()
        .unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::QuorumUnavailable, "{refused}");
    assert!(refused.message().contains("restart or remove"), "{refused}");
    // With two owners, a majority needs both. So partitions whose next owners include the dead
    // member must not move yet.
    stays.alter_bucket("default", replicas(2)).await.unwrap();
    let topology = stays.topology().unwrap();
    let bucket_settings = &topology.buckets[&BucketId(0)];
    let waits = |partition| {
        topology
            .replica_set(partition, bucket_settings)
            .following()
            .contains(&NodeNumber(3))
    };
    let waiting = topology
        .partition_ids()
        .filter(|partition| waits(*partition))
        .count();
    let moved = || {
        let now = stays.topology().unwrap();
        let two = |partition: &PartitionId| {
            now.replica_set(*partition, &now.buckets[&BucketId(0)])
                .present()
                .len()
                == 2
        };
        now.partition_ids().filter(two).count()
    };
    until("the others move", || {
        moved() + waiting == topology.partition_ids().count()
    })
    .await;
    assert!(waiting > 0);
    for (key, value) in &written {
        let found = stays.default_bucket().get(key.clone()).await.unwrap();
        assert_eq!(found.as_deref(), Some(value.as_bytes()), "{key}");
    }
    cluster.restart(2).await.unwrap();
    until("the rest moves", || stays.moving().unwrap() == 0).await;
    all_there(&leaver.default_bucket(), &written, 2).await;
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_dies_while_it_leaves_is_down_and_the_cluster_not_healthy() {
    let cluster = start(4).await;
    fill(&cluster.node(0).unwrap().default_bucket()).await;
    let node = cluster.node(0).unwrap();
    let leaver = cluster.node(3).unwrap().id();
    node.start_task(leave_of(&leaver)).await.unwrap();
    cluster.kill(3).await.unwrap();
    is_told(&node, &leaver, "down").await;
    assert_eq!(node.status().await.unwrap().health, "degraded");
    cluster.close().await.unwrap();
}
