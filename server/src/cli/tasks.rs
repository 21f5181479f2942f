//! Follows long operations (tasks). They run on a member and continue if nobody follows them.

use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::Args;
use ringkeep::{Client, Env, Error, ErrorKind, Settings};
use ringkeep_base::Deadline;
use ringkeep_ring::Location;
use ringkeep_store::{AdminOperation, Task, driver_of};
use serde_json::json;

use super::options::ClientOptions;
use super::outcome::Outcome;
use super::output::{Output, Progress, complain, printable};

/// Polling interval for progress.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Args, Debug)]
pub(super) struct Alter {
    /// Member id, as shown by `status`.
    pub(super) id: String,
    /// Relative capacity: a member with 2 gets twice as much data as one with 1, the default.
    #[arg(long, value_name = "NUMBER", required_unless_present = "location")]
    pub(super) capacity: Option<f64>,
    /// New location: cloud/region/zone. If the data centre changes, the member's data moves too.
    #[arg(long, value_name = "PATH")]
    pub(super) location: Option<String>,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

#[derive(Args, Debug)]
pub(super) struct Member {
    /// Member id, as shown by `status`.
    pub(super) id: String,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

#[derive(Args, Debug)]
pub(super) struct Leave {
    /// Member id, as shown by `status`. Without it, the ephemeral node in --path leaves.
    #[arg(required_unless_present = "path")]
    pub(super) id: Option<String>,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

#[derive(Args, Debug)]
pub(super) struct Remove {
    #[command(flatten)]
    pub(super) member: Member,
    /// Remove the member even if it is up or if data is lost.
    #[arg(long)]
    pub(super) force: bool,
    /// Do not ask after showing the plan.
    #[arg(short, long)]
    pub(super) yes: bool,
}

/// Limits how long a command follows an operation.
struct WaitLimit(Option<Deadline>);

impl WaitLimit {
    fn new(env: &Env, patience: Option<Duration>) -> Self {
        Self(patience.map(|patience| env.deadline(patience)))
    }

    /// Returns an error once the time limit has passed. The operation continues.
    fn check(&self, what: &str, progress: f64) -> Outcome {
        if self.0.as_ref().is_none_or(|deadline| !deadline.passed()) {
            return Ok(());
        }
        let done = (progress * 100.0).floor();
        let text = format!(
            "{what} is at {done} % and continues in the background; `ringkeep status` shows its progress"
        );
        Err(Error::new(ErrorKind::Timeout, text)
            .maybe_applied_if(true)
            .into())
    }
}

/// Shows the progress of a task until it has ended or the time limit has passed.
pub(super) async fn follow(task: Task, out: Output, patience: Option<Duration>) -> Outcome {
    wait(&task, out, patience).await?;
    let report = task.report();
    done(out, &report.kind, &report.detail)
}

/// Like `follow`, but prints nothing to standard output.
pub(super) async fn wait(task: &Task, out: Output, patience: Option<Duration>) -> Outcome {
    let mut progress = Progress::new(out);
    let env = Env::system(tokio::runtime::Handle::current())?;
    let patience = WaitLimit::new(&env, patience);
    loop {
        let ended = task.wait(Some(POLL_INTERVAL)).await;
        let report = task.report();
        progress.show(Some(report.progress), &report.detail);
        if report.outcome.is_none()
            && ended
                .as_ref()
                .is_err_and(|error| error.kind() == ErrorKind::Timeout)
        {
            patience.check(&report.kind, report.progress)?;
            continue;
        }
        progress.end();
        return Ok(ended?);
    }
}

pub(super) fn done(out: Output, kind: &str, detail: &str) -> Outcome {
    if out.json {
        out.value(&json!({ "done": kind, "detail": detail }))?;
    } else {
        out.line(format!(
            "{kind} done{}{detail}",
            if detail.is_empty() { "" } else { ": " }
        ))?;
    }
    Ok(())
}

/// Lets a member hand over its data and leave.
pub(super) async fn leave(client: Client, out: Output, leave: Leave) -> Outcome {
    let node_id = match leave.id {
        Some(id) => id,
        None => {
            // Connects to the socket, whose node then tells its id.
            let status = client.status().await?;
            let id = client.relay().map(|hello| hello.id).unwrap_or_default();
            if !status.members.iter().any(|member| member.id == id) {
                return done(out, "leave", "this node is not a member");
            }
            driver_of(&client)
                .refresh(client.env().deadline(Settings::default().timeout()))
                .await?;
            let may_be_permanent = match client.topology() {
                Some(topology) => topology
                    .member_with_id(&id)
                    .is_some_and(|member| !member.ephemeral),
                None => true,
            };
            if may_be_permanent {
                let text = format!(
                    "this node is not ephemeral, so it could not join again: run `ringkeep cluster leave {id}`"
                );
                return Err(Error::invalid(text).into());
            }
            id
        }
    };
    let task = client
        .start_task(AdminOperation::Leave {
            node_id: Some(node_id),
        })
        .await?;
    follow(task, out, leave.client.timeout).await
}

/// Shows what the removal of a member would do, or else a recovery. On a terminal, it then asks whether to go on.
async fn confirm(
    client: &Client,
    out: Output,
    node_id: Option<String>,
    force: bool,
    yes: bool,
) -> Outcome {
    let make_plan = async || {
        let node_id = node_id.clone();
        let task = client
            .start_task(AdminOperation::PlanRemoval { node_id, force })
            .await?;
        task.wait(None).await.map(|()| task.report().detail)
    };
    let mut plan = make_plan().await?;
    loop {
        if out.json {
            complain(&json!({ "plan": plan }).to_string());
        } else {
            complain(&format!("Plan: {}.", printable(&plan)));
        }
        if yes || !io::stdin().is_terminal() {
            return Ok(());
        }
        complain("Go on? [y/N]");
        let mut answer = String::new();
        io::stdin().read_line(&mut answer)?;
        if !matches!(answer.trim().to_lowercase().as_str(), "y" | "yes") {
            return Err(Error::invalid("nothing was changed").into());
        }
        let confirmed = std::mem::replace(&mut plan, make_plan().await?);
        if timeless_words(&plan).eq(timeless_words(&confirmed)) {
            return Ok(());
        }
        complain("The cluster has changed meanwhile.");
    }
}

/// The words of a plan without its times, which move on while the archive works.
fn timeless_words(plan: &str) -> impl Iterator<Item = &str> {
    let is_time = |word: &str| word.contains(':') && word.ends_with('Z');
    plan.split(' ').filter(move |word| !is_time(word))
}

/// Removes a dead member.
pub(super) async fn remove(client: &Client, out: Output, remove: &Remove) -> Outcome {
    let Remove { member, force, yes } = remove;
    confirm(client, out, Some(member.id.clone()), *force, *yes).await?;
    let task = client.remove(&member.id, *force).await?;
    follow(task, out, member.client.timeout).await
}

/// Rebuilds the voters, and removes the ephemeral members that are lost.
pub(super) async fn recover(client: &Client, out: Output, yes: bool) -> Outcome {
    let force = false;
    confirm(client, out, None, force, yes).await?;
    client.recover().await?;
    done(
        out,
        "recover",
        "`ringkeep status` shows whether dead members remain to be removed",
    )
}

/// Ends the time in which the release can be rolled back.
pub(super) async fn finish_upgrade(client: &Client, out: Output) -> Outcome {
    client.finish_upgrade().await?;
    done(
        out,
        "finish-upgrade",
        "the cluster uses the newest formats of its members",
    )
}

/// Changes the capacity or location of a member. Partitions then move in the background.
pub(super) async fn alter(client: &Client, out: Output, alter: &Alter) -> Outcome {
    let location = alter.location.as_deref().map(Location::parse).transpose()?;
    client
        .alter_member(&alter.id, alter.capacity, location)
        .await?;
    done(
        out,
        "alter",
        "`ringkeep status` shows how many partitions are still moving",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_is_the_same_only_if_nothing_but_its_times_differ() {
        let plan = |time: &str| {
            format!(
                "declared dead: a. The bucket \"b\" may lose writes since {time} in 3 partitions"
            )
        };
        let confirmed = plan("2026-12-30T18:33:22Z");
        let is_same = |other: &str| timeless_words(&confirmed).eq(timeless_words(other));
        assert!(is_same(&plan("2026-12-30T18:33:27Z")));
        assert!(!is_same(
            "declared dead: a. No write is lost that a majority of its owners had"
        ));
    }
}
