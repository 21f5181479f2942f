//! Checks that dashboards and documentation mention only metrics that exist.

use std::collections::BTreeSet;

use super::talk::{Answer, Served, settings};

/// Returns the metrics of a node with an archive, which serves all of them.
async fn all_metrics() -> Answer {
    let archive = tempfile::tempdir().unwrap();
    let mut settings = settings();
    settings.archive = Some(format!("file://{}", archive.path().display()));
    let served = Served::open(settings).await;
    served.node.ready(None).await.unwrap();
    served.node.wait_archived(None).await.unwrap();
    served.get("/metrics").await
}

/// Returns all metric names in a text.
fn named(text: &str) -> BTreeSet<&str> {
    let word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    text.split(|c| !word(c))
        .filter(|name| name.starts_with("ringkeep_") && !name.ends_with('_'))
        .collect()
}

#[tokio::test]
async fn the_dashboard_and_the_alarms_name_metrics_that_are_served() {
    let metrics = all_metrics().await;
    assert!(
        metrics.head.contains("text/plain; version=0.0.4"),
        "{metrics:?}"
    );
    let served = named(&metrics.body);
    let dashboard = named(include_str!("../../../../docs/grafana.json"));
    let operations = named(include_str!("../../../../docs/OPERATIONS.md"));
    assert!(
        dashboard.len() > 10 && operations.len() > 5,
        "{dashboard:?} {operations:?}"
    );
    let unknown: Vec<_> = dashboard
        .union(&operations)
        .filter(|name| !served.contains(*name))
        .collect();
    assert!(unknown.is_empty(), "no node serves {unknown:?}");
}

#[tokio::test]
async fn the_reference_explains_every_metric_that_is_served() {
    const REFERENCE: &str = include_str!("../../../../docs/METRICS.md");
    let metrics = all_metrics().await;
    let helps = metrics
        .body
        .lines()
        .filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' '));
    let rows: Vec<String> = helps
        .map(|(name, help)| format!("| `{name}` | {help} |"))
        .collect();
    let missing: Vec<&str> = rows
        .iter()
        .map(String::as_str)
        .filter(|row| !REFERENCE.contains(*row))
        .collect();
    assert!(
        missing.is_empty(),
        "docs/METRICS.md lacks these rows:\n{}",
        missing.join("\n")
    );
    let listed = REFERENCE
        .lines()
        .filter(|line| line.starts_with("| `ringkeep_"))
        .count();
    assert_eq!(
        listed,
        rows.len(),
        "docs/METRICS.md has metrics that no node serves"
    );
}
