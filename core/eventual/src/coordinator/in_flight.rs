//! In-flight limit for a node's requests to other members. A request over the limit waits before anything is
//! stored. A client that sends too much is slowed down, or gets `Overloaded` with nothing applied.

use std::sync::Arc;
use std::time::Duration;

use ringkeep_base::capacity::Capacity;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{Coordinator, KeyReplicas};
use crate::replica::Minted;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::settings::Settings;
use ringkeep_causality::Payload;
use ringkeep_peers::WriteRequest;

/// A request takes one permit, and one more for this many bytes that it sends to each member, or holds until
/// they answer.
const PERMIT_BYTES: u64 = 1 << 10;
/// The charge of a port for a request covers siblings of this size.
const UNCOUNTED_BYTES: u64 = 8 << 10;
/// How often a write looks whether records with large siblings have left.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Limits the requests to other members.
#[derive(Debug)]
pub struct InFlightLimit {
    free: Arc<Semaphore>,
    permits_max: u32,
    /// The memory of records, as far as their siblings make them larger than their writes.
    siblings: Arc<Capacity>,
    /// The queue of the writes that may add to it.
    turn: tokio::sync::Mutex<()>,
}

impl InFlightLimit {
    /// Takes half of what a connection allows. The other half is for late replies, hints, repairs and
    /// partition moves.
    #[must_use]
    pub fn new(settings: &Settings) -> Self {
        let by_memory = u32::try_from(settings.memory().peer / PERMIT_BYTES).unwrap_or(u32::MAX);
        let permits_max = (settings.tuning.requests_in_flight.min(by_memory) / 2).max(1);
        Self {
            free: Arc::new(Semaphore::new(permits_max as usize)),
            permits_max,
            // Each owner also receives the records of the others, and merges them into a copy.
            siblings: Capacity::new("siblings", settings.memory().rewritten / 4),
            turn: tokio::sync::Mutex::default(),
        }
    }

    /// Takes the permits for a request of this size. Returns `None` if it must wait.
    pub(super) fn take_now(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.free)
            .try_acquire_many_owned(self.permits_for(bytes))
            .ok()
    }

    /// Like `take_now`, but waits in turn.
    ///
    /// # Errors
    /// `Overloaded` if the deadline passes first.
    pub(super) async fn take(
        &self,
        bytes: usize,
        deadline: Deadline,
    ) -> Result<OwnedSemaphorePermit> {
        match deadline
            .limit(Arc::clone(&self.free).acquire_many_owned(self.permits_for(bytes)))
            .await
        {
            Ok(Ok(taken)) => Ok(taken),
            Ok(Err(_)) | Err(_) => Err(overloaded()),
        }
    }

    /// Counts the bytes of a new record that the permits of its write do not cover, for as long as it is in memory.
    pub(super) fn count_siblings(&self, mut minted: Minted, permit: &InFlightPermit) -> Minted {
        let covered = permit
            .as_ref()
            .map_or(0, |permit| permit.num_permits() as u64 * PERMIT_BYTES);
        if minted.record.len() as u64 > 2 * covered + UNCOUNTED_BYTES && permit.is_some() {
            minted.record = self.siblings.attach(minted.record);
        }
        minted
    }

    /// Whether records with large siblings have used up their memory.
    pub(super) fn lacks_memory(&self) -> bool {
        self.siblings.is_used_up()
    }

    /// The number of permits that requests hold.
    pub(super) fn taken(&self) -> usize {
        (self.permits_max as usize).saturating_sub(self.free.available_permits())
    }

    /// The number of permits for this many bytes. A request larger than the limit takes all permits.
    fn permits_for(&self, bytes: usize) -> u32 {
        let permits = 1 + bytes as u64 / PERMIT_BYTES;
        u32::try_from(permits)
            .unwrap_or(u32::MAX)
            .min(self.permits_max)
    }
}

/// The permits of a write, held until its level is met or has failed. `None` if this node is the only owner.
pub(super) type InFlightPermit = Option<OwnedSemaphorePermit>;

impl Coordinator {
    /// Whether this node is the only owner of a key.
    pub(super) fn is_alone(&self, replicas: &KeyReplicas) -> bool {
        replicas.owners[..] == [self.me()]
    }

    /// Takes the permits for a write. Returns `None` if it must wait.
    pub(super) fn permit_now(
        &self,
        replicas: &KeyReplicas,
        request: &WriteRequest,
    ) -> Option<InFlightPermit> {
        if self.is_alone(replicas) {
            Some(None)
        } else if self.in_flight.lacks_memory() {
            None
        } else {
            self.in_flight.take_now(sent_bytes(request)).map(Some)
        }
    }

    /// Like `permit_now`, but waits.
    ///
    /// # Errors
    /// `Overloaded` if the deadline passes first. Nothing is stored then.
    pub(super) async fn permit(
        &self,
        replicas: &KeyReplicas,
        request: &WriteRequest,
    ) -> Result<InFlightPermit> {
        if self.is_alone(replicas) {
            return Ok(None);
        }
        let permit = self
            .in_flight
            .take(sent_bytes(request), request.deadline)
            .await?;
        Ok(Some(permit))
    }

    /// Waits until there is memory for the siblings of a write. Keep the result until the write is minted and counted.
    pub(super) async fn wait_for_siblings(
        &self,
        replicas: &KeyReplicas,
        request: &WriteRequest,
    ) -> Result<Option<tokio::sync::MutexGuard<'_, ()>>> {
        let replica = &self.context.replica;
        // With a slow disk, many writes would pass before the first one is counted.
        let may_lack = self.in_flight.lacks_memory() || replica.engine().is_slow();
        if !may_lack || self.is_alone(replicas) {
            return Ok(None);
        }
        let stored = replica
            .record_bytes(replicas.copy, request.bucket, &request.key)
            .await;
        if stored as u64 <= sent_bytes(request) as u64 + UNCOUNTED_BYTES {
            return Ok(None);
        }
        let turn = async {
            let turn = self.in_flight.turn.lock().await;
            while self.in_flight.lacks_memory() {
                self.context.env.sleep(POLL_INTERVAL).await;
            }
            Some(turn)
        };
        request.deadline.limit(turn).await.map_err(|_| overloaded())
    }
}

/// Roughly the bytes that a write sends to each member.
fn sent_bytes(request: &WriteRequest) -> usize {
    let value = match &request.change {
        Payload::Value(value) => value.len(),
        Payload::Tombstone => 0,
    };
    request.key.len() + value
}

fn overloaded() -> Error {
    let text = "too many requests from this node to other members are in flight: try again, with fewer at once";
    Error::new(ErrorKind::Overloaded, text)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use ringkeep_base::Env;
    use ringkeep_base::env::SystemClock;

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_for_a_permit_and_is_overloaded_at_its_deadline() {
        let env = Env::new(
            tokio::runtime::Handle::current(),
            Arc::new(SystemClock),
            1,
            String::new(),
        );
        let mut settings = Settings::default();
        settings.tuning.requests_in_flight = 8;
        let limit = InFlightLimit::new(&settings);
        let large = limit
            .take_now(1 << 30)
            .expect("a request above the limit can run alone");
        assert!(limit.take_now(0).is_none());
        let refused = limit
            .take(0, env.deadline(Duration::from_secs(1)))
            .await
            .unwrap_err();
        assert_eq!(
            (refused.kind(), refused.maybe_applied()),
            (ErrorKind::Overloaded, false)
        );
        let (waited, ()) = tokio::join!(
            limit.take(3 << 10, env.deadline(Duration::from_secs(1))),
            async {
                drop(large);
            }
        );
        let waited = waited.unwrap();
        assert!(limit.take_now(0).is_none(), "all four permits are in use");
        drop(waited);
        assert!(limit.take_now(0).is_some());
    }
}
