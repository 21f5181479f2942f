//! Metrics in the text format of Prometheus. `METRICS` lists and explains all metrics of the core. Names
//! follow Prometheus conventions: seconds, and `_total` for counters.

use std::fmt::{Display, Write};

use ringkeep_base::Refusals;
use ringkeep_node::{Node, Operation, OperationLatency, PeerLoad};
use ringkeep_store::{MemberInfo, Status};

use Kind::{Counter, Gauge};

/// Type of a metric.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    /// Only increases until the node restarts.
    Counter,
    /// Can increase and decrease.
    Gauge,
}

/// The metrics of the core: name, type and help text.
const METRICS: [(&str, Kind, &str); 58] = [
    (
        "anti_entropy_bytes",
        Counter,
        "Bytes sent and received to compare replicas",
    ),
    (
        "anti_entropy_compared",
        Counter,
        "Keys that were compared with another owner's",
    ),
    (
        "anti_entropy_equal",
        Counter,
        "Comparisons of replicas that found no difference",
    ),
    (
        "anti_entropy_oldest_ms",
        Gauge,
        "Time since the last complete comparison with other owners, for the replica that has waited longest",
    ),
    (
        "anti_entropy_pulled",
        Counter,
        "Records that comparisons copied to this node",
    ),
    (
        "anti_entropy_pushed",
        Counter,
        "Records that comparisons copied from this node to other owners",
    ),
    (
        "archive_downloaded_bytes",
        Counter,
        "Bytes that this node read from the archive",
    ),
    (
        "archive_downloads",
        Counter,
        "Requests with which this node read from the archive",
    ),
    (
        "archive_eventual_lag_seconds",
        Gauge,
        "Age of the oldest write to an eventual bucket that the archive may lack",
    ),
    (
        "archive_lag_seconds",
        Gauge,
        "Age of the oldest write to a strong bucket that the archive may lack",
    ),
    (
        "archive_uploaded_bytes",
        Counter,
        "Bytes that this node wrote to the archive",
    ),
    (
        "archive_uploads",
        Counter,
        "Requests with which this node wrote to the archive",
    ),
    (
        "background_share",
        Gauge,
        "Share of its time that a node with requests gives to repairs and moves",
    ),
    (
        "cache_bytes",
        Gauge,
        "Bytes of the values in the shards of caches that this node leads",
    ),
    (
        "cache_evictions",
        Counter,
        "Values that this node evicted from caches",
    ),
    (
        "cache_hits",
        Counter,
        "Reads of caches that this node answered with a value",
    ),
    (
        "cache_misses",
        Counter,
        "Reads of caches that this node answered without a value",
    ),
    (
        "clock_lead_ms",
        Gauge,
        "How far this machine's clock is ahead of the cluster's if that exceeds the limit, otherwise 0",
    ),
    (
        "comparisons_pending",
        Gauge,
        "Partitions that this node has to compare with an owner that missed too many writes",
    ),
    (
        "cross_dc_bytes",
        Counter,
        "Bytes sent to other data centres, compressed",
    ),
    (
        "cross_dc_hints_pending",
        Gauge,
        "Keys that still have to be sent to other data centres",
    ),
    (
        "cross_dc_raw_bytes",
        Counter,
        "Bytes sent to other data centres, before compression",
    ),
    (
        "cross_dc_records",
        Counter,
        "Records sent to other data centres",
    ),
    (
        "engine_background_failures",
        Counter,
        "Background writes of the storage engine that failed",
    ),
    (
        "engine_batches_applied",
        Counter,
        "Atomic writes of the storage engine",
    ),
    (
        "engine_damages",
        Counter,
        "Damaged parts of files that were taken out of use",
    ),
    (
        "engine_log_bytes",
        Gauge,
        "Bytes of the storage engine's log",
    ),
    (
        "engine_memory_bytes",
        Gauge,
        "Bytes of the storage engine's memtable",
    ),
    (
        "engine_table_bytes",
        Gauge,
        "Bytes of the storage engine's tables",
    ),
    ("engine_tables", Gauge, "Tables of the storage engine"),
    ("events", Counter, "Events that this node published"),
    (
        "fallback_bytes",
        Gauge,
        "Bytes that this node stores for unavailable owners",
    ),
    (
        "fallback_drained",
        Counter,
        "Fallback replicas that were handed over to their owners",
    ),
    (
        "fallback_replicas",
        Gauge,
        "Fallback replicas that this node stores for unavailable owners",
    ),
    ("gossip_bytes_sent", Counter, "Bytes of gossip sent"),
    ("hints_bytes", Gauge, "Bytes of the keys with pending hints"),
    (
        "hints_collapsed",
        Counter,
        "How often hints were replaced by a comparison of the whole partition, as there were too many",
    ),
    ("hints_delivered", Counter, "Hints that were delivered"),
    (
        "hints_pending",
        Gauge,
        "Keys with pending hints: writes that an owner has missed",
    ),
    (
        "local_reads",
        Counter,
        "Reads that this node answered from its own replica under a lease",
    ),
    (
        "merkle_trees_built",
        Counter,
        "Merkle trees that were built",
    ),
    (
        "merkle_trees_wanted",
        Gauge,
        "Merkle trees that have yet to be built",
    ),
    (
        "move_pulled",
        Counter,
        "Records that this node copied as a new owner of partitions",
    ),
    (
        "partitions_lost",
        Gauge,
        "Partitions that lost all replicas, or had incomplete ones, when members were removed",
    ),
    (
        "partitions_moving",
        Gauge,
        "Partitions that are changing owners",
    ),
    (
        "replicas_damaged",
        Counter,
        "Replicas on this disk that were found damaged",
    ),
    (
        "replicas_held",
        Gauge,
        "Partitions of which this node has a replica",
    ),
    (
        "replicas_out_of_sync",
        Gauge,
        "Replicas that are being compared or moved, and owners that still miss writes",
    ),
    (
        "requests_refused_overloaded",
        Counter,
        "Requests that were refused because too many were in flight",
    ),
    (
        "shards_led",
        Gauge,
        "Partitions of strong buckets that this node leads",
    ),
    (
        "siblings_max",
        Gauge,
        "Largest number of siblings that a write has left on one key since the start of this node",
    ),
    (
        "siblings_written",
        Counter,
        "Writes that left several siblings on a key",
    ),
    (
        "tombstone_gc_pending",
        Gauge,
        "Deleted keys whose tombstones are about to be removed",
    ),
    (
        "tombstone_gc_removed",
        Counter,
        "Deleted keys whose tombstones were removed",
    ),
    (
        "tombstone_gc_truncated",
        Counter,
        "Version vectors that were truncated",
    ),
    (
        "tombstone_gc_waits_for",
        Gauge,
        "Unavailable members that prevent the removal of tombstones",
    ),
    (
        "topology_epoch",
        Gauge,
        "Epoch of the topology that this node uses",
    ),
    (
        "version_in_use",
        Gauge,
        "Version of the protocol and formats that the cluster uses",
    ),
];

/// A metrics response under construction.
#[derive(Default)]
struct Page(String);

impl Page {
    /// Writes the header of a metric and returns its full name.
    fn open(&mut self, name: &str, kind: &str, help: &str) -> String {
        let name = format!("ringkeep_{name}");
        self.write(format_args!(
            "# HELP {name} {help}.\n# TYPE {name} {kind}\n"
        ));
        name
    }

    fn sample(&mut self, name: &str, labels: &str, value: impl Display) {
        let labels = if labels.is_empty() {
            String::new()
        } else {
            format!("{{{labels}}}")
        };
        self.write(format_args!("{name}{labels} {value}\n"));
    }

    fn write(&mut self, text: std::fmt::Arguments<'_>) {
        // Writing to a string cannot fail.
        let _written = self.0.write_fmt(text);
    }

    /// Writes a gauge with one sample per member.
    fn members<T: Display>(
        &mut self,
        name: &str,
        help: &str,
        members: &[MemberInfo],
        value_of: impl Fn(&MemberInfo) -> Option<T>,
    ) {
        let name = self.open(name, "gauge", help);
        for member in members {
            if let Some(value) = value_of(member) {
                self.sample(&name, &format!("member=\"{}\"", member.id), value);
            }
        }
    }
}

/// Returns all metrics of this node and the denied requests of its web server.
pub(super) fn text(node: &Node, status: &Status, refusals: &Refusals) -> String {
    let mut page = Page::default();
    let name = page.open("info", "gauge", "Always 1; the labels identify the node");
    let version = env!("CARGO_PKG_VERSION");
    page.sample(
        &name,
        &format!("id=\"{}\",version=\"{version}\"", node.id()),
        1,
    );
    operations(&mut page, &node.operations());
    cluster(&mut page, status, &node.peer_loads());
    tasks(&mut page, node);
    let mut counted = node.metrics();
    for (name, kind, help) in METRICS {
        let Some(value) = counted.remove(name) else {
            continue;
        };
        let (name, value) = match name.strip_suffix("_ms") {
            Some(name) => (format!("{name}_seconds"), value / 1e3),
            None => (name.to_owned(), value),
        };
        let name = match kind {
            Counter => page.open(&format!("{name}_total"), "counter", help),
            Gauge => page.open(&name, "gauge", help),
        };
        page.sample(&name, "", value);
    }
    let name = page.open(
        "problem",
        "gauge",
        "1 while the node has this problem; its status says what to do",
    );
    for (what, value) in &counted {
        if let Some(kind) = what.strip_prefix("problem_") {
            page.sample(&name, &format!("kind=\"{kind}\""), value);
        }
    }
    let name = page.open(
        "refused_total",
        "counter",
        "Refused connections, requests and messages, by reason",
    );
    for (what, count) in counted {
        if let Some(what) = what.strip_prefix("refused_") {
            page.sample(&name, &format!("reason=\"{what}\""), count);
        }
    }
    for (what, count) in refusals.counts() {
        page.sample(&name, &format!("reason=\"{what}\""), count);
    }
    page.0
}

fn operations(page: &mut Page, operations: &[(Operation, OperationLatency)]) {
    let help =
        "Duration of the operations that this node handled for its application and for clients";
    let name = page.open("operation_duration_seconds", "histogram", help);
    for (operation, latency) in operations {
        for (outcome, taken) in [("done", &latency.done), ("failed", &latency.failed)] {
            let labels = format!("operation=\"{}\",outcome=\"{outcome}\"", operation.name());
            let doublings: Vec<_> = taken.doublings().collect();
            // The last bucket has no upper bound, so it becomes `+Inf`.
            for (bound, seen) in doublings.iter().rev().skip(1).rev() {
                let labels = format!("{labels},le=\"{}\"", bound.as_secs_f64());
                page.sample(&format!("{name}_bucket"), &labels, seen);
            }
            page.sample(
                &format!("{name}_bucket"),
                &format!("{labels},le=\"+Inf\""),
                taken.count(),
            );
            page.sample(&format!("{name}_sum"), &labels, taken.sum().as_secs_f64());
            page.sample(&format!("{name}_count"), &labels, taken.count());
        }
    }
}

fn cluster(page: &mut Page, status: &Status, peers: &[PeerLoad]) {
    let name = page.open("partitions", "gauge", "Partitions of the cluster");
    page.sample(&name, "", status.partitions);
    let help = "Partitions for which this node can reach a quorum";
    let name = page.open("partitions_available", "gauge", help);
    page.sample(&name, "", status.partitions_available);
    let members = &status.members;
    let up = |state: &str| u8::from(matches!(state, "up" | "leaving"));
    let help = "Whether a member is up, as this node sees it";
    page.members("member_up", help, members, |member| Some(up(&member.state)));
    let help = "Share of the default bucket's replicas that a member owns";
    page.members("member_owns_ratio", help, members, |member| {
        Some(member.owns)
    });
    let help =
        "Keys, partitions and fallback replicas that this node still has to hand over to a member";
    page.members("member_hints_pending", help, members, |member| {
        Some(member.hints_pending)
    });
    let peer_of = |number| peers.iter().find(|peer| peer.number == number);
    let help =
        "Operations in flight at a member, as it last reported, rounded up to a power of two";
    page.members("member_load", help, members, |member| {
        peer_of(member.number)?.load
    });
    let help = "How far a member's clock is ahead of this node's";
    #[expect(
        clippy::cast_precision_loss,
        reason = "a clock that is off by ages need not be exact"
    )]
    let ahead = |peer: &PeerLoad| peer.clock_ahead_ms.map(|ms| ms as f64 / 1e3);
    page.members("member_clock_ahead_seconds", help, members, |member| {
        ahead(peer_of(member.number)?)
    });
}

fn tasks(page: &mut Page, node: &Node) {
    let running: Vec<_> = node
        .tasks()
        .into_iter()
        .filter(|task| task.outcome.is_none())
        .collect();
    let name = page.open(
        "tasks_running",
        "gauge",
        "Long operations that are running on this node",
    );
    page.sample(&name, "", running.len());
    let help = "Progress of the slowest long operation from 0 to 1, or 1 if none is running";
    let name = page.open("tasks_progress_ratio", "gauge", help);
    page.sample(
        &name,
        "",
        running.iter().map(|task| task.progress).fold(1.0, f64::min),
    );
}

#[cfg(test)]
mod tests {
    use ringkeep::{Env, Settings};

    use super::*;

    #[tokio::test]
    async fn every_metric_of_the_core_is_served_once_with_its_help() {
        let env = Env::system(tokio::runtime::Handle::current()).unwrap();
        // Only a node with an archive has all metrics.
        let archive = tempfile::tempdir().unwrap();
        let settings = Settings {
            archive: Some(format!("file://{}", archive.path().display())),
            ..Settings::default()
        };
        let node = Node::open(settings, env).await.unwrap();
        node.ready(None).await.unwrap();
        node.wait_archived(None).await.unwrap();
        let known: Vec<_> = METRICS.iter().map(|(name, ..)| *name).collect();
        let counted = node.metrics();
        let labelled = |name: &&str| name.starts_with("refused_") || name.starts_with("problem_");
        let counted: Vec<_> = counted
            .keys()
            .map(String::as_str)
            .filter(|name| !labelled(name))
            .collect();
        assert_eq!(counted, known);
        node.default_bucket().put("k", "v").await.unwrap();
        let text = text(&node, &node.status().await.unwrap(), &Refusals::default());
        assert!(text.contains(
            "ringkeep_operation_duration_seconds_count{operation=\"put\",outcome=\"done\"} 1"
        ));
        let mut opened = std::collections::BTreeSet::new();
        for line in text.lines() {
            if let Some(rest) = line.strip_prefix("# TYPE ") {
                assert!(
                    opened.insert(rest.split(' ').next().unwrap().to_owned()),
                    "{line} occurs twice"
                );
            } else if !line.starts_with('#') {
                let (name, value) = line.rsplit_once(' ').unwrap();
                let name = name.split('{').next().unwrap();
                let whole = ["_bucket", "_sum", "_count"]
                    .iter()
                    .find_map(|end| name.strip_suffix(end));
                assert!(
                    opened.contains(name) || whole.is_some_and(|name| opened.contains(name)),
                    "{line}"
                );
                assert!(value.parse::<f64>().is_ok(), "{line}");
            }
        }
    }
}
