//! Tells a wait whether a member has lost power since a write. No wall clock takes part: it is often wrong after a boot.
//! Members keep a lower bound of the **age** of each failure. It grows only while they run, so an error makes a failure
//! seem more recent, and a wait fails rather than confirm a lost write. All members learn of each failure, because the
//! one that had it may leave. Damage on a disk counts as such a failure.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Buf, BufMut};
use futures_util::future::join_all;
use tokio::time::Instant;

use super::requests::ask_member;
use crate::NodeCore;
use ringkeep_base::{NodeNumber, Result};
use ringkeep_peers::TopologySource;
use ringkeep_storage::Batch;
use ringkeep_storage::key::meta_key;
use ringkeep_wire::control::{Kind, POWER_FAILURES_MAX, PowerFailures};

/// The entry with the ids and ages.
const NAME: &str = "archive/power_failures";
/// How often a member looks for others that have not heard of a failure.
const SPREAD_INTERVAL: Duration = Duration::from_secs(1);
/// The ages are stored again once the least one has grown by one part in this many.
const GROWTH_PARTS: u64 = 16;

/// The failures that a member knows.
#[derive(Default, Debug)]
pub(super) struct Ages {
    /// By the id of a failure: an age in milliseconds, and when it had that.
    known: BTreeMap<u64, (u64, Instant)>,
    /// The least age that is on the disk. `None` before the entry is read.
    stored_ms: Option<u64>,
    /// The damaged places of the disk that have counted as a failure.
    damages: u64,
}

impl Ages {
    fn at(&self, now: Instant) -> BTreeMap<u64, u64> {
        let known = self.known.iter();
        BTreeMap::from_iter(known.map(|(id, age)| (*id, grown(*age, now))))
    }

    /// Keeps the greater age of each failure, and only the latest failures. Returns whether one is new.
    fn merge(&mut self, ages_ms: BTreeMap<u64, u64>, now: Instant) -> bool {
        let before = self.at(now);
        for (id, age_ms) in ages_ms {
            if before.get(&id) < Some(&age_ms) {
                self.known.insert(id, (age_ms, now));
            }
        }
        let mut latest = Vec::from_iter(std::mem::take(&mut self.known));
        latest.sort_by_key(|(_, age)| grown(*age, now));
        self.known
            .extend(latest.into_iter().take(POWER_FAILURES_MAX));
        self.known.keys().any(|id| !before.contains_key(id))
    }

    fn store(&mut self, batch: &mut Batch, now: Instant) {
        let ages_ms = self.at(now);
        self.stored_ms = Some(least(&ages_ms));
        let mut value = Vec::new();
        for (id, age_ms) in ages_ms {
            value.put_u64(id);
            value.put_u64(age_ms);
        }
        batch.put(meta_key(NAME), value.into());
    }
}

fn grown((age_ms, at): (u64, Instant), now: Instant) -> u64 {
    let elapsed_ms = now.saturating_duration_since(at).as_millis();
    age_ms.saturating_add(elapsed_ms.try_into().unwrap_or(u64::MAX))
}

fn least(ages_ms: &BTreeMap<u64, u64>) -> u64 {
    ages_ms.values().copied().min().unwrap_or(u64::MAX)
}

fn with_ages<T>(core: &NodeCore, work: impl FnOnce(&mut Ages, Instant) -> T) -> Result<T> {
    let mut ages = core.archive_status.power_failures.lock();
    let now = core.env.now();
    if ages.stored_ms.is_none() {
        let mut value = core.engine.get(&meta_key(NAME))?.unwrap_or_default();
        let next = || Some((value.try_get_u64().ok()?, value.try_get_u64().ok()?));
        let stored = BTreeMap::from_iter(std::iter::from_fn(next));
        ages.stored_ms = Some(least(&stored));
        ages.merge(stored, now);
    }
    Ok(work(&mut ages, now))
}

pub(super) fn power_failures(core: &NodeCore) -> Result<PowerFailures> {
    let damages = core.engine.stats().damages;
    let is_new = with_ages(core, |ages, _| ages.damages < damages)?;
    if is_new {
        let mut batch = Batch::new();
        note_power_failure(core, &mut batch)?;
        let _best_effort = core.engine.apply(batch);
    }
    let ages_ms = with_ages(core, |ages, now| ages.at(now))?;
    Ok(PowerFailures { ages_ms })
}

/// Adds to a batch that this node returns from a power failure now.
pub(crate) fn note_power_failure(core: &NodeCore, batch: &mut Batch) -> Result<()> {
    if core.settings.archive.is_none() {
        return Ok(());
    }
    let damages = core.engine.stats().damages;
    let id = core.identity.nonce.wrapping_add(damages);
    with_ages(core, |ages, now| {
        ages.damages = damages;
        ages.merge(BTreeMap::from([(id, 0)]), now);
        ages.store(batch, now);
    })
}

/// Takes over what another member knows. Stores all ages if a failure is new, or if they have grown enough.
pub(super) fn learn_power_failures(core: &NodeCore, heard: PowerFailures) -> Result<()> {
    with_ages(core, |ages, now| {
        let is_new = ages.merge(heard.ages_ms, now);
        let stored_ms = ages.stored_ms.unwrap_or(0);
        let due_ms = stored_ms.saturating_add(stored_ms / GROWTH_PARTS);
        if is_new || least(&ages.at(now)) > due_ms {
            let mut batch = Batch::new();
            ages.store(&mut batch, now);
            // A failing disk must not stop a wait. If it loses this batch, that is another failure.
            let _best_effort = core.engine.apply(batch);
        }
    })
}

/// Exchanges the known failures with these members. Returns those that have answered.
async fn exchange_power_failures(core: &NodeCore, mut members: Vec<NodeNumber>) -> Vec<NodeNumber> {
    let timeout = Duration::from_millis(core.settings.timeouts.peer_ms);
    let deadline = core.env.deadline(timeout);
    let exchange = async |node: &NodeNumber| {
        let request = Kind::PowerFailures(power_failures(core).ok()?);
        let reply = deadline.limit(ask_member(core, *node, request, deadline));
        let Ok(Ok(Kind::PowerFailures(heard))) = reply.await else {
            return None;
        };
        learn_power_failures(core, heard).ok().map(|()| *node)
    };
    members.retain(|node| Some(*node) != core.topology.number() && !core.peers.is_down(*node));
    let answered = join_all(members.iter().map(exchange)).await;
    answered.into_iter().flatten().collect()
}

fn member_numbers(core: &NodeCore) -> Vec<NodeNumber> {
    let topology = core.topology.current();
    topology.map_or_else(Vec::new, |topology| {
        topology.members.keys().copied().collect()
    })
}

/// Has one exchange with each member, and another after each new failure, until the node closes.
pub(super) async fn spread_power_failures(core: &NodeCore) {
    let mut ids = Vec::new();
    let mut informed = Vec::new();
    while !core.gate.is_closed() {
        let _read_again = learn_power_failures(core, PowerFailures::default());
        let known = power_failures(core).unwrap_or_default();
        if !known.ages_ms.keys().eq(&ids) {
            ids = Vec::from_iter(known.ages_ms.into_keys());
            informed.clear();
        }
        let mut members = member_numbers(core);
        informed.retain(|node| members.contains(node));
        members.retain(|node| !informed.contains(node));
        informed.extend(exchange_power_failures(core, members).await);
        core.env.sleep(SPREAD_INTERVAL).await;
    }
}

/// Whether a member may have lost power since a write that had this age at that time. One is enough, because the
/// others may have joined later.
pub(super) async fn has_lost_power(core: &NodeCore, write_age: (u64, Instant)) -> Result<bool> {
    exchange_power_failures(core, member_numbers(core)).await;
    let least_ms = least(&power_failures(core)?.ages_ms);
    Ok(least_ms < u64::MAX && least_ms <= grown(write_age, core.env.now()))
}
