//! Records log messages, for tests of what operators see.

use std::fmt::{Debug, Write};
use std::sync::Arc;

use ringkeep_base::sync::Mutex;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::{DefaultGuard, set_default};
use tracing::{Dispatch, Event, Level, Metadata, Subscriber};

/// The messages that one thread logs at level `info` or above. Each line has the target, the
/// text, and `name=value` pairs.
#[derive(Debug)]
pub struct Logged {
    lines: Lines,
    /// With only one subscriber, `tracing` would disable a message for good if another thread logs it first.
    _second: Dispatch,
    _heard: DefaultGuard,
}

type Lines = Arc<Mutex<Vec<String>>>;

impl Logged {
    /// Starts recording the messages of this thread.
    #[must_use]
    pub fn here() -> Self {
        let lines = Lines::default();
        let second = Dispatch::new(Recorder(Lines::default()));
        let heard = set_default(Recorder(Arc::clone(&lines)));
        Self {
            lines,
            _second: second,
            _heard: heard,
        }
    }

    /// Returns the lines that contain a text.
    #[must_use]
    pub fn with(&self, text: &str) -> Vec<String> {
        self.lines
            .lock()
            .iter()
            .filter(|line| line.contains(text))
            .cloned()
            .collect()
    }
}

struct Recorder(Lines);

impl Subscriber for Recorder {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= Level::INFO
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = Line(event.metadata().target().to_owned());
        event.record(&mut line);
        self.0.lock().push(line.0);
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let _written = match field.name() {
            "message" => write!(self.0, " {value:?}"),
            name => write!(self.0, " {name}={value:?}"),
        };
    }
}
