//! Drives the `Lines` of a leader: holds long polls until there are signals, runs the timers, and lets writes wait
//! for reservations.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use super::leading::Leading;
use super::shard::Shard;
use ringkeep_base::Env;
use ringkeep_base::env::Deadline;
use ringkeep_commands::{Call, Lines, POLL_MS};
use ringkeep_ring::shard::Term;

/// Uses the lines of a shard while this node leads it, in this term if one is given.
fn with_lines<T>(
    env: &Env,
    shard: &Shard,
    term: Option<Term>,
    using: impl FnOnce(&mut Lines) -> T,
) -> Option<T> {
    let mut state = shard.state.lock();
    let leading = state
        .leading
        .as_mut()
        .filter(|leading| term.is_none_or(|term| term == leading.term))?;
    leading.lines.now_ms = env.uptime_ms();
    Some(using(&mut leading.lines))
}

/// Waits until a condition on the lines holds, the leadership ends, or the time is over.
async fn until(
    env: &Env,
    shard: &Shard,
    term: Option<Term>,
    longest: Duration,
    condition: impl Fn(&mut Lines, &Context<'_>) -> Poll<()>,
) {
    let poll = |context: &mut Context<'_>| {
        with_lines(env, shard, term, |lines| condition(lines, context)).unwrap_or(Poll::Ready(()))
    };
    let _late = env.deadline(longest).limit(poll_fn(poll)).await;
}

/// Waits until the command `Poll` has signals to report. Leaves enough time to confirm the leader afterwards.
pub(crate) async fn await_signals(env: &Env, shard: &Shard, poll: &Call, deadline: Deadline) {
    let longest = Duration::from_millis(POLL_MS).min(deadline.remaining() / 3 * 2);
    until(env, shard, None, longest, |lines, context| {
        lines.poll_signals(poll.argument(0), context)
    })
    .await;
}

/// How much longer another update has reserved a key that these commands write.
pub(crate) fn reservation(
    env: &Env,
    Leading { lines, .. }: &mut Leading,
    calls: &[Call],
) -> Option<Duration> {
    if !lines.has_reservations() {
        return None;
    }
    lines.now_ms = env.uptime_ms();
    lines
        .reserved_until(calls)
        .map(|end_ms| Duration::from_millis(end_ms - lines.now_ms))
}

/// Waits until no other update has reserved a key that these commands write, or for this long.
pub(crate) async fn await_reservations(
    env: &Env,
    shard: &Shard,
    calls: &[Call],
    longest: Duration,
) {
    until(env, shard, None, longest, |lines, context| {
        lines.poll_reservations(calls, context)
    })
    .await;
}

/// Starts the task that runs the timers, if somebody waits and there is none.
pub(crate) fn start_timers(env: &Env, shard: &Arc<Shard>, leading: &mut Leading) {
    if leading.lines.is_empty() || leading.lines.is_ticking {
        return;
    }
    leading.lines.is_ticking = true;
    let clock = env.clone();
    let shard = Arc::clone(shard);
    let term = Some(leading.term);
    env.spawn(async move {
        let tick = |lines: &mut Lines| {
            let next_ms = lines.tick();
            lines.is_ticking = next_ms.is_some();
            next_ms.map(|at_ms| (at_ms, Duration::from_millis(at_ms - lines.now_ms)))
        };
        while let Some((at_ms, pause)) = with_lines(&clock, &shard, term, tick).flatten() {
            until(&clock, &shard, term, pause, |lines, context| {
                lines.poll_timers(at_ms, context)
            })
            .await;
        }
    });
}
