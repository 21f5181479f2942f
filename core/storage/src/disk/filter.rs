//! The compaction filter. It removes the data of dropped ranges, and lets the compaction rest.

use std::sync::Arc;

use lsm_tree::compaction::filter::{CompactionFilter, Context, Factory, ItemAccessor, Verdict};

use super::dropped::{Drop, Dropped};
use super::pace::Pace;

/// Creates a filter for each compaction.
pub(super) struct Filters {
    pub(super) dropped: Arc<Dropped>,
    pub(super) pace: Arc<Pace>,
}

// Required by `lsm-tree`. Safe, because our locks do not poison and have no partial state after a panic.
impl std::panic::RefUnwindSafe for Filters {}

impl Factory for Filters {
    fn name(&self) -> &'static str {
        "dropped ranges"
    }

    fn make_filter(&self, _context: &Context) -> Box<dyn CompactionFilter> {
        // Ranges dropped during this compaction are left to the next one.
        Box::new(Filter { dropped: self.dropped.settled(), rest: self.pace.start() })
    }
}

struct Filter<F> {
    dropped: Vec<Drop>,
    rest: F,
}

impl<F: FnMut() + Send> CompactionFilter for Filter<F> {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _context: &Context) -> lsm_tree::Result<Verdict> {
        (self.rest)();
        let dropped = self.dropped.iter().any(|range| range.covers(item.key()));
        Ok(if dropped { Verdict::Destroy } else { Verdict::Keep })
    }
}
