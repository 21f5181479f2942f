//! Collects the statistics of an engine.

use super::shared::Shared;
use crate::engine::EngineStats;

impl Shared {
    pub(super) fn stats(&self) -> EngineStats {
        let (memory_bytes, sealed) = {
            let stack = self.stack.read();
            (stack.bytes(), stack.sealed.len() as u64)
        };
        let (background_failures, is_refused) = {
            let progress = self.progress();
            (progress.failures, progress.is_refused())
        };
        let view = self.tables.view();
        EngineStats {
            applied: self.log.applied(),
            synced: self.log.synced(),
            memory_bytes,
            log_bytes: self.log.size().0,
            table_bytes: view.bytes,
            tables: view.tables as u64,
            runs: view.runs as u64,
            sealed,
            background_failures,
            torn_bytes: self.found.torn_bytes,
            damages: self.damage.count(),
            is_full: self.log.reserve.is_spent(),
            memory_percent: None,
            is_failing: is_refused || self.log.is_failing(),
        }
    }
}
