//! Commands that show the state of the cluster.

use std::time::Duration;

use ringkeep::Client;
use ringkeep_store::{ClusterEvent, MemberInfo, ReplicaInfo, Status};
use serde::Serialize;

use super::arguments::{Events, Explain, Ring};
use super::outcome::{Failure, Outcome};
use super::output::{Output, columns};

pub(super) async fn status(client: Client, out: Output) -> Outcome {
    let status = client.status().await?;
    if out.json {
        out.value(&status)?;
    } else {
        out.line(status_lines(&status).join("\n"))?;
    }
    if status.available {
        return Ok(());
    }
    let text = if status.partitions_available < status.partitions {
        format!(
            "{} of {} partitions have a quorum",
            status.partitions_available, status.partitions
        )
    } else {
        "some partitions have a quorum only with a faulty disk".to_owned()
    };
    Err(Failure::Store(ringkeep::Error::new(
        ringkeep::ErrorKind::QuorumUnavailable,
        text,
    )))
}

fn status_lines(status: &Status) -> Vec<String> {
    let heads = [
        "",
        "id",
        "state",
        "address",
        "owns",
        "hints_pending",
        "location",
        "version",
        "phase",
    ]
    .map(str::to_owned);
    let member = |member: &MemberInfo| {
        let [number, id, state, address, owns, pending] = cells(member);
        [
            number,
            id,
            state,
            address,
            owns,
            pending,
            member.location.clone(),
            member.version.clone(),
            member.phase.clone(),
        ]
    };
    let rows: Vec<_> = std::iter::once(heads)
        .chain(status.members.iter().map(member))
        .collect();
    let mut lines = vec![summary(status)];
    lines.extend(columns(&rows));
    lines.extend(status.notes.iter().cloned());
    lines
}

/// Table cells of a member: number, id, state, address, share of the data, pending hints.
pub(super) fn cells(member: &MemberInfo) -> [String; 6] {
    [
        format!("n{}", member.number),
        member.id.clone(),
        member.state.clone(),
        member.address.clone(),
        format!("{:.1}%", member.owns * 100.0),
        member.hints_pending.to_string(),
    ]
}

/// Summarises the health of the cluster in one line.
pub(super) fn summary(status: &Status) -> String {
    let moving = match status.partitions_moving {
        0 => String::new(),
        moving => format!(", {moving} moving"),
    };
    let archive = match (status.archive_lag_ms, status.archive_eventual_lag_ms) {
        (Some(strong_ms), Some(eventual_ms)) => format!(
            ", archive lag {:.1} s (eventual buckets {:.1} s)",
            Duration::from_millis(strong_ms).as_secs_f64(),
            Duration::from_millis(eventual_ms).as_secs_f64()
        ),
        _ => String::new(),
    };
    format!(
        "{}: epoch {}, {} partitions{moving}{archive}",
        status.health, status.epoch, status.partitions
    )
}

/// The members that store a partition, by id.
#[derive(Debug, Serialize)]
struct Placed {
    leader: Option<String>,
    owners: Vec<String>,
}

pub(super) async fn ring(client: Client, out: Output, wanted: &Ring) -> Outcome {
    let bucket = client.bucket(&wanted.bucket);
    let leaders = bucket.leaders().await?.into_iter();
    let ring: Vec<_> = leaders
        .zip(bucket.owners()?)
        .map(|(leader, owners)| Placed { leader, owners })
        .collect();
    if out.json {
        out.value(&ring)?;
        return Ok(());
    }
    let heads = ["partition", "leader", "owners"].map(str::to_owned);
    let mut rows = vec![heads];
    for (partition, placed) in ring.iter().enumerate() {
        let leader = placed.leader.as_deref().unwrap_or("-").to_owned();
        rows.push([partition.to_string(), leader, placed.owners.join(" ")]);
    }
    Ok(out.table(&rows)?)
}

/// Formats an event as text.
pub(super) fn event_line(event: &ClusterEvent) -> String {
    let node = match (event.node_number, &event.node) {
        (Some(number), Some(id)) => format!(" n{number} ({id})"),
        (Some(number), None) => format!(" n{number}"),
        _ => String::new(),
    };
    let detail = if event.detail.is_empty() {
        String::new()
    } else {
        format!(": {}", event.detail)
    };
    format!("{}{node}{detail}", event.kind)
}

pub(super) async fn events(client: Client, out: Output, wanted: &Events) -> Outcome {
    let mut events = client.events().await?;
    for _ in 0..wanted.limit.unwrap_or(u64::MAX) {
        let event = events.next().await?;
        if out.json {
            out.value(&event)?;
        } else {
            out.line(event_line(&event))?;
        }
    }
    Ok(())
}

pub(super) async fn explain(client: Client, out: Output, wanted: &Explain) -> Outcome {
    let explanation = client
        .bucket(&wanted.bucket)
        .explain(wanted.key.clone())
        .await?;
    if out.json {
        out.value(&explanation)?;
        return Ok(());
    }
    out.line(format!(
        "partition {} of epoch {}, by {}",
        explanation.partition, explanation.epoch, explanation.answered_by
    ))?;
    let heads = ["", "role", "state", "holds", "hints_pending"].map(str::to_owned);
    let replica = |replica: &ReplicaInfo| {
        let holds = match (&replica.record, &replica.error) {
            (_, Some(error)) => error.clone(),
            (None, None) => "nothing".to_owned(),
            (Some(held), None) => {
                let more = if held.tombstones > 0 {
                    format!(", {} deletes", held.tombstones)
                } else {
                    String::new()
                };
                format!(
                    "{} values{more}, {} ms old, hash {}",
                    held.values, held.age_ms, held.hash
                )
            }
        };
        let state = if replica.recovering {
            "recovering".to_owned()
        } else {
            replica.state.clone()
        };
        [
            format!("n{}", replica.number),
            replica.role.clone(),
            state,
            holds,
            replica.hints_pending.to_string(),
        ]
    };
    let rows: Vec<_> = std::iter::once(heads)
        .chain(explanation.replicas.iter().map(replica))
        .collect();
    out.table(&rows)?;
    for read in &explanation.reads {
        let why = read
            .reason
            .as_ref()
            .map(|reason| format!(": {reason}"))
            .unwrap_or_default();
        out.line(format!("r={} answers {}{why}", read.r, read.answer))?;
    }
    Ok(())
}
