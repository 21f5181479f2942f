//! Hinted handoff: sends the current record of each hinted key to its owner, at least once and in batches. An
//! in-flight limit and the throttle keep other requests fast.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Semaphore;

use super::hint_state::HintState;
use super::ingest::{Batcher, LOOKUPS_MAX};
use crate::Context;
use crate::replica::{Hint, Hints, Noted, Replica};
use ringkeep_base::error::{ErrorKind, Result};
use ringkeep_base::ids::{Epoch, NodeNumber, Time};
use ringkeep_base::sync::Mutex;
use ringkeep_wire::{Ingest, Request, Response};

/// Hints read per page.
const PAGE: usize = 256;
/// In the in-flight limit, a large record counts once more for each of these.
const RECORD_BYTES: usize = 256 << 10;

/// Hints in key order.
type Hinted = Vec<(Hint, Noted)>;

/// Delivers hints to owners.
#[derive(Debug)]
pub struct Handoff {
    context: Context,
    window: u32,
    peer_timeout: Duration,
}

/// Result of a round of deliveries to one owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Round {
    /// The owner has everything that was pending when the round began.
    Delivered,
    /// The owner refused some records; their hints stay.
    Refused,
    /// The owner could not be reached, or takes nothing at the moment.
    Halted,
}

/// State shared by the deliveries in flight to one owner.
struct Flight {
    replica: Arc<Replica>,
    hints: Arc<Hints>,
    window: Arc<Semaphore>,
    halted: AtomicBool,
    refused: AtomicBool,
    /// The owner refused a batch, perhaps because of a single record. Send the records one by one.
    splits: AtomicBool,
    /// The latest clock that the owner reported; records read from now on are stamped no earlier.
    heard: AtomicU64,
    /// The owner's epoch, if it rejected this node's.
    epoch: Mutex<Option<Epoch>>,
}

impl Handoff {
    /// Creates a deliverer of this node's hints.
    pub(crate) fn new(context: Context) -> Self {
        let settings = Arc::clone(&context.settings);
        let peer_timeout = Duration::from_millis(settings.timeouts.peer_ms);
        Self {
            context,
            window: settings.tuning.handoff_in_flight_max,
            peer_timeout,
        }
    }

    /// Delivers all hints of an owner. Batches that the owner refused are sent a second time.
    pub async fn deliver(&self, owner: NodeNumber) -> Round {
        if self.context.hints.pending_hint_count(owner) == 0 {
            return Round::Delivered;
        }
        let flight = Arc::new(Flight {
            replica: Arc::clone(&self.context.replica),
            hints: Arc::clone(&self.context.hints),
            window: Arc::new(Semaphore::new(self.window as usize)),
            halted: AtomicBool::new(false),
            refused: AtomicBool::new(false),
            splits: AtomicBool::new(false),
            heard: AtomicU64::new(0),
            epoch: Mutex::new(None),
        });
        self.pass(owner, &flight).await;
        // If its clock is far ahead of this node's, the records are read again and stamped with its clock.
        if flight.heard() > Time::default() || flight.splits.load(Ordering::Acquire) {
            self.pass(owner, &flight).await;
        }
        let newer = flight.epoch.lock().take();
        if let Some(epoch) = newer {
            // Perhaps no reachable member has that epoch yet; the next round tries again.
            let _fetched = self
                .context
                .source
                .refresh(epoch, self.context.env.deadline(self.peer_timeout))
                .await;
        }
        let halted = flight.halted.load(Ordering::Acquire);
        let refused = flight.refused.load(Ordering::Acquire);
        if halted {
            Round::Halted
        } else if refused {
            Round::Refused
        } else {
            Round::Delivered
        }
    }

    async fn pass(&self, owner: NodeNumber, flight: &Arc<Flight>) {
        let mut after: Option<Hint> = None;
        while !flight.halted.load(Ordering::Acquire) {
            let page = self
                .context
                .hints
                .pending_hints(owner, after.as_ref(), PAGE);
            let Some((last, _)) = page.last() else { break };
            after = Some(last.clone());
            self.send_page(owner, page, flight).await;
        }
        // Wait for all answers: each one returns its permits.
        let _landed = flight.window.acquire_many(self.window).await;
    }

    /// Sends the current records of hinted keys in batches.
    async fn send_page(&self, owner: NodeNumber, page: Hinted, flight: &Arc<Flight>) {
        let mut batcher = Batcher::default();
        let mut hints = Hinted::new();
        let mut began = self.context.env.now();
        let mut is_unreadable = false;
        for (number, (hint, noted)) in (1..).zip(page) {
            let full = match self.context.resolve(&hint, noted, flight.heard()) {
                Ok(HintState::Record {
                    route,
                    captured,
                    record,
                }) => {
                    // After a refused batch, each record ends the batch of the one before it.
                    let single = if flight.splits.load(Ordering::Acquire) {
                        batcher.finish()
                    } else {
                        None
                    };
                    let full = batcher
                        .add(route, captured, hint.key.clone(), record)
                        .or(single);
                    // A finished batch does not have this record, so it takes only the earlier hints.
                    let full = full.map(|batch| (batch, std::mem::take(&mut hints)));
                    hints.push((hint, noted));
                    full
                }
                Ok(HintState::Void) => None,
                // The local disk cannot be read, or there is no topology.
                Err(_) => {
                    is_unreadable = true;
                    break;
                }
                Ok(HintState::Forgotten) => {
                    flight.refused.store(true, Ordering::Release);
                    None
                }
            };
            if full.is_some() || batcher.is_full() || number % LOOKUPS_MAX == 0 {
                self.context.throttle.rest(began).await;
                self.send(owner, full, flight).await;
                if batcher.is_full() {
                    let hints = std::mem::take(&mut hints);
                    let large = batcher.finish().map(|batch| (batch, hints));
                    self.send(owner, large, flight).await;
                    // The next record may be as large, so it waits on the disk.
                    drop(flight.window.acquire().await);
                }
                began = self.context.env.now();
            }
        }
        self.send(owner, batcher.finish().map(|batch| (batch, hints)), flight)
            .await;
        flight.halted.fetch_or(is_unreadable, Ordering::AcqRel);
    }

    /// Sends a batch once the in-flight limit has room for it. A batch above the limit travels alone.
    async fn send(&self, owner: NodeNumber, batch: Option<(Ingest, Hinted)>, flight: &Arc<Flight>) {
        let Some((batch, hints)) = batch else { return };
        let records: usize = batch
            .records
            .iter()
            .map(|(_, record)| 1 + record.len() / RECORD_BYTES)
            .sum();
        let records = u32::try_from(records).unwrap_or(u32::MAX).min(self.window);
        let permits = Arc::clone(&flight.window).acquire_many_owned(records).await;
        if flight.halted.load(Ordering::Acquire) {
            return;
        }
        let flight = Arc::clone(flight);
        let deadline = self
            .context
            .peers
            .transfer_deadline(owner, self.peer_timeout);
        let done = Box::new(move |reply| {
            flight.take(&hints, reply);
            drop(permits);
        });
        self.context
            .peers
            .submit(owner, Request::Ingest(batch), deadline, done);
    }
}

impl Flight {
    fn heard(&self) -> Time {
        Time(self.heard.load(Ordering::Acquire))
    }

    /// Handles the owner's reply to a batch. Each case that does not return halts the round.
    fn take(&self, hints: &Hinted, reply: Result<Response>) {
        match reply {
            Ok(Response::Shipped { confirmed, .. }) if confirmed.len() == hints.len() => {
                for ((hint, noted), mask) in hints.iter().zip(confirmed) {
                    match mask {
                        0 => self.refused.store(true, Ordering::Release),
                        _ => self.hints.delivered(hint, *noted),
                    }
                }
                return;
            }
            Ok(Response::StaleRecord { now }) => {
                self.replica.clock.absorb(now);
                self.heard.fetch_max(now.0, Ordering::AcqRel);
                return;
            }
            Ok(Response::StaleEpoch { epoch } | Response::NotOwner { epoch }) => {
                *self.epoch.lock() = Some(epoch);
            }
            // Only this batch is refused, or is too large to send: go on with the others.
            Ok(Response::Failed(error)) | Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::InvalidArgument | ErrorKind::Corruption
                ) =>
            {
                self.splits.fetch_or(hints.len() > 1, Ordering::AcqRel);
                self.refused.store(true, Ordering::Release);
                return;
            }
            _ => {}
        }
        self.halted.store(true, Ordering::Release);
    }
}
