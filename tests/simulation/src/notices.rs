//! Collects the log records that replicas address to their application. Each simulation has a thread of its own.

use std::cell::RefCell;
use std::fmt::Debug;

use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

thread_local! {
    static LINES: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

struct Collector;

/// Begins to collect for a simulation on this thread.
pub(crate) fn begin() {
    let _first = tracing::subscriber::set_global_default(Collector);
    LINES.take();
}

/// The lines since then. Each begins with its level.
#[must_use]
pub fn lines() -> Vec<String> {
    LINES.with_borrow(Clone::clone)
}

impl Subscriber for Collector {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "ringkeep::deployment"
    }

    fn event(&self, event: &Event<'_>) {
        event.record(&mut |_: &Field, text: &dyn Debug| {
            let line = format!("{} {text:?}", event.metadata().level());
            println!("{line}");
            LINES.with_borrow_mut(|lines| lines.push(line));
        });
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
