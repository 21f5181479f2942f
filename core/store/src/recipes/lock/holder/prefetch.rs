//! In a worker's loop, the transaction that ends a job also claims the next one. That job waits in the store for a moment.
//! Unless a claim takes it by then, it goes back to its queue, and its attempt does not count.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::{Guard, Holder, Locks, Reply, Request, Status, Subject};
use crate::bucket::{Bucket, Resolved};
use crate::strong::transact;
use crate::version::Version;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::Result;
use ringkeep_commands::{self as commands, Ending};
use ringkeep_peers::{Caller, Naming, TransactRequest};
use ringkeep_ring::shard::ShardId;

/// How long a prefetched job waits.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// The part of a holder in a prefetch.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) enum Prefetch {
    #[default]
    No,
    /// Its `done` claims the next job.
    Wanted,
    /// It has done so, for the holder with this id.
    Sent(u64),
    /// It is that other holder.
    Successor,
}

impl Locks {
    /// Whether the job of a worker's loop runs.
    pub(crate) fn has_worker(&self) -> bool {
        self.all().iter().any(|holder| {
            let progress = holder.progress.lock();
            progress.is_handled || progress.is_running && progress.prefetch == Prefetch::Wanted
        })
    }

    /// Gives back the prefetched jobs of the queues with this name.
    pub(crate) fn drop_prefetched(&self, name: &[u8]) {
        while self.take_prefetched(|holder| holder.key == name).is_some() {}
    }

    fn take_prefetched(&self, is_wanted: impl Fn(&Holder) -> bool) -> Option<Guard> {
        let mut all = self.prefetched.lock();
        let index = all.iter().position(|guard| is_wanted(&guard.0))?;
        Some(all.remove(index))
    }
}

impl Guard {
    /// Takes a job that was prefetched with these arguments.
    pub(crate) fn prefetched(
        bucket: &Bucket,
        name: &Bytes,
        lease: Duration,
        subject: Subject,
    ) -> Option<Self> {
        let is_wanted = |holder: &Holder| {
            holder.key == name
                && holder.bucket.name() == bucket.name()
                && holder.ttl == lease
                && holder.subject == subject
        };
        bucket
            .store
            .locks
            .take_prefetched(is_wanted)
            .filter(|guard| guard.check().is_ok())
    }

    pub(crate) fn want_prefetch(&self) {
        self.0.progress.lock().prefetch = Prefetch::Wanted;
    }

    /// Gives back the job that this holder has prefetched, unless a claim has taken it. It prefetches no other.
    pub(crate) async fn undo_prefetch(&self) {
        let prefetch = std::mem::take(&mut self.0.progress.lock().prefetch);
        if let Some(next) = self
            .0
            .bucket
            .store
            .locks
            .take_prefetched(|holder| prefetch == Prefetch::Sent(holder.id))
        {
            let _repeated_in_the_background = next.finish(Ending::Unseen, 0).await;
        }
    }
}

impl Holder {
    /// The holder of the next job, if the request that ends this one should claim it. Only the first attempt does.
    pub(super) fn successor(&self) -> Option<Guard> {
        let progress = self.progress.lock();
        if progress.prefetch != Prefetch::Wanted || progress.ending != Some((Ending::Done, 0)) {
            return None;
        }
        drop(progress);
        let next = Guard::new(
            self.bucket.clone(),
            self.key.clone(),
            self.ttl,
            self.subject,
        )
        .ok()?;
        self.progress.lock().prefetch = Prefetch::Sent(next.0.id);
        next.0.progress.lock().prefetch = Prefetch::Successor;
        Some(next)
    }

    /// If the answer is lost, the next job returns after its lease, as that of any claim does.
    pub(super) async fn finish_and_claim(
        &self,
        request: &Request,
        guard: Guard,
        resolved: &Resolved,
        deadline: Deadline,
    ) -> Result<Option<Version>> {
        let next = Arc::clone(&guard.0);
        // A store that closes waits for this, and then gives the job back.
        let turn = next.turn.lock().await;
        let (Some(finish), Some(claim)) = (self.command(request), next.command(&Request::Take))
        else {
            return Err(self.refusal(None));
        };
        let shard = ShardId {
            partition: resolved.partition(&self.key),
            bucket: resolved.id,
        };
        let message = TransactRequest {
            naming: Naming::Partition,
            caller: Caller::EventLoop,
            ..TransactRequest::new(shard, [finish, claim], deadline, self.env().trace())
        };
        let sent = self.env().uptime();
        let (reply, version) = transact(&self.bucket, resolved, message).await?.last()?;
        self.progress.lock().is_finished = true;
        if let commands::Reply::Array(replies) = reply
            && let Ok(job @ [commands::Reply::Bulk(_), _]) = <[_; 2]>::try_from(replies)
        {
            next.receive_job(job)?;
            next.progress.lock().stored = Some((Arc::clone(&resolved.topology), shard));
            next.life.lock().reply(
                &Request::Take,
                sent,
                Reply::Done(version),
                self.env().uptime(),
            );
            drop(turn);
            if next.status() == Status::Held {
                self.bucket.store.locks.prefetched.lock().push(guard);
                next.start_maintenance();
            }
        }
        Ok(version)
    }

    /// Ends this holder if no claim takes its job in time.
    pub(super) async fn expire_prefetched(&self) {
        let locks = &self.bucket.store.locks;
        if locks
            .prefetched
            .lock()
            .iter()
            .any(|guard| guard.0.id == self.id)
        {
            let wait = self.env().deadline(WAIT_MAX.min(self.ttl / 4));
            let _passed = wait.limit(self.ended.notified()).await;
            drop(locks.take_prefetched(|holder| holder.id == self.id));
        }
    }
}
