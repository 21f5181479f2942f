//! The command `wait`: returns once any one node may stop.

use std::time::Duration;

use futures_util::future::try_join_all;
use ringkeep::{Client, Env, Error, ErrorKind, Result};
use ringkeep_base::Deadline;

use super::cluster::summary;
use super::options::ClientOptions;
use super::outcome::Outcome;
use super::output::{Output, Progress};

/// Time between two polls of the members.
const INTERVAL: Duration = Duration::from_millis(200);
/// Time limit for a member's answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Why the cluster is not healthy yet.
struct Obstacle {
    reason: String,
    /// The repairs and moves that are left, if all members have answered.
    unsettled: Option<u32>,
}

/// Waits until every member says `healthy`. Members that cannot be reached are waited for, too.
pub(super) async fn run(shared: Option<Client>, out: Output, options: &ClientOptions) -> Outcome {
    let env = Env::system(tokio::runtime::Handle::current())?;
    let deadline = options.timeout.map(|timeout| env.deadline(timeout));
    let mut client = shared.clone();
    let mut progress = Progress::new(out);
    let mut unsettled_max = 1;
    loop {
        let Obstacle { reason, unsettled } = match obstacle(&mut client, options).await {
            Ok(None) => break,
            Ok(Some(obstacle)) => obstacle,
            Err(error) if error.retryable() || error.kind() == ErrorKind::Io => Obstacle {
                reason: error.message().to_owned(),
                unsettled: None,
            },
            Err(error) => return Err(error.into()),
        };
        // A new client learns of members that have joined meanwhile.
        if unsettled.is_none()
            && shared.is_none()
            && let Some(old) = client.take()
        {
            let _closed = old.close(None).await;
        }
        let mut share_done = None;
        if let Some(unsettled) = unsettled {
            unsettled_max = unsettled_max.max(unsettled);
            // At least one counts as left, so that the bar is full only when the cluster is healthy.
            share_done =
                Some(f64::from(unsettled_max - unsettled.max(1)) / f64::from(unsettled_max));
        }
        progress.show(share_done, &reason);
        if deadline.is_some_and(Deadline::passed) {
            return Err(Error::new(
                ErrorKind::Timeout,
                format!("the cluster is not healthy: {reason}"),
            )
            .into());
        }
        env.sleep(INTERVAL).await;
    }
    progress.show(Some(1.0), "");
    progress.end();
    if out.json {
        out.value(&serde_json::json!({ "health": "healthy" }))?;
    } else {
        out.line("healthy")?;
    }
    Ok(())
}

/// Asks each member, because the others learn of its problems only by gossip.
async fn obstacle(
    client: &mut Option<Client>,
    options: &ClientOptions,
) -> Result<Option<Obstacle>> {
    let client = match client {
        Some(client) => client,
        None => client.insert(super::connect(options).await?),
    };
    let status = client.status().await?;
    if options.path.is_some() && status.members.len() > 1 {
        return Err(Error::invalid(
            "wait must ask each member, and a directory leads to only one: use --connect",
        ));
    }
    let members = status.members.iter().filter(|member| {
        options.path.is_none() && member.state != "down" && !member.address.is_empty()
    });
    let reports =
        match try_join_all(members.map(|member| client.member_status(&member.id, ANSWER_TIMEOUT)))
            .await
        {
            Ok(reports) => reports,
            // The client may not know a new member yet.
            Err(error) => {
                return Ok(Some(Obstacle {
                    reason: error.message().to_owned(),
                    unsettled: None,
                }));
            }
        };
    let unsettled = reports
        .iter()
        .map(|report| report.unsettled)
        .fold(status.partitions_moving, u32::saturating_add);
    let mut views = std::iter::once(&status).chain(reports.iter().map(|report| &report.cluster));
    let Some(view) = views.find(|view| view.health != "healthy") else {
        return Ok(None);
    };
    let absent = view
        .members
        .iter()
        .find(|member| member.state != "up" && member.state != "leaving");
    let reason = if let Some(member) = absent {
        let name = format!("{} (n{})", member.id, member.number);
        let with_remedy = view.notes.iter().find(|note| note.starts_with(&name));
        with_remedy.map_or_else(|| format!("{name} is {}", member.state), String::clone)
    } else if let Some(note) = view.notes.first() {
        note.clone()
    } else {
        summary(view)
    };
    Ok(Some(Obstacle {
        reason,
        unsettled: Some(unsettled),
    }))
}
