//! Replicas that a shell has started as process 1 of a container. The shell ignores SIGTERM, so an old replica seems
//! healthy until it is killed. A deployment would meanwhile go on, and kill the next ones seconds later.

use std::time::Duration;

use super::notice;
use ringkeep_base::{Env, Settings};

const SHELLS: [&str; 4] = ["sh", "ash", "bash", "dash"];
const SIGTERM_MASK: u64 = 1 << (15 - 1);
/// The unit of times in `/proc`.
const TICK_MS: u64 = 10;
/// The grace period of a platform ends within this time after `timeouts.close_ms`.
const GRACE_MARGIN: Duration = Duration::from_secs(10);

/// Delays `from_env` in such a container, until the replica that was told to stop at its start has been killed.
#[doc(hidden)]
pub async fn outwait_deaf_replica(settings: &Settings, env: &Env) {
    if !settings.ephemeral || !settings.wait || settings.seeds.is_empty() {
        return;
    }
    let stat = std::fs::read_to_string("/proc/1/stat").unwrap_or_default();
    let command = std::fs::read_to_string("/proc/1/cmdline").unwrap_or_default();
    let program = command.split('\0').next().and_then(|path| path.rsplit('/').next());
    let is_shell = program.is_some_and(|program| SHELLS.contains(&program));
    let Some(started) = start_if_deaf(&stat).filter(|_| is_shell) else { return };
    let grace = Duration::from_millis(settings.timeouts.close_ms) + GRACE_MARGIN;
    let left = grace.saturating_sub(env.uptime().saturating_sub(started));
    if !left.is_zero() {
        notice::warn(&format!(
            "process 1 is a shell that ignores SIGTERM, so replicas are killed without a handover: start the \
            application with exec. This one waits {left:.0?}, so that only one is killed at a time"
        ));
        env.sleep(left).await;
    }
}

/// The uptime at which a process has started, if it has no handler for SIGTERM. See proc_pid_stat(5).
fn start_if_deaf(stat: &str) -> Option<Duration> {
    let (_, rest) = stat.rsplit_once(')')?;
    let field = |number: usize| rest.split_whitespace().nth(number - 3)?.parse::<u64>().ok();
    let started = Duration::from_millis(field(22)?.saturating_mul(TICK_MS));
    let caught = field(34)?;
    (caught & SIGTERM_MASK == 0).then_some(started)
}
