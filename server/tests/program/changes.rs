//! Tests commands that reconfigure a cluster: the capacity of a member, the data centres of a bucket, and
//! clearing a bucket.

use crate::cli::{contains, progress};
use crate::serving::Serving;

#[test]
fn a_member_is_given_a_larger_share_and_another_place() {
    let first = Serving::start(&["--create", "--location", "cloud/eu/a"]);
    let others = ["cloud/eu/b", "cloud/eu/c", "cloud/eu/d"]
        .map(|location| Serving::start(&["--seeds", &first.address, "--location", location]));
    first.until_healthy(4);
    let id = others[2].id.as_str();
    let altered = [
        "cluster",
        "alter",
        id,
        "--capacity",
        "3",
        "--location",
        "cloud/eu/e",
    ];
    contains(&first.run(&altered).ok(), &["alter done"]);
    // With three replicas on four members, each owns a quarter of the data, and none can own more than a
    // third.
    let holds_more = |_| {
        let status = first.run(&["status", "--json"]).json();
        let member = &status["members"][3];
        member["location"] == "cloud/eu/e" && member["owns"].as_f64() > Some(0.3)
    };
    assert!((0..2_000).any(holds_more), "{:?}", first.run(&["status"]));
    contains(
        &first
            .run(&["cluster", "alter", id, "--location", "cloud/us/a"])
            .ok(),
        &["alter done"],
    );
    // The first replicas go to different data centres, so the only member there owns one replica of each
    // partition.
    let holds_again = |_| {
        let status = first.run(&["status", "--json"]).json();
        let member = &status["members"][3];
        member["location"] == "cloud/us/a" && member["owns"].as_f64() > Some(0.3)
    };
    assert!((0..2_000).any(holds_again), "{:?}", first.run(&["status"]));
    let alone = Serving::start(&["--create", "--location", "cloud/eu/a"]);
    alone.run(&["put", "k", "v"]).ok();
    let refused = alone.run(&["cluster", "alter", &alone.id, "--location", "cloud/us/a"]);
    assert_eq!(refused.code, 2, "{refused:?}");
    contains(&refused.err, &["last node"]);
    assert_eq!(
        first.run(&["cluster", "alter", id]).code,
        2,
        "the command names no change"
    );
}

#[test]
fn a_bucket_has_its_owners_in_the_data_centres_that_it_names() {
    let node = Serving::start(&["--create", "--location", "cloud/eu/a"]);
    let geo = [
        "buckets",
        "create",
        "geo",
        "--kind",
        "eventual",
        "-n",
        "eu=2",
        "-w",
        "each_quorum",
    ];
    node.run(&geo).ok();
    assert_eq!(node.run(&["buckets", "--json"]).json()[1]["n"]["eu"], 2);
    node.run(&["put", "k", "v", "-b", "geo"]).ok();
    for bad in ["us=1", "eu=1,2", "eu=many"] {
        let refused = node.run(&["buckets", "create", "other", "-n", bad]);
        assert_eq!(refused.code, 2, "{bad}: {refused:?}");
    }
}

#[test]
fn a_bucket_is_cleared_and_stays_with_its_rules() {
    let node = Serving::start(&["--create"]);
    node.run(&["buckets", "create", "carts", "--ttl", "1h"])
        .ok();
    node.run(&["put", "k", "v"]).ok();
    for key in ["a", "b"] {
        node.run(&["put", key, "v", "-b", "carts"]).ok();
    }
    assert_eq!(
        node.run(&["buckets", "clear", "carts"]).ok(),
        "2 keys deleted\n"
    );
    assert_eq!(node.run(&["keys", "scan", "-b", "carts"]).ok(), "");
    assert_eq!(
        node.run(&["get", "k"]).ok(),
        "v",
        "other buckets keep their keys"
    );
    let again = node.run(&["buckets", "clear", "carts", "--json"]).json();
    assert_eq!(
        (&again["done"], &again["keys"]),
        (&"clear".into(), &0.into())
    );
    assert_eq!(
        node.run(&["buckets", "--json"]).json()[1]["ttl_ms"],
        3_600_000
    );
    node.fill("carts", 600);
    let known = progress(&node, &["buckets", "clear", "carts"]);
    assert!(known.is_sorted(), "{known:?}");
    let nowhere = node.run(&["buckets", "clear", "nowhere", "--timeout", "10s"]);
    assert_eq!(
        (nowhere.code, nowhere.err.lines().count()),
        (2, 1),
        "{nowhere:?}"
    );
    contains(&nowhere.err, &["\"nowhere\" does not exist"]);
}

#[test]
fn wait_returns_once_any_node_may_stop() {
    let first = Serving::start(&["--create"]);
    first.run(&["put", "k", "v"]).ok();
    let mut others = [(); 2].map(|()| Serving::start(&["--seeds", &first.address]));
    assert_eq!(first.run(&["wait"]).ok(), "healthy\n");
    assert_eq!(
        first.run(&["status", "--json"]).json()["partitions_moving"],
        0
    );
    others[0].terminate();
    let refused = first.run(&["wait", "--timeout", "1s"]);
    assert!(
        refused.code == 4 && refused.err.contains("not healthy"),
        "{refused:?}"
    );
}

#[test]
fn an_ephemeral_node_leaves_through_its_directory() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().to_str().unwrap();
    let first = Serving::start(&["--create"]);
    assert_eq!(
        first.run(&["cluster", "leave", "--path", path]).code,
        2,
        "no node has the directory"
    );
    first.run(&["put", "k", "v"]).ok();
    let mut second = Serving::start(&[
        "--seeds",
        &first.address,
        "--path",
        path,
        "--set",
        "ephemeral=true",
    ]);
    first.until_healthy(2);
    assert!(
        first
            .run(&["cluster", "leave", "--path", path])
            .ok()
            .contains("leave done")
    );
    first.until_healthy(1);
    assert!(
        first
            .run(&["cluster", "leave", "--path", path])
            .ok()
            .contains("not a member")
    );
    assert_eq!(second.terminate(), Some(0));
    assert_eq!(first.run(&["get", "k"]).ok(), "v");
}
