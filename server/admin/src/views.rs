//! The JSON responses. `openapi.json` describes them, and a test compares both.

use std::cmp::Reverse;

use bytes::Bytes;
use ringkeep::{Error, ErrorKind, Node, ReadOptions, Result, ScanOptions};
use ringkeep_base::hex;
use ringkeep_ring::{Consistency, Kind};
use ringkeep_store::{MemberInfo, TaskReport};
use serde::Serialize;
use serde_json::{Value, json};

/// Maximum number of keys that one request for siblings scans. This takes some milliseconds; a large bucket
/// is only sampled.
const LOOKED_AT_MAX: u64 = 1_000;
/// Maximum number of keys with siblings in one response.
const SHOWN_MAX: usize = 20;

/// A member, with what this node has heard from it.
#[derive(Debug, Serialize)]
struct Member {
    #[serde(flatten)]
    info: MemberInfo,
    load: Option<u64>,
    clock_ahead_ms: Option<i64>,
}

/// A long operation.
#[derive(Debug, Serialize)]
struct Task {
    id: String,
    kind: String,
    progress: f64,
    detail: String,
    /// `running`, `done` or `failed`.
    state: &'static str,
    error: Option<String>,
}

impl From<TaskReport> for Task {
    fn from(report: TaskReport) -> Self {
        let (state, error) = match report.outcome {
            None => ("running", None),
            Some(Ok(())) => ("done", None),
            Some(Err(error)) => ("failed", Some(error.to_string())),
        };
        let TaskReport {
            id,
            kind,
            progress,
            detail,
            ..
        } = report;
        Self {
            id: id.to_string(),
            kind,
            progress,
            detail,
            state,
            error,
        }
    }
}

/// Returns the state of the cluster as this node sees it: `Status`, extended by what it has heard from the
/// other members.
pub(super) async fn overview(node: &Node) -> Result<Value> {
    let mut status = node.status().await?;
    let peers = node.peer_loads();
    let member = |info: MemberInfo| {
        let peer = peers.iter().find(|peer| peer.number == info.number);
        let load = peer.and_then(|peer| peer.load);
        let clock_ahead_ms = peer.and_then(|peer| peer.clock_ahead_ms);
        Member {
            info,
            load,
            clock_ahead_ms,
        }
    };
    let members: Vec<_> = std::mem::take(&mut status.members)
        .into_iter()
        .map(member)
        .collect();
    let more = json!({
        "id": node.id(),
        "time_ms": node.env().unix_ms(),
        "version": env!("CARGO_PKG_VERSION"),
        "members": members,
        "tasks": node.tasks().into_iter().map(Task::from).collect::<Vec<_>>(),
    });
    let mut overview = json!(status);
    if let (Value::Object(overview), Value::Object(more)) = (&mut overview, more) {
        overview.extend(more);
    }
    Ok(overview)
}

/// The placement of a bucket's partitions.
#[derive(Debug, Serialize)]
pub(super) struct Ring {
    epoch: u64,
    /// For each partition, the node numbers of the owners, in order of preference.
    owners: Vec<Vec<u32>>,
    /// The node number of each partition's leader. `None` if there is none, as in eventual buckets.
    leaders: Vec<Option<u32>>,
    /// Partitions that are moving to other owners.
    moving: Vec<u16>,
}

pub(super) async fn ring(node: &Node, bucket: &str) -> Result<Ring> {
    let no_cluster = || {
        Error::new(
            ErrorKind::QuorumUnavailable,
            "this node does not belong to a cluster yet: wait, and check its seeds",
        )
    };
    let topology = node.topology().ok_or_else(no_cluster)?;
    let bucket = node.bucket(bucket);
    let owners = bucket.owners()?;
    let leaders = bucket.leaders().await?;
    let number = |id: &String| topology.member_with_id(id).map(|member| member.number.0);
    let moving = topology
        .partition_ids()
        .filter(|partition| !topology.is_at_rest(*partition));
    Ok(Ring {
        epoch: topology.epoch.number,
        owners: owners
            .iter()
            .map(|ids| ids.iter().filter_map(number).collect())
            .collect(),
        leaders: leaders
            .iter()
            .map(|id| id.as_ref().and_then(number))
            .collect(),
        moving: moving.map(|partition| partition.0).collect(),
    })
}

/// The keys with the most siblings among the scanned ones.
#[derive(Debug, Serialize)]
pub(super) struct Siblings {
    bucket: String,
    looked_at: u64,
    /// Last scanned key in hexadecimal, to continue after it. `None` if the scan is complete.
    next: Option<String>,
    keys: Vec<Conflicted>,
}

#[derive(Debug, Serialize)]
struct Conflicted {
    /// The key as text, with invalid UTF-8 replaced.
    key: String,
    key_hex: String,
    siblings: usize,
}

pub(super) async fn siblings(
    node: &Node,
    bucket: &str,
    after: Option<Vec<u8>>,
) -> Result<Siblings> {
    // The next possible key is the last one followed by a zero byte.
    let start = after
        .map(|key| [key.as_slice(), &[0]].concat())
        .unwrap_or_default();
    let read = ReadOptions {
        consistency: Some(Consistency::One),
        ..ReadOptions::default()
    };
    // The keys of strong buckets have no siblings, so none is scanned.
    let is_strong = node
        .buckets()?
        .iter()
        .any(|info| info.name == bucket && info.kind == Kind::Strong);
    let limit = if is_strong { 0 } else { LOOKED_AT_MAX };
    let options = ScanOptions {
        start: start.into(),
        limit: Some(limit),
        read,
        ..Default::default()
    };
    let mut scan = node.bucket(bucket).scan(options);
    // This keeps the pages small.
    scan.limit_replies(u32::MAX);
    let mut looked_at = 0;
    let mut last = Bytes::new();
    let mut keys = Vec::new();
    while let Some(item) = scan.next().await? {
        looked_at += 1;
        // Copy the key, because it shares its memory with a whole page of values.
        last = Bytes::copy_from_slice(&item.key);
        if item.entry.conflicted() {
            keys.push((item.entry.siblings().len(), last.clone()));
            keys.sort_by_key(|(siblings, _)| Reverse(*siblings));
            keys.truncate(SHOWN_MAX);
        }
    }
    let shown = |(siblings, key): (usize, Bytes)| Conflicted {
        key: String::from_utf8_lossy(&key).into_owned(),
        key_hex: hex::encode(&key),
        siblings,
    };
    Ok(Siblings {
        bucket: bucket.to_owned(),
        looked_at,
        next: (looked_at == LOOKED_AT_MAX).then(|| hex::encode(&last)),
        keys: keys.into_iter().map(shown).collect(),
    })
}
