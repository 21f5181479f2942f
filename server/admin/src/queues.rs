//! The queues of a cluster, as the status page and the program show them.

use ringkeep::{Kind, QueueStats, Result, Store};
use serde::Serialize;

/// The state of one queue.
#[derive(Debug, Serialize)]
pub struct QueueRow {
    /// The name of its bucket.
    pub bucket: String,
    /// Its name. Invisible characters and invalid bytes are escaped.
    pub name: String,
    /// Its exact name, in hexadecimal.
    pub name_hex: String,
    /// The jobs that wait for a worker, including delayed ones.
    pub waiting: u64,
    /// The jobs that workers hold.
    pub claimed: u64,
    /// The jobs that have used up their attempts.
    pub dead: u64,
    /// The age of the oldest ready job, in milliseconds.
    pub age_ms: u64,
}

/// Lists the queues of one bucket or of all strong ones, at most `limit`.
///
/// # Errors
/// As for a scan.
pub async fn queues(store: &Store, bucket: Option<&str>, limit: usize) -> Result<Vec<QueueRow>> {
    let strong = store
        .buckets()?
        .into_iter()
        .filter(|settings| settings.kind == Kind::Strong);
    let buckets: Vec<String> = match bucket {
        Some(name) => vec![name.to_owned()],
        None => strong.map(|settings| settings.name).collect(),
    };
    let mut rows = Vec::new();
    for bucket in buckets {
        for (name, stats) in store
            .bucket(&bucket)
            .strong()
            .queues((limit - rows.len()) as u64)
            .await?
        {
            let QueueStats {
                waiting,
                claimed,
                dead,
                age,
            } = stats;
            let name_hex = ringkeep_base::hex::encode(&name);
            let name = crate::escaped(&name, usize::MAX);
            let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
            rows.push(QueueRow {
                bucket: bucket.clone(),
                name,
                name_hex,
                waiting,
                claimed,
                dead,
                age_ms,
            });
        }
    }
    Ok(rows)
}
