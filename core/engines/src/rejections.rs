//! Counts the requests, peers and clocks that this node rejects, by reason. Some are also published as events.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringkeep_base::env::Env;
use ringkeep_base::events::{EventKind, Events};
use ringkeep_base::ids::NodeNumber;
use ringkeep_base::refusals::Refusals;

/// The rejections of this node.
#[derive(Debug)]
pub struct Rejections {
    env: Env,
    events: Arc<Events>,
    counts: Refusals,
}

impl Rejections {
    /// Starts with no rejections.
    #[must_use]
    pub fn new(env: Env, events: Arc<Events>) -> Self {
        Self {
            env,
            events,
            counts: Refusals::default(),
        }
    }

    /// Counts a rejection. Only some are published as events, to avoid a flood.
    pub fn report(&self, what: &'static str, node: Option<NodeNumber>, reason: &str) {
        if self.counts.note(what, reason) {
            let detail = format!("{what}: {reason}");
            self.events
                .publish(self.env.unix_ms(), EventKind::Refused, node, detail);
        }
    }

    /// Counts a rejection that is never published, because readers of events must not learn what others
    /// request.
    pub fn count(&self, what: &'static str, reason: &str) {
        let _logged = self.counts.note(what, reason);
    }

    /// Counts a rejection that also occurs in a healthy cluster, so that it is neither logged nor published.
    pub fn count_quietly(&self, what: &'static str) {
        self.counts.count(what);
    }

    /// The number of rejections by reason.
    pub fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.counts.counts()
    }
}
