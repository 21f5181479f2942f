//! Delivers hints to other data centres. Each record crosses the link once, in a compressed batch to one
//! node, which forwards it to the other owners there. Each data centre has a rate limit in bytes per second;
//! the rest waits as hints.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::handoff::Round;
use super::hint_state::HintState;
use super::ingest::BATCH_RECORDS;
use super::pace::Pace;
use crate::Context;
use crate::replica::{Hint, Noted};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber, PartitionId, Time};
use ringkeep_base::sync::Mutex;
use ringkeep_peers::current;
use ringkeep_wire::{Ingest, Request, Response, SHIPMENT_OWNERS_MAX, Shipment, ShippedBatch};

/// Hints read per owner and page.
const PAGE: usize = 256;
/// Most bytes of records in one shipment, unless a single record is larger.
const SHIPMENT_BYTES: usize = 512 << 10;
/// In-flight limit of shipments per data centre: enough to fill a link with a round trip of 200 ms.
const WINDOW: usize = 8;
/// With this many hints pending, an owner in another data centre is not compared: the differences are on
/// their way.
const BACKLOG_HINTS: u64 = 1_024;
/// How long an owner that took nothing of a shipment is skipped. Without this, ongoing comparisons would
/// retry it all the time.
const REFUSAL_PAUSE: Duration = Duration::from_secs(1);

/// Ships hints to other data centres.
#[derive(Debug)]
pub struct CrossDcReplicator {
    context: Context,
    bytes_per_second: u64,
    peer_timeout: Duration,
    remote_dcs: Mutex<BTreeMap<String, RemoteDc>>,
    records: AtomicU64,
    bytes: AtomicU64,
    raw_bytes: AtomicU64,
}

/// State of one remote data centre.
#[derive(Debug)]
struct RemoteDc {
    pace: Pace,
    /// A task is shipping to it.
    busy: bool,
    /// The latest clock reported with a stale record; records read from now on are stamped no earlier.
    heard: Time,
    /// Owners that took nothing of a shipment, for example because of a full disk, and until when they are
    /// skipped.
    refusing: BTreeMap<NodeNumber, Instant>,
    /// The node to which the last shipment failed as a whole. Another node is preferred as the relay.
    failed: Option<NodeNumber>,
}

/// Totals since the start.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Shipped {
    /// Records, counted once per data centre.
    pub records: u64,
    /// Compressed bytes on the wire.
    pub bytes: u64,
    /// Bytes before compression.
    pub raw_bytes: u64,
}

/// A key with its partition and bucket.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct RecordKey {
    partition: PartitionId,
    bucket: BucketId,
    key: Bytes,
}

/// The hints for one key, one per owner.
type KeyHints = Vec<(Hint, Noted)>;

/// The content of a shipment. `hints` has the hints of each record, in the order of its owners.
#[derive(Default)]
struct Cargo {
    batches: Vec<ShippedBatch>,
    hints: Vec<KeyHints>,
    raw_bytes: usize,
}

/// A shipment in flight.
struct InFlightShipment {
    relay: NodeNumber,
    hints: Vec<KeyHints>,
    reply: oneshot::Receiver<Result<Response>>,
}

impl CrossDcReplicator {
    /// Creates a shipper of this node's hints.
    pub(crate) fn new(context: Context) -> Self {
        let settings = &context.settings;
        Self {
            bytes_per_second: settings.tuning.cross_dc_bytes_per_second_max,
            peer_timeout: Duration::from_millis(settings.timeouts.peer_ms),
            remote_dcs: Mutex::default(),
            records: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            raw_bytes: AtomicU64::new(0),
            context,
        }
    }

    /// The data centre of a node, if it is not this node's own.
    #[must_use]
    pub fn remote_dc_of(&self, node: NodeNumber) -> Option<String> {
        let topology = current(self.context.source.as_ref()).ok()?;
        let own = topology.data_centre_of(self.context.replica.number());
        topology
            .data_centre_of(node)
            .filter(|theirs| Some(*theirs) != own)
            .map(str::to_owned)
    }

    /// Totals since the start.
    #[must_use]
    pub fn shipped(&self) -> Shipped {
        Shipped {
            records: self.records.load(Ordering::Relaxed),
            bytes: self.bytes.load(Ordering::Relaxed),
            raw_bytes: self.raw_bytes.load(Ordering::Relaxed),
        }
    }

    /// Hints pending for owners in other data centres. A key counts once per owner.
    #[must_use]
    pub fn backlog(&self) -> u64 {
        let owners = self.context.hints.owners().into_iter();
        owners
            .filter(|owner| self.remote_dc_of(*owner).is_some())
            .map(|owner| self.context.hints.pending_hint_count(owner))
            .sum()
    }

    /// Whether an owner in another data centre has too many hints pending for a comparison. It would send the
    /// same records twice, and exceed the rate limit.
    #[must_use]
    pub fn is_behind(&self, owner: NodeNumber) -> bool {
        self.context.hints.pending_hint_count(owner) >= BACKLOG_HINTS
            && self.remote_dc_of(owner).is_some()
    }

    /// Ships the pending hints of a data centre's healthy owners, unless another task is doing so.
    pub async fn deliver(&self, dc: &str) -> Round {
        {
            let mut remote_dcs = self.remote_dcs.lock();
            let fresh = || RemoteDc {
                pace: Pace::new(self.bytes_per_second, self.context.env.now()),
                busy: false,
                heard: Time::default(),
                refusing: BTreeMap::new(),
                failed: None,
            };
            let dc = remote_dcs.entry(dc.to_owned()).or_insert_with(fresh);
            if dc.busy {
                // The other task also ships the hints of this caller.
                return Round::Delivered;
            }
            dc.busy = true;
            let now = self.context.env.now();
            dc.refusing.retain(|_, until| *until > now);
        }
        let round = self.ship(dc).await;
        self.with(dc, |dc| dc.busy = false);
        round
    }

    fn with<R>(&self, dc: &str, change: impl FnOnce(&mut RemoteDc) -> R) -> Option<R> {
        self.remote_dcs.lock().get_mut(dc).map(change)
    }

    /// The healthy owners of a data centre with pending hints, without those that are being skipped.
    fn owners(&self, dc: &str) -> BTreeSet<NodeNumber> {
        let refusing = self.with(dc, |dc| dc.refusing.clone()).unwrap_or_default();
        let owners = self
            .context
            .hints
            .owners()
            .into_iter()
            .filter(|owner| !refusing.contains_key(owner));
        let is_in_dc = |owner: &NodeNumber| self.remote_dc_of(*owner).as_deref() == Some(dc);
        owners
            .filter(|owner| self.context.peers.is_healthy(*owner) && is_in_dc(owner))
            .collect()
    }

    /// Chooses the node that forwards to the others: the one with the most hints, as it needs most of the
    /// records itself.
    fn relay(&self, dc: &str, owners: &BTreeSet<NodeNumber>) -> Option<NodeNumber> {
        let failed = self.with(dc, |dc| dc.failed).flatten();
        let fitness = |owner: &NodeNumber| {
            (
                Some(*owner) != failed,
                self.context.hints.pending_hint_count(*owner),
            )
        };
        owners.iter().copied().max_by_key(fitness)
    }

    async fn ship(&self, dc: &str) -> Round {
        let refused = self
            .with(dc, |dc| !dc.refusing.is_empty())
            .unwrap_or_default();
        let mut round = if refused {
            Round::Refused
        } else {
            Round::Delivered
        };
        let mut in_flight: VecDeque<InFlightShipment> = VecDeque::new();
        let mut after: Option<RecordKey> = None;
        loop {
            // Chosen again for each page, so that an owner that has recovered takes part.
            let owners = self.owners(dc);
            let Some(relay) = self.relay(dc, &owners) else {
                break;
            };
            let (pending, last) = self.pending_keys(&owners, after.as_ref());
            for cargo in self.pack(dc, pending, &mut round) {
                if in_flight.len() == WINDOW
                    && let Some(first) = in_flight.pop_front()
                {
                    round = self.finish(dc, first, round).await;
                }
                if round == Round::Halted {
                    break;
                }
                match self.send(relay, cargo) {
                    Ok((bytes, sent)) => {
                        in_flight.push_back(sent);
                        self.keep_pace(dc, bytes).await;
                    }
                    Err(_) => round = Round::Refused,
                }
            }
            if last.is_none() || round == Round::Halted {
                break;
            }
            after = last;
        }
        for sent in in_flight {
            round = self.finish(dc, sent, round).await;
        }
        round
    }

    /// The next page of keys pending for any of these owners, and its last key (`None` on the last
    /// page).
    fn pending_keys(
        &self,
        owners: &BTreeSet<NodeNumber>,
        after: Option<&RecordKey>,
    ) -> (BTreeMap<RecordKey, KeyHints>, Option<RecordKey>) {
        let key_of = |hint: &Hint| RecordKey {
            partition: hint.partition,
            bucket: hint.bucket,
            key: hint.key.clone(),
        };
        let mut bound: Option<RecordKey> = None;
        let mut pages = Vec::new();
        for owner in owners {
            let from = after.map(
                |RecordKey {
                     partition,
                     bucket,
                     key,
                 }| Hint {
                    owner: *owner,
                    partition: *partition,
                    bucket: *bucket,
                    key: key.clone(),
                },
            );
            let page = self
                .context
                .hints
                .pending_hints(*owner, from.as_ref(), PAGE);
            if page.len() == PAGE
                && let Some((last, _)) = page.last()
            {
                // End at the shortest page: beyond it some owners' hints are missing, and records would be
                // sent twice.
                let last = key_of(last);
                bound = Some(bound.map_or(last.clone(), |bound| bound.min(last)));
            }
            pages.extend(page);
        }
        let mut pending: BTreeMap<RecordKey, KeyHints> = BTreeMap::new();
        for (hint, noted) in pages {
            let at = key_of(&hint);
            if bound.as_ref().is_none_or(|bound| at <= *bound) {
                pending.entry(at).or_default().push((hint, noted));
            }
        }
        (pending, bound)
    }

    /// Reads the records and splits them into shipments.
    fn pack(
        &self,
        dc: &str,
        pending: BTreeMap<RecordKey, KeyHints>,
        round: &mut Round,
    ) -> Vec<Cargo> {
        let heard = self.with(dc, |dc| dc.heard).unwrap_or_default();
        let mut shipments: Vec<Cargo> = Vec::new();
        for (RecordKey { key, .. }, hints) in pending {
            let mut due = KeyHints::new();
            let mut found = None;
            for (hint, noted) in hints.into_iter().take(SHIPMENT_OWNERS_MAX) {
                match self.context.resolve(&hint, noted, heard) {
                    Ok(HintState::Record {
                        route,
                        captured,
                        record,
                    }) => {
                        found = Some((route, captured, record));
                        due.push((hint, noted));
                    }
                    Ok(HintState::Void) => {}
                    Ok(HintState::Forgotten) | Err(_) => *round = Round::Refused,
                }
            }
            let Some((route, captured, record)) = found else {
                continue;
            };
            let bytes = key.len() + record.len();
            let owners: Vec<_> = due.iter().map(|(hint, _)| hint.owner).collect();
            if shipments
                .last()
                .is_none_or(|last| last.raw_bytes + bytes > SHIPMENT_BYTES)
            {
                shipments.push(Cargo::default());
            }
            let cargo = shipments.last_mut().expect("there is a shipment with room");
            if let Some(last) = cargo.batches.last_mut()
                && last.owners == owners
                && last.batch.route == route
                && last.batch.records.len() < BATCH_RECORDS
            {
                last.batch.records.push((key, record));
            } else {
                let batch = Ingest {
                    route,
                    captured,
                    records: vec![(key, record)],
                };
                cargo.batches.push(ShippedBatch { owners, batch });
            }
            cargo.raw_bytes += bytes;
            cargo.hints.push(due);
        }
        shipments
    }

    fn send(&self, relay: NodeNumber, cargo: Cargo) -> Result<(usize, InFlightShipment)> {
        let shipment = Shipment::pack(&cargo.batches)?;
        let bytes = shipment.packed_bytes();
        self.records
            .fetch_add(cargo.hints.len() as u64, Ordering::Relaxed);
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.raw_bytes
            .fetch_add(cargo.raw_bytes as u64, Ordering::Relaxed);
        let (sender, reply) = oneshot::channel();
        // Twice the timeout, as the relay waits one timeout for the other owners.
        let deadline = self.context.env.deadline(self.peer_timeout * 2);
        let done = Box::new(move |reply| drop(sender.send(reply)));
        self.context
            .peers
            .submit(relay, Request::Ship(shipment), deadline, done);
        Ok((
            bytes,
            InFlightShipment {
                relay,
                hints: cargo.hints,
                reply,
            },
        ))
    }

    /// Waits for the answer to a shipment and removes the confirmed hints.
    async fn finish(&self, dc: &str, sent: InFlightShipment, round: Round) -> Round {
        let closed = || Error::new(ErrorKind::Closed, "the request was dropped");
        let reply = sent
            .reply
            .await
            .unwrap_or_else(|_| Err(closed()))
            .and_then(Response::into_result);
        let (confirmed, epoch, now) = match reply {
            Ok(Response::Shipped {
                confirmed,
                epoch,
                now,
            }) => (confirmed, epoch, now),
            Ok(Response::StaleEpoch { epoch }) => {
                self.catch_up(epoch).await;
                return if round == Round::Halted {
                    round
                } else {
                    Round::Refused
                };
            }
            // Only this shipment is refused: go on with the others.
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::InvalidArgument | ErrorKind::Corruption
                ) =>
            {
                return if round == Round::Halted {
                    round
                } else {
                    Round::Refused
                };
            }
            _ => {
                self.with(dc, |dc| dc.failed = Some(sent.relay));
                return Round::Halted;
            }
        };
        let mut took = BTreeSet::new();
        let mut lack = BTreeSet::new();
        for (record, hints) in sent.hints.iter().enumerate() {
            // Bit `i` is set if the `i`-th owner of the record has stored it.
            let mask = confirmed.get(record).copied().unwrap_or_default();
            for (owner, (hint, noted)) in hints.iter().enumerate() {
                if u32::from(mask) >> owner & 1 == 1 {
                    self.context.hints.delivered(hint, *noted);
                    took.insert(hint.owner);
                } else {
                    lack.insert(hint.owner);
                }
            }
        }
        if lack.is_empty() {
            return round;
        }
        self.context.replica.clock.absorb(now);
        let until = self.context.env.now() + REFUSAL_PAUSE;
        self.with(dc, |dc| {
            dc.heard = dc.heard.max(now);
            dc.refusing
                .extend(lack.difference(&took).map(|owner| (*owner, until)));
        });
        self.catch_up(epoch).await;
        if round == Round::Halted {
            round
        } else {
            Round::Refused
        }
    }

    async fn catch_up(&self, epoch: Epoch) {
        if current(self.context.source.as_ref()).is_ok_and(|topology| topology.epoch < epoch) {
            // Perhaps no reachable member has that epoch yet; the next round tries again.
            let _fetched = self
                .context
                .source
                .refresh(epoch, self.context.env.deadline(self.peer_timeout))
                .await;
        }
    }

    async fn keep_pace(&self, dc: &str, bytes: usize) {
        let now = self.context.env.now();
        let wait = self
            .with(dc, |dc| dc.pace.spend(bytes, now))
            .unwrap_or_default();
        if !wait.is_zero() {
            self.context.env.sleep(wait).await;
        }
    }
}
