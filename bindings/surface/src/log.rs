//! Forwards Ringkeep's log records to the host's logger. Records go through a bounded queue to one thread,
//! which calls the host without holding a lock. So logging never blocks a request, and a slow logger only
//! loses records.

use std::collections::VecDeque;
use std::fmt::{self, Write};
use std::str::FromStr;
use std::sync::atomic::{AtomicU8, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{Builder, JoinHandle};

use ringkeep_base::error::{Error, Result};
use ringkeep_base::secrets::redact;
use ringkeep_base::sync::{Condvar, Mutex};
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id};
use tracing::{Dispatch, Event, Level, Metadata, Subscriber, dispatcher};
use tracing_subscriber::Registry;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;

use crate::fork;
use crate::generations::Generations;

/// Capacity of the queue. Records beyond it are dropped and counted.
const RECORDS_MAX: usize = 1_024;

/// Severity of a record. Listening at a level includes all more severe ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum LogLevel {
    /// Data or a function is lost until an operator acts.
    Error = 1,
    /// A request was refused or was slow.
    Warn,
    /// A change to the cluster.
    Info,
    /// Every request.
    Debug,
}

impl LogLevel {
    const ALL: [Self; 4] = [Self::Error, Self::Warn, Self::Info, Self::Debug];

    /// The level's name in lower case.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warn => "warn",
            Self::Info => "info",
            Self::Debug => "debug",
        }
    }

    /// Converts a number from 1 (error) to 4 (debug).
    ///
    /// # Errors
    /// `InvalidArgument` for any other number.
    pub fn from_number(number: i32) -> Result<Self> {
        let found = Self::ALL.into_iter().find(|level| *level as i32 == number);
        found.ok_or_else(|| {
            Error::invalid(format!(
                "log level {number} is unknown: use 1 (error) to 4 (debug)"
            ))
        })
    }

    fn of(level: Level) -> Self {
        Self::ALL
            .into_iter()
            .find(|known| known.tracing_level() == level)
            .unwrap_or(Self::Debug)
    }

    fn tracing_level(self) -> Level {
        match self {
            Self::Error => Level::ERROR,
            Self::Warn => Level::WARN,
            Self::Info => Level::INFO,
            Self::Debug => Level::DEBUG,
        }
    }
}

impl FromStr for LogLevel {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self> {
        let found = Self::ALL.into_iter().find(|level| level.name() == name);
        let unknown = || {
            Error::invalid(format!(
                "log level {name:?} is unknown: use error, warn, info or debug"
            ))
        };
        found.ok_or_else(unknown)
    }
}

/// One log record.
#[derive(Clone, Debug)]
pub struct LogRecord {
    /// The severity.
    pub level: LogLevel,
    /// The component that logged it, such as `ringkeep::audit`.
    pub target: &'static str,
    /// The text with its fields and the trace id of the request.
    pub message: String,
    /// The number of dropped records that this record stands for; 0 for a normal record.
    pub lost: u64,
}

impl LogRecord {
    /// Creates the record that reports dropped records.
    #[must_use]
    pub fn of_lost(lost: u64) -> Self {
        let message =
            format!("{lost} records were lost: read them faster, or log at a less detailed level");
        Self {
            level: LogLevel::Warn,
            target: "ringkeep::log",
            message,
            lost,
        }
    }
}

#[derive(Default)]
struct State {
    records: VecDeque<LogRecord>,
    lost: u64,
    /// Number of the current listener. Earlier listeners have ended.
    listener: u64,
    listening: bool,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Log {
    /// The level that the listener asked for; 0 without a listener.
    level: AtomicU8,
    state: Mutex<State>,
    changed: Condvar,
}

struct Capture {
    log: Arc<Log>,
    dispatch: Dispatch,
}

static LOGS: Generations<Capture> = Generations::new();
/// Id of the process that has a listener; 0 without one.
static LISTENING: AtomicU32 = AtomicU32::new(0);

fn capture() -> Result<&'static Capture> {
    let make = || {
        // A forked child keeps it. A new one needs a lock of `tracing`, which a thread of the parent may have held.
        static DISPATCH: OnceLock<Dispatch> = OnceLock::new();
        let dispatch =
            DISPATCH.get_or_init(|| Dispatch::new(Registry::default().with(CaptureLayer)));
        Ok(Capture {
            log: Arc::default(),
            dispatch: dispatch.clone(),
        })
    };
    LOGS.get_or_make(make, drop)
}

/// Captures the log of this runtime thread for the rest of its life.
pub fn capture_this_thread() {
    if let Ok(capture) = capture() {
        // Dropping the guard would uninstall the subscriber.
        std::mem::forget(dispatcher::set_default(&capture.dispatch));
    }
}

/// Runs a part of an operation on a host thread and captures its log if there is a listener.
pub fn captured<R>(run: impl FnOnce() -> R) -> R {
    if LISTENING.load(Ordering::Relaxed) != fork::pid() {
        return run();
    }
    match LOGS.get() {
        Some(capture) => dispatcher::with_default(&capture.dispatch, run),
        None => run(),
    }
}

/// The receiver of log records. A new listener replaces the previous one.
#[derive(Clone, Copy, Debug)]
pub struct Listener(u64);

/// Starts to listen for records at `level` and above.
///
/// # Errors
/// Never in practice.
pub fn listen(level: LogLevel) -> Result<Listener> {
    let capture = capture()?;
    let log = &capture.log;
    let listener = {
        let mut state = log.state.lock();
        state.listener += 1;
        state.listening = true;
        state.records.clear();
        state.lost = 0;
        Listener(state.listener)
    };
    log.changed.notify_all();
    capture.set_level(level as u8);
    LISTENING.store(fork::pid(), Ordering::Relaxed);
    Ok(listener)
}

/// Stops listening. The listener still gets the queued records.
pub fn end() {
    if let Some(capture) = LOGS.get() {
        LISTENING.store(0, Ordering::Relaxed);
        capture.set_level(0);
        capture.log.state.lock().listening = false;
        capture.log.changed.notify_all();
    }
}

impl Listener {
    /// Blocks until the next record. Returns `None` if the listener has ended or belongs to the parent of a
    /// fork.
    #[must_use]
    pub fn take(self) -> Option<LogRecord> {
        let log = &LOGS.get()?.log;
        let mut state = log.state.lock();
        loop {
            if state.listener != self.0 {
                return None;
            }
            if state.lost > 0 && state.records.len() < RECORDS_MAX {
                return Some(LogRecord::of_lost(std::mem::take(&mut state.lost)));
            }
            if let Some(record) = state.records.pop_front() {
                return Some(record);
            }
            if !state.listening {
                return None;
            }
            state = log.changed.wait(state);
        }
    }
}

/// Passes every record to a function on a dedicated thread until `stop_forwarding`.
///
/// # Errors
/// `Io` if the thread cannot be started.
pub fn forward(
    level: LogLevel,
    mut receiver: impl FnMut(LogRecord) + Send + 'static,
) -> Result<()> {
    stop_forwarding();
    let listener = listen(level)?;
    let spawned = Builder::new()
        .name("ringkeep-log".to_owned())
        .spawn(move || {
            while let Some(record) = listener.take() {
                receiver(record);
            }
        });
    let thread =
        spawned.map_err(|error| Error::io("a thread for the log could not be started", error))?;
    capture()?.log.state.lock().thread = Some(thread);
    Ok(())
}

/// Stops the thread that `forward` started. The function is not called after this returns, unless it is the
/// caller.
pub fn stop_forwarding() {
    end();
    let thread = LOGS
        .get()
        .and_then(|capture| capture.log.state.lock().thread.take());
    if let Some(thread) = thread
        && thread.thread().id() != std::thread::current().id()
    {
        // The join fails only if the function panicked.
        let _panicked = thread.join();
    }
}

impl Capture {
    fn set_level(&self, level: u8) {
        self.log.level.store(level, Ordering::Relaxed);
        // `tracing` caches per call site whether anyone is interested, as judged by the current thread's
        // subscriber.
        dispatcher::with_default(&self.dispatch, tracing::callsite::rebuild_interest_cache);
    }
}

impl Log {
    fn push(&self, record: LogRecord) {
        let mut state = self.state.lock();
        if state.records.len() >= RECORDS_MAX {
            state.lost += 1;
            return;
        }
        state.records.push_back(record);
        drop(state);
        self.changed.notify_one();
    }
}

/// The `tracing` layer that puts records into the queue.
struct CaptureLayer;

fn wanted_level() -> u8 {
    LOGS.get()
        .map_or(0, |capture| capture.log.level.load(Ordering::Relaxed))
}

/// The trace id of a span.
struct Trace(String);

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for CaptureLayer {
    fn enabled(&self, metadata: &Metadata<'_>, _context: Context<'_, S>) -> bool {
        LogLevel::of(*metadata.level()) as u8 <= wanted_level()
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        let level = i32::from(wanted_level());
        let level = LogLevel::ALL
            .into_iter()
            .find(|known| *known as i32 == level);
        Some(level.map_or(LevelFilter::OFF, |level| {
            LevelFilter::from_level(level.tracing_level())
        }))
    }

    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let mut text = Text::default();
        attributes.record(&mut text);
        if let Some(span) = context.span(id) {
            span.extensions_mut().insert(Trace(text.trace));
        }
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let mut text = Text::default();
        event.record(&mut text);
        let mut message = redact(&(text.message + &text.details)).into_owned();
        let trace = context
            .event_scope(event)
            .into_iter()
            .flatten()
            .find_map(|span| {
                span.extensions()
                    .get::<Trace>()
                    .map(|trace| trace.0.clone())
                    .filter(|trace| !trace.is_empty())
            });
        if let Some(trace) = trace {
            let _written = write!(message, " trace={trace}");
        }
        let level = LogLevel::of(*event.metadata().level());
        let target = event.metadata().target();
        if let Some(capture) = LOGS.get() {
            capture.log.push(LogRecord {
                level,
                target,
                message,
                lost: 0,
            });
        }
    }
}

/// The fields of an event or a span as text.
#[derive(Default)]
struct Text {
    message: String,
    details: String,
    trace: String,
}

impl Visit for Text {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let _written = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            "trace" => write!(self.trace, "{value:?}"),
            name => write!(self.details, " {name}={value:?}"),
        };
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        // Quote only values that would not read as one word.
        if field.name() != "message" && !value.contains([' ', '"', '=']) {
            self.record_debug(field, &format_args!("{value}"));
        } else if field.name() == "message" {
            self.message.push_str(value);
        } else {
            self.record_debug(field, &value);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// The log is global to the process, so a single test covers it.
    #[test]
    fn log_records_are_delivered_while_there_is_a_listener() {
        let (sender, records) = mpsc::channel();
        forward(LogLevel::Info, move |record| drop(sender.send(record))).unwrap();
        let speak = || {
            let _span = tracing::info_span!("request", trace = 7).entered();
            tracing::debug!("not this");
            tracing::info!(target: "ringkeep::test", place = "two words", count = 3, "said");
        };
        let say = || captured(speak);
        say();
        let record = records.recv().unwrap();
        assert_eq!(
            (record.level, record.target),
            (LogLevel::Info, "ringkeep::test")
        );
        assert_eq!(record.message, "said place=\"two words\" count=3 trace=7");
        stop_forwarding();
        say();
        assert!(
            records.recv().is_err(),
            "the old log function was not dropped"
        );

        let listener = listen(LogLevel::Info).unwrap();
        (0..RECORDS_MAX + 5).for_each(|_| say());
        assert!(listener.take().unwrap().message.contains("said"));
        assert!(listener.take().unwrap().message.starts_with("5 records"));
        let later = listen(LogLevel::Error).unwrap();
        assert!(listener.take().is_none() && !later.0.eq(&listener.0));
        end();
        assert!(later.take().is_none());
    }

    #[test]
    fn levels_have_names_and_numbers() {
        for (level, name) in LogLevel::ALL
            .into_iter()
            .zip(["error", "warn", "info", "debug"])
        {
            assert_eq!((level.name(), name.parse().unwrap()), (name, level));
            assert_eq!(LogLevel::from_number(level as i32).unwrap(), level);
        }
        assert!("loud".parse::<LogLevel>().is_err() && LogLevel::from_number(5).is_err());
    }
}
