//! `ringkeep queues`: shows the length and the age of each queue.

use clap::Args;
use ringkeep::Client;

use super::arguments::ClientOptions;
use super::outcome::Outcome;
use super::output::{Output, printable};

#[derive(Args, Debug)]
pub(super) struct Queues {
    /// Name of a strong bucket. The default is all of them.
    #[arg(short, long)]
    bucket: Option<String>,
    /// The most queues to show.
    #[arg(long, value_name = "COUNT", default_value_t = 1_000)]
    limit: usize,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

pub(super) async fn run(client: Client, out: Output, wanted: &Queues) -> Outcome {
    let queues = ringkeep_admin::queues(&client, wanted.bucket.as_deref(), wanted.limit).await?;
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
