//! `ringkeep queues`: shows the queues, and lists, requeues and discards their dead jobs.

use clap::{Args, Subcommand};
use ringkeep::{Client, DeadJob, Queue};
use ringkeep_admin::escaped;
use serde_json::json;

use super::options::ClientOptions;
use super::outcome::{Failure, Outcome};
use super::output::{Output, complain, printable};

/// The dead jobs that one request lists.
const PAGE_JOBS: u32 = 256;
/// The bytes of a value or an error that the table shows.
const SHOWN_BYTES: usize = 80;
/// The default of `--limit` for lists.
const SHOWN_MAX: usize = 1_000;

#[derive(Args, Debug)]
pub(super) struct Queues {
    #[command(subcommand)]
    command: Option<JobCommand>,
    /// Name of a strong bucket. The default is all of them for the list of queues, and otherwise "default".
    #[arg(short, long, global = true)]
    bucket: Option<String>,
    /// The most queues or jobs to show, by default 1,000, or to change with --all.
    #[arg(long, value_name = "COUNT", global = true)]
    limit: Option<usize>,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

#[derive(Debug, Subcommand)]
enum JobCommand {
    /// List the dead jobs of a queue, the oldest first.
    Dead {
        /// Name of the queue.
        queue: String,
    },
    /// Print a dead job with its whole value and error.
    Show {
        /// Name of the queue.
        queue: String,
        /// Id of the job.
        id: String,
    },
    /// Queue dead jobs again, with new attempts.
    Requeue(Selection),
    /// Delete dead jobs.
    Discard(Selection),
}

#[derive(Args, Debug)]
struct Selection {
    /// Name of the queue.
    queue: String,
    /// Ids of the jobs.
    #[arg(required_unless_present = "all", conflicts_with = "all")]
    ids: Vec<String>,
    /// Take all dead jobs of the queue.
    #[arg(long)]
    all: bool,
}

/// Reads the dead jobs of a queue page by page.
struct DeadJobs {
    queue: Queue,
    after: Option<String>,
    page: std::vec::IntoIter<DeadJob>,
}

impl DeadJobs {
    fn of(queue: Queue) -> Self {
        Self {
            queue,
            after: None,
            page: Vec::new().into_iter(),
        }
    }

    async fn next(&mut self) -> ringkeep::Result<Option<DeadJob>> {
        if self.page.as_slice().is_empty() {
            self.page = self
                .queue
                .dead(self.after.as_deref(), PAGE_JOBS)
                .await?
                .into_iter();
        }
        Ok(self
            .page
            .next()
            .inspect(|job| self.after = Some(job.id.clone())))
    }
}

pub(super) async fn run(client: Client, out: Output, wanted: &Queues) -> Outcome {
    let bucket = client.bucket(wanted.bucket.as_deref().unwrap_or("default"));
    let named = |name: &String| bucket.strong().queue(name.clone());
    match &wanted.command {
        None => list_queues(client, out, wanted).await,
        Some(JobCommand::Dead { queue }) => {
            list_dead(named(queue), out, wanted.limit.unwrap_or(SHOWN_MAX)).await
        }
        Some(JobCommand::Show { queue, id }) => show(named(queue), out, id).await,
        Some(JobCommand::Requeue(jobs)) => {
            change(
                named(&jobs.queue),
                out,
                jobs,
                wanted.limit,
                "requeued",
                Queue::requeue,
            )
            .await
        }
        Some(JobCommand::Discard(jobs)) => {
            change(
                named(&jobs.queue),
                out,
                jobs,
                wanted.limit,
                "discarded",
                Queue::discard,
            )
            .await
        }
    }
}

fn to_json(job: &DeadJob) -> serde_json::Value {
    let (name, value) = match std::str::from_utf8(&job.value) {
        Ok(text) => ("value", text.to_owned()),
        Err(_) => ("value_hex", ringkeep_base::hex::encode(&job.value)),
    };
    json!({"id": job.id, "attempts": job.attempts, "error": job.error, name: value})
}

async fn list_dead(queue: Queue, out: Output, limit: usize) -> Outcome {
    let mut jobs = DeadJobs::of(queue);
    let mut rows = vec![["ID", "ATTEMPTS", "ERROR", "VALUE"].map(str::to_owned)];
    for _ in 0..limit {
        let Some(job) = jobs.next().await? else { break };
        if out.json {
            out.value(&to_json(&job))?;
            continue;
        }
        let error = escaped(job.error.unwrap_or_default().as_bytes(), SHOWN_BYTES);
        rows.push([
            job.id,
            job.attempts.to_string(),
            error,
            escaped(&job.value, SHOWN_BYTES),
        ]);
    }
    if !out.json {
        out.table(&rows)?;
    }
    if jobs.next().await?.is_some() {
        complain("there are more dead jobs: raise --limit");
    }
    Ok(())
}

async fn show(queue: Queue, out: Output, id: &str) -> Outcome {
    let mut jobs = DeadJobs::of(queue);
    let job = loop {
        match jobs.next().await? {
            Some(job) if job.id == id => break job,
            Some(_) => {}
            None => return Err(not_dead(id)),
        }
    };
    if out.json {
        return Ok(out.value(&to_json(&job))?);
    }
    let error = escaped(job.error.unwrap_or_default().as_bytes(), usize::MAX);
    let value = escaped(&job.value, usize::MAX);
    for line in [
        format!("attempts  {}", job.attempts),
        format!("error     {error}"),
        format!("value     {value}"),
    ] {
        out.line(line)?;
    }
    Ok(())
}

fn not_dead(id: &str) -> Failure {
    complain(&format!("this queue has no dead job {id:?}"));
    Failure::Absent
}

async fn change(
    queue: Queue,
    out: Output,
    selection: &Selection,
    limit: Option<usize>,
    verb: &str,
    operation: impl AsyncFn(&Queue, &str) -> ringkeep::Result<bool>,
) -> Outcome {
    let mut count = 0;
    let mut outcome = Ok(());
    for id in &selection.ids {
        if operation(&queue, id).await? {
            count += 1;
        } else {
            outcome = Err(not_dead(id));
        }
    }
    let mut jobs = DeadJobs::of(queue.clone());
    while selection.all
        && limit.is_none_or(|limit| count < limit)
        && let Some(job) = jobs.next().await?
    {
        count += usize::from(operation(&queue, &job.id).await?);
    }
    if out.json {
        out.value(&json!({ verb: count }))?;
    } else {
        out.line(format!("{verb}: {count}"))?;
    }
    outcome
}

async fn list_queues(client: Client, out: Output, wanted: &Queues) -> Outcome {
    let queues = ringkeep_admin::queues(
        &client,
        wanted.bucket.as_deref(),
        wanted.limit.unwrap_or(SHOWN_MAX),
    )
    .await?;
    if out.json {
        return Ok(out.value(&queues)?);
    }
    let mut rows =
        vec![["BUCKET", "QUEUE", "WAITING", "CLAIMED", "DEAD", "AGE"].map(str::to_owned)];
    for queue in queues {
        let [waiting, claimed, dead] =
            [queue.waiting, queue.claimed, queue.dead].map(|count| count.to_string());
        let age = format!("{}.{} s", queue.age_ms / 1_000, queue.age_ms % 1_000 / 100);
        rows.push([
            queue.bucket,
            printable(&queue.name).into_owned(),
            waiting,
            claimed,
            dead,
            age,
        ]);
    }
    Ok(out.table(&rows)?)
}
