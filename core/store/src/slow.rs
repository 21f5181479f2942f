//! Logs slow operations with their trace id, under which other nodes log their part. Also gives other tasks a
//! turn between operations.

use std::time::Duration;

use super::bucket::Bucket;
use ringkeep_base::env::Deadline;
use ringkeep_base::ids::TraceId;

/// Runs a request and logs a warning if at least `slow_log_ms` have passed since its deadline was set.
pub(super) async fn timed<T>(
    bucket: &Bucket,
    operation: &'static str,
    trace: TraceId,
    deadline: Deadline,
    request: impl Future<Output = T>,
) -> T {
    tracing::debug!(
        target: "ringkeep::request", %trace, operation, bucket = bucket.name(),
        "operation started"
    );
    // Local operations never wait. Without this, a loop of them would block its thread for all other tasks.
    tokio::task::coop::consume_budget().await;
    let done = request.await;
    let slow = bucket.store.driver.settings().tuning.slow_log_ms;
    if slow > 0 {
        let took = deadline.age();
        if took >= Duration::from_millis(slow) {
            let ms = took.as_millis();
            tracing::warn!(
                target: "ringkeep::slow", %trace, operation, bucket = bucket.name(), ms,
                "slow operation"
            );
        }
    }
    done
}
