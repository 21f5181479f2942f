//! The node's clock as its copies use it. Every record in flight carries the time at which it was read, and old
//! ones are refused. Tombstone collection relies on this (docs/decisions/0018-settled.md).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::limits::Limits;
use super::refusal::Refusal;
use ringkeep_base::env::Env;
use ringkeep_base::error::Result;
use ringkeep_base::hlc::Hlc;
use ringkeep_base::ids::{CopyNumber, Time};
use ringkeep_base::planted;

/// Stamps records that leave this node, and checks the age of those that arrive.
#[derive(Debug)]
pub struct RecordClock {
    env: Env,
    pub(super) hlc: Arc<Hlc>,
    record_age_max_ms: u64,
    clock_skew_max_ms: u64,
    /// The latest timestamp sent with a record, if it was ahead of this node's clock.
    captured_max: AtomicU64,
}

impl RecordClock {
    pub(super) fn new(env: Env, hlc: Arc<Hlc>, limits: &Limits) -> Self {
        let Limits {
            record_age_max_ms,
            clock_skew_max_ms,
            ..
        } = *limits;
        Self {
            env,
            hlc,
            record_age_max_ms,
            clock_skew_max_ms,
            captured_max: AtomicU64::new(0),
        }
    }

    /// The current time of the node's clock.
    #[must_use]
    pub fn now(&self) -> Time {
        self.hlc.read(self.env.reading())
    }

    /// Raises this node's clock to a peer's, unless that one is too far ahead.
    pub fn absorb(&self, heard: Time) {
        self.hlc
            .absorb_believable(heard, self.env.reading(), self.clock_skew_max_ms);
    }

    /// Refuses a record that was read too long ago.
    pub(super) fn check_age(&self, captured: Time) -> Result<(), Refusal> {
        let now = self.now();
        if now.unix_ms().saturating_sub(captured.unix_ms()) > self.record_age_max_ms {
            return Err(Refusal::Stale { captured, now });
        }
        Ok(())
    }

    /// Mints a new generation or actor number for a copy. It is a time of this clock, so it is never issued twice.
    pub(super) fn copy_number(&self) -> Result<CopyNumber, Refusal> {
        let minted = self.hlc.mint(self.env.reading(), Time(0));
        minted
            .map(|time| CopyNumber(time.0))
            .map_err(|needed| Refusal::Lease(needed.0))
    }

    /// The timestamp to send with a record that is read next. It is no earlier than `heard`, the clock that
    /// the receiver reported (0 if none).
    pub fn capture(&self, heard: Time) -> Time {
        let now = self.now();
        if heard > now {
            self.captured_max.fetch_max(heard.0, Ordering::AcqRel);
        }
        now.max(heard)
    }

    /// A time no earlier than any timestamp that this node has sent with a record. A confirmation for
    /// tombstone collection carries it.
    #[must_use]
    pub fn captured(&self) -> Time {
        self.now()
            .max(Time(self.captured_max.load(Ordering::Acquire)))
    }

    /// Once a node's clock has passed this time, it refuses every record that was read before the
    /// confirmation.
    #[must_use]
    pub fn past(&self, confirmed: Time) -> Time {
        Time::from_unix_ms(
            confirmed
                .unix_ms()
                .saturating_add(self.record_age_max_ms)
                .saturating_add(1),
        )
    }

    /// Whether this node's clock has passed a confirmation by the lifetime of a record. The lease on disk
    /// then keeps it past that time, across restarts and changes of the wall clock.
    pub(super) fn pass(&self, confirmed: Time) -> Result<bool, Refusal> {
        planted!(CollectWithoutWaiting => return Ok(true));
        let past = self.past(confirmed);
        if self.now() < past {
            return Ok(false);
        }
        if self.hlc.lease() < past {
            return Err(Refusal::Lease(past));
        }
        self.hlc.absorb(past, self.env.reading());
        Ok(true)
    }
}
