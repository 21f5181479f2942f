//! Checks that the metrics of docs/OPERATIONS.md raise an alert when members are down and requests fail.

use std::time::Duration;

use super::talk::Served;

#[tokio::test]
async fn metrics_show_dead_members_lost_quorums_and_failed_requests() {
    let ring = Served::ring(3).await;
    let node = &ring[0].node;
    let up = |other: &Served| format!("ringkeep_member_up{{member=\"{}\"}} 1\n", other.node.id());
    let mut healthy = ring[0].get("/metrics").await.body;
    // On a busy machine, a running member can be suspected for a moment.
    while !ring[1..].iter().all(|other| healthy.contains(&up(other))) {
        healthy = ring[0].get("/metrics").await.body;
    }
    assert!(
        healthy.contains("\nringkeep_partitions_available 256\n"),
        "{healthy}"
    );
    let mut alerts = vec!["\nringkeep_partitions_available 0\n".to_owned()];
    for other in &ring[1..] {
        alerts.push(format!(
            "ringkeep_member_up{{member=\"{}\"}} 0\n",
            other.node.id()
        ));
        other.node.kill();
    }
    let put = node
        .default_bucket()
        .put("k", "v")
        .timeout(Duration::from_millis(100));
    put.await.unwrap_err();
    alerts.push("_count{operation=\"put\",outcome=\"failed\"} 1\n".to_owned());
    let deadline = node.env().deadline(Duration::from_secs(60));
    loop {
        let metrics = ring[0].get("/metrics").await.body;
        if alerts.iter().all(|alert| metrics.contains(alert)) {
            return;
        }
        assert!(!deadline.passed(), "{alerts:?} are not all in {metrics}");
        node.env().sleep(Duration::from_millis(20)).await;
    }
}
