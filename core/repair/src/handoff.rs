//! Hinted handoff: sends the current record of each hinted key to its owner, at least once. An in-flight
//! limit and the throttle keep other requests fast.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::context::RepairContext;
use super::hint_state::HintState;
use ringkeep_base::error::{ErrorKind, Result};
use ringkeep_base::ids::{Epoch, NodeNumber, Time};
use ringkeep_base::settings::Settings;
use ringkeep_replica::{Hint, Hints, Noted, Replica, is_left_out};
use ringkeep_wire::{Request, Response};

/// Hints read per page.
const PAGE: usize = 256;

/// Delivers hints to owners.
#[derive(Debug)]
pub struct Handoff {
    context: RepairContext,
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
    /// The latest clock that the owner reported; records read from now on are stamped no earlier.
    heard: AtomicU64,
    /// The owner's epoch, if it rejected this node's.
    epoch: Mutex<Option<Epoch>>,
}

impl Handoff {
    /// Creates a deliverer of this node's hints.
    #[must_use]
    pub fn new(context: RepairContext, settings: &Settings) -> Self {
        let peer_timeout = Duration::from_millis(settings.timeouts.peer_ms);
        Self { context, window: settings.repair.handoff_in_flight_max, peer_timeout }
    }

    /// Delivers all hints of an owner. Records that the owner refused as stale are sent a second time.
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
            heard: AtomicU64::new(0),
            epoch: Mutex::new(None),
        });
        self.pass(owner, &flight).await;
        if flight.heard() > Time::default() {
            // Its clock is far ahead of this node's. Read the records again and stamp them with its clock.
            self.pass(owner, &flight).await;
        }
        let newer = flight.epoch.lock().take();
        if let Some(epoch) = newer {
            // Perhaps no reachable member has that epoch yet; the next round tries again.
            let _fetched =
                self.context.source.refresh(epoch, self.context.env.deadline(self.peer_timeout)).await;
        }
        match (flight.halted.load(Ordering::Acquire), flight.refused.load(Ordering::Acquire)) {
            (true, _) => Round::Halted,
            (_, true) => Round::Refused,
            _ => Round::Delivered,
        }
    }

    async fn pass(&self, owner: NodeNumber, flight: &Arc<Flight>) {
        let mut after: Option<Hint> = None;
        'pages: loop {
            let page = self.context.hints.pending_hints(owner, after.as_ref(), PAGE);
            let Some((last, _)) = page.last() else { break };
            after = Some(last.clone());
            for (hint, noted) in page {
                let Ok(permit) = Arc::clone(&flight.window).acquire_owned().await else { break 'pages };
                if flight.halted.load(Ordering::Acquire) {
                    break 'pages;
                }
                let began = self.context.env.now();
                if self.send(hint, noted, flight, permit).is_err() {
                    // The local disk cannot be read, or there is no topology.
                    flight.halted.store(true, Ordering::Release);
                }
                self.context.throttle.rest(began).await;
            }
        }
        // Wait for all answers: each one returns its permit.
        let _landed = flight.window.acquire_many(self.window).await;
    }

    /// Sends the current record of a key, if there is one.
    fn send(
        &self,
        hint: Hint,
        noted: Noted,
        flight: &Arc<Flight>,
        permit: OwnedSemaphorePermit,
    ) -> Result<()> {
        let (route, captured, record) = match self.context.resolve(&hint, noted, flight.heard())? {
            HintState::Record { route, captured, record } => (route, captured, record),
            HintState::Void => return Ok(()),
            HintState::Forgotten => {
                flight.refused.store(true, Ordering::Release);
                return Ok(());
            }
        };
        let apply = Request::Apply { route, key: hint.key.clone(), captured, record: record.clone() };
        let deadline = self.context.env.deadline(self.peer_timeout);
        let flight = Arc::clone(flight);
        let owner = hint.owner;
        let done = Box::new(move |reply| {
            flight.take((&hint, noted), &record, reply);
            drop(permit);
        });
        self.context.peers.submit(owner, apply, deadline, done);
        Ok(())
    }
}

impl Flight {
    fn heard(&self) -> Time {
        Time(self.heard.load(Ordering::Acquire))
    }

    fn take(&self, (hint, noted): (&Hint, Noted), record: &Bytes, reply: Result<Response>) {
        match reply {
            Ok(Response::Applied { winner, .. }) if is_left_out(winner, record) => {
                return self.refused.store(true, Ordering::Release);
            }
            Ok(Response::Applied { .. }) => return self.hints.delivered(hint, noted),
            Ok(Response::StaleRecord { now }) => {
                self.replica.absorb(now);
                self.heard.fetch_max(now.0, Ordering::AcqRel);
                return;
            }
            Ok(Response::StaleEpoch { epoch } | Response::NotOwner { epoch }) => {
                *self.epoch.lock() = Some(epoch);
            }
            // Only this record is refused, or is too large to send: go on with the others.
            Ok(Response::Failed(error)) | Err(error)
                if matches!(error.kind(), ErrorKind::InvalidArgument | ErrorKind::Corruption) =>
            {
                return self.refused.store(true, Ordering::Release);
            }
            _ => {}
        }
        self.halted.store(true, Ordering::Release);
    }
}
