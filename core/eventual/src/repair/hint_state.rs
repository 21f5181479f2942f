//! Resolves a hint at delivery time: reads the current record, or finds that there is nothing to send.

use bytes::Bytes;

use crate::Context;
use crate::replica::{Hint, Noted};
use ringkeep_base::error::Result;
use ringkeep_base::ids::{Time, TraceId};
use ringkeep_peers::current;
use ringkeep_wire::Route;

/// The outcome of resolving a hint.
#[derive(Debug)]
pub(super) enum HintState {
    /// The current record, read at `captured`.
    Record {
        route: Route,
        captured: Time,
        record: Bytes,
    },
    /// Nothing: the hint is obsolete, or was replaced by hints for the new owners.
    Void,
    /// Nothing yet: the record is missing here, but this copy is recovering and may have lost it.
    Forgotten,
}

impl Context {
    /// Resolves a hint. An obsolete hint is removed; if the owners changed, the current ones get hints
    /// instead. `heard` is the latest clock that the receiver reported; the record is stamped no earlier.
    ///
    /// # Errors
    /// `QuorumUnavailable` before there is a topology, and errors of the engine.
    pub(super) fn resolve(&self, hint: &Hint, noted: Noted, heard: Time) -> Result<HintState> {
        let topology = current(self.source.as_ref())?;
        let Some(bucket) = topology.buckets.get(&hint.bucket) else {
            self.hints.void(hint, noted);
            return Ok(HintState::Void);
        };
        let owners = topology.owners(hint.partition, bucket);
        if !owners.contains(&hint.owner) {
            for owner in owners
                .iter()
                .filter(|owner| **owner != self.replica.number())
            {
                self.hints
                    .note(*owner, hint.partition, hint.bucket, &hint.key);
            }
            self.hints.void(hint, noted);
            return Ok(HintState::Void);
        }
        let captured = self.replica.clock.capture(heard);
        let Some(record) = self.replica.read(hint.partition, hint.bucket, &hint.key)? else {
            if self.replica.counts(hint.partition) {
                self.hints.void(hint, noted);
                return Ok(HintState::Void);
            }
            // Repair brings it back from other owners.
            return Ok(HintState::Forgotten);
        };
        let route = Route {
            bucket: hint.bucket,
            partition: hint.partition,
            epoch: topology.epoch,
            sloppy: false,
            trace: TraceId::default(),
        };
        Ok(HintState::Record {
            route,
            captured,
            record,
        })
    }
}
