//! `ringkeep serve`: runs a node with its Redis gateway and web server until a signal stops it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use ringkeep::{Env, Error, ErrorKind, Node, Variables};
use ringkeep_admin::Page;
use ringkeep_base::dates::rfc3339_ms;
use ringkeep_gateway::{Gateway, Ports};
use ringkeep_platform::console::StopSignals;
use ringkeep_platform::machine::raise_descriptor_limit;
use ringkeep_store::ClusterEvent;
use ringkeep_surface::log::{self, LogLevel, LogRecord};
use serde_json::json;
use tokio::runtime::Builder;

use super::arguments::Serve;
use super::notify;
use super::outcome::{Failure, Outcome};
use super::output::{Output, complain};
use super::settings::gather;

/// A signal to a process group may arrive again within this time, because a wrapper forwards it.
const ECHO_TIME: Duration = Duration::from_secs(1);
/// Interval between progress messages during shutdown.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum time for closing the node, even if the gateway has used up the whole time limit.
const CLOSE_TIME_MIN: Duration = Duration::from_millis(100);
/// Interval between messages while the node is not ready.
const NOT_READY_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of waiting log lines. Beyond it, only messages about the node's own lifecycle are kept.
const LINES_MAX: usize = 4_096;
/// How long to wait for a slow reader of the last log lines.
const LOG_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the exit waits for the threads of the runtime.
const THREADS_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn run(serve: &Serve) -> Outcome {
    let settings = gather(serve, &Variables::new(std::env::vars_os()))?;
    raise_descriptor_limit();
    let mut runtime = Builder::new_multi_thread();
    if let Ok(threads) = usize::try_from(settings.threads)
        && threads > 0
    {
        runtime.worker_threads(threads);
    }
    let runtime = runtime
        .on_thread_start(log::capture_this_thread)
        .enable_all()
        .build()?;
    let env = Env::system(runtime.handle().clone())?;
    let (output, written) = Log::begin(serve.json, env.clone())?;
    let log_output = output.clone();
    log::forward(
        LogLevel::Info,
        move |LogRecord {
                  level,
                  target,
                  message,
                  ..
              }| {
            if log_output.has_room() {
                let text = format!("{}: {message}", target.trim_start_matches("ringkeep::"));
                log_output.say(
                    "log",
                    &text,
                    json!({ "level": level.name(), "target": target }),
                );
            }
        },
    )?;
    let outcome = runtime.block_on(host(settings, env, &output));
    log::stop_forwarding();
    let waiting = Arc::clone(&output.waiting);
    drop(output);
    // All senders are gone, so the thread ends after the last line. Stop waiting once the reader makes no
    // progress.
    let mut waiting_before = usize::MAX;
    while written.recv_timeout(LOG_FLUSH_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
        let waiting_now = waiting.load(Ordering::Relaxed);
        if waiting_now >= waiting_before {
            break;
        }
        waiting_before = waiting_now;
    }
    // A thread may hang in a read of a `file://` archive.
    runtime.shutdown_timeout(THREADS_TIMEOUT);
    outcome.map_err(|failure| tell(failure, serve.json))
}

/// Prints why the node ended. A reader that does not read cannot block the exit.
fn tell(failure: Failure, json: bool) -> Failure {
    let reported = Failure::Reported(failure.exit_code());
    // Nothing is sent: the receiver wakes up when the thread ends and drops the sender.
    let (writes, written) = channel::<()>();
    let writer = std::thread::Builder::new()
        .name("ringkeep-lines".to_owned())
        .spawn(move || {
            let _until_it_ends = writes;
            failure.tell(json);
        });
    // Without a thread, the message is lost.
    if let Ok(_writer) = writer {
        let _written = written.recv_timeout(LOG_FLUSH_TIMEOUT);
    }
    reported
}

/// Log output of a node: text on standard error, or JSON lines on standard output. A separate thread writes
/// it, so that a slow reader blocks neither the node nor its shutdown.
#[derive(Clone)]
struct Log {
    json: bool,
    env: Env,
    lines: Sender<String>,
    waiting: Arc<AtomicUsize>,
    lost: Arc<AtomicU64>,
}

impl Log {
    /// Starts the thread. The receiver disconnects once all lines are written.
    fn begin(json: bool, env: Env) -> std::io::Result<(Self, Receiver<()>)> {
        let (lines, receiver) = channel::<String>();
        let (writes, written) = channel::<()>();
        let log = Self {
            json,
            env,
            lines,
            waiting: Arc::default(),
            lost: Arc::default(),
        };
        let waiting = Arc::clone(&log.waiting);
        let lost = Arc::clone(&log.lost);
        let env = log.env.clone();
        std::thread::Builder::new().name("ringkeep-lines".to_owned()).spawn(move || {
            let _until_it_ends = writes;
            for text in receiver {
                let lost = lost.swap(0, Ordering::Relaxed);
                if lost > 0 {
                    let time = rfc3339_ms(env.unix_ms());
                    complain(&format!(
                        "{time} ringkeep: {lost} log lines are missing: they were read too slowly"
                    ));
                }
                if json {
                    // The node keeps running even if nobody reads its log.
                    let _read = Output::new(json).line(text);
                } else {
                    complain(&text);
                }
                waiting.fetch_sub(1, Ordering::Relaxed);
            }
        })?;
        Ok((log, written))
    }

    /// Whether there is room for an optional line. Counts the line as lost if not.
    fn has_room(&self) -> bool {
        let has = self.waiting.load(Ordering::Relaxed) < LINES_MAX;
        if !has {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
        has
    }

    fn say(&self, kind: &str, text: &str, details: serde_json::Value) {
        let time_ms = self.env.unix_ms();
        if !self.json {
            // Scripts wait for exactly the line `ringkeep: ready`.
            let time = if kind == "ready" {
                String::new()
            } else {
                rfc3339_ms(time_ms) + " "
            };
            return self.write(format!("{time}ringkeep: {text}"));
        }
        let mut line = json!({ "time_ms": time_ms, "kind": kind, "detail": text });
        if let (Some(line), serde_json::Value::Object(details)) = (line.as_object_mut(), details) {
            line.extend(details);
        }
        self.write(line.to_string());
    }

    fn event(&self, event: &ClusterEvent) {
        if self.has_room() {
            let text = || {
                format!(
                    "{} {}",
                    rfc3339_ms(event.time_ms),
                    super::cluster::event_line(event)
                )
            };
            self.write(if self.json {
                json!(event).to_string()
            } else {
                text()
            });
        }
    }

    fn write(&self, line: String) {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        // The thread outlives all senders, so this cannot fail.
        let _waits = self.lines.send(line);
    }
}

async fn host(settings: ringkeep::Settings, env: Env, log: &Log) -> Outcome {
    let mut signals = StopSignals::new()?;
    let patience = Duration::from_millis(settings.timeouts.close_ms);
    let (node, Ports { page, gateway }) = ringkeep_gateway::open(settings, env).await?;
    let outcome = tokio::select! {
        biased;
        () = signals.received() => Ok(()),
        ended = serve(&node, gateway.as_ref(), page.as_ref(), log) => {
            log.say("ended", ended.message(), json!({}));
            // A node that has left the cluster ends normally. Every other end is a failure.
            if ended.kind() == ErrorKind::Closed { Ok(()) } else { Err(Failure::Store(ended)) }
        }
    };
    stop(&node, gateway.as_ref(), patience, &mut signals, log).await?;
    outcome
}

/// Graceful shutdown: lets running requests finish, reports their number and closes the node. A second signal
/// stops it at once.
async fn stop(
    node: &Node,
    gateway: Option<&Gateway>,
    patience: Duration,
    signals: &mut StopSignals,
    log: &Log,
) -> Outcome {
    notify::tell("STOPPING=1");
    let text = format!(
        "stopping: running requests have {} s to finish",
        patience.as_secs_f64()
    );
    log.say("stopping", &text, json!({}));
    let stopped = async {
        let deadline = node.env().deadline(patience);
        if let Some(gateway) = gateway {
            // Half of the time, so that one stalled Redis client does not use up the time of all others.
            gateway.close(patience / 2).await;
        }
        node.close(Some(deadline.remaining().max(CLOSE_TIME_MIN)))
            .await
    };
    let mut stopped = std::pin::pin!(stopped);
    let echoes = node.env().deadline(ECHO_TIME);
    loop {
        tokio::select! {
            biased;
            () = signals.received() => {
                if echoes.passed() {
                    log.say("stopped", "stopped at once after a second signal", json!({}));
                    let text = "this node has not finished its close, and may have the only copy of its last writes: \
                        keep its directory";
                    return Err(Error::new(ErrorKind::Canceled, text).into());
                }
            }
            closed = &mut stopped => {
                closed?;
                log.say("stopped", "stopped", json!({}));
                return Ok(());
            }
            () = node.env().sleep(PROGRESS_INTERVAL) => {
                let text = match node.under_way() {
                    0 => "all requests have ended; closing the data directory".to_owned(),
                    running => format!("{running} requests are still running"),
                };
                log.say("stopping", &text, json!({ "under_way": node.under_way() }));
            }
        }
    }
}

/// Serves requests until the node ends by itself. Returns the reason.
async fn serve(node: &Node, gateway: Option<&Gateway>, page: Option<&Page>, log: &Log) -> Error {
    let address = node.address().unwrap_or_default();
    let redis = gateway.map(Gateway::address);
    let speaks = redis
        .map(|redis| format!(", redis on {redis}"))
        .unwrap_or_default();
    let admin = page.map(Page::address);
    let shows = admin
        .map(|admin| format!(", dashboard on http://{admin}"))
        .unwrap_or_default();
    let details = json!({ "id": node.id(), "address": address, "redis": redis, "admin": admin });
    log.say(
        "listening",
        &format!("node {} listens on {address}{speaks}{shows}", node.id()),
        details,
    );
    notify::tell("STATUS=joining the cluster");
    let ready = loop {
        let Err(error) = node.ready(Some(NOT_READY_INTERVAL)).await else {
            break true;
        };
        let is_member = node.topology().is_some();
        if error.kind() != ErrorKind::Timeout && !is_member {
            return error;
        }
        // A member counts as started, even if others are unavailable. The message must be one line, because
        // systemd reads each line as a separate variable.
        let started = if is_member { "READY=1\n" } else { "" };
        notify::tell(&format!(
            "{started}STATUS={}",
            error.message().replace('\n', " ")
        ));
        log.say("waiting", error.message(), json!({}));
        if is_member && error.kind() != ErrorKind::Timeout {
            // For example, the disk is full. The node still serves what it can.
            break false;
        }
    };
    if ready {
        notify::tell("READY=1\nSTATUS=serving");
        log.say("ready", "ready", json!({}));
    }
    let mut events = match node.events().await {
        Ok(events) => events,
        Err(error) => return error,
    };
    loop {
        match events.next().await {
            Ok(event) => log.event(&event),
            Err(error) => return node.status().await.err().unwrap_or(error),
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn times_are_in_utc_with_milliseconds() {
        assert_eq!(
            super::rfc3339_ms(1_709_168_523_004),
            "2024-02-29T01:02:03.004Z"
        );
    }
}
