//! Lists the keys in all shards of a bucket that this node leads. Each value was current at some
//! moment during the call, but the page as a whole is not a snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;

use super::keys;
use super::record::{ExpiryPolicy, Record};
use super::shard::Shard;
use super::transact::Leader;
use crate::leading::Message;
use crate::settlement::Settlement;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{PartitionId, Time};
use ringkeep_base::inner;
use ringkeep_commands::collections::is_anchor;
use ringkeep_commands::{Command, FoundValue, KEYS_MAX, pack};
use ringkeep_peers::{current, gone};
use ringkeep_ring::Topology;
use ringkeep_ring::shard::{ShardId, Term};
use ringkeep_storage::key::{after, prefix_bounds};
use ringkeep_storage::{NextKeys, refill};
use ringkeep_wire::listing::{Listed, Listing, share};

/// Number of expired values after which a page deletes them and checks its deadline.
const EXPIRED_MAX: usize = 4_096;

/// Number of pages of a deleted collection that one transaction frees.
const COLLECTED_MAX: u64 = 512;

/// Number of keys that are read before other tasks get a turn, in about a millisecond.
const PIECE_ITEMS: usize = 1_024;

/// The read position in one shard.
struct Cursor {
    shard: Arc<Shard>,
    term: Term,
    expiry_policy: ExpiryPolicy,
    /// Keys that have been read but not returned yet, in descending order. The last one's key is
    /// taken. Large records are read again when the page returns them.
    ready: Vec<(Bytes, Option<Record>)>,
    /// The engine key at which to continue. `None` if the shard has no more keys in the range.
    next: Option<Bytes>,
    /// The engine key at which the range ends.
    end: Bytes,
    /// How many keys were taken from the engine so far.
    taken: usize,
}

impl Leader {
    /// Lists the first keys in a range.
    ///
    /// # Errors
    /// `QuorumUnavailable` if this node no longer leads a shard, `Timeout`, and errors from the
    /// storage engine.
    pub async fn list(self: &Arc<Self>, listing: &Listing, deadline: Deadline) -> Result<Listed> {
        let page = self.read_page(listing, deadline).await;
        page.map_err(|error| self.as_outage(error, listing.bucket))
    }

    async fn read_page(self: &Arc<Self>, listing: &Listing, deadline: Deadline) -> Result<Listed> {
        let mut cursors = self.cursors(listing)?;

        let mut page = Listed {
            partitions: Vec::new(),
            unused: self.unused(listing)?,
            items: Vec::new(),
            more: false,
            now: Time(0),
        };
        let mut keys = NextKeys::default();
        let items = (share(listing.items_max, cursors.len()) as usize).min(PIECE_ITEMS);
        let chunk_bytes = listing.bytes_max as usize / cursors.len().max(1);
        let mut read = 0;
        for (index, cursor) in cursors.iter_mut().enumerate() {
            page.partitions.push(cursor.shard.id.partition);
            if let Some(key) = self.next_key(cursor, |_| items, chunk_bytes)? {
                keys.push(key, index);
            }
            pause(&mut read, items).await;
        }
        let mut bytes = 0;
        let mut skipped = 0;
        let mut expired = BTreeMap::<_, Vec<_>>::new();
        while let Some((_, index)) = keys.first() {
            let cursor = &mut cursors[index];
            if page.items.len() >= listing.items_max as usize || bytes >= listing.bytes_max as usize
            {
                page.more = true;
                break;
            }
            let record = cursor.ready.pop().and_then(|(_, record)| record);
            let merged = page.items.len();
            let missing = listing.items_max as usize - page.items.len();
            // Read more at a time after many expired keys, because those do not fill the page.
            let items = |taken| refill(taken, merged, missing).max(skipped).min(PIECE_ITEMS);
            let following = self.next_key(cursor, items, chunk_bytes)?;
            let Some(key) = keys.replace_first(following) else {
                continue;
            };

            let record = match record {
                None => {
                    cursor
                        .shard
                        .state
                        .lock()
                        .read(cursor.shard.id, &key, self.deps.engine())?
                }
                record => record,
            };
            match record {
                Some(record) if cursor.expiry_policy.has_expired(&record) => {
                    expired.entry(cursor.shard.id).or_default().push(key);
                    skipped += 1;
                    if skipped % EXPIRED_MAX == 0 {
                        self.expire_all(std::mem::take(&mut expired), deadline)
                            .await?;
                        if deadline.passed() {
                            // The next scan has fewer of them to skip.
                            return Err(Error::new(ErrorKind::Timeout, "the deadline passed"));
                        }
                    }
                }
                // The version 0 tells the coordinator to read the value by itself.
                Some(record) if record.value.len() > listing.bytes_max as usize => {
                    let left_out = FoundValue {
                        version: Time(0),
                        expires: None,
                        value: Bytes::new(),
                    };
                    page.items.push((key, left_out));
                    page.more = true;
                    break;
                }
                Some(record) => {
                    bytes += key.len() + record.value.len();
                    page.items.push((key, record.into_found()));
                }
                // The key was deleted meanwhile.
                None => {}
            }
            pause(&mut read, 1).await;
        }
        self.confirm(&cursors, deadline).await?;
        self.expire_all(expired, deadline).await?;
        page.now = self.deps.env.time();
        Ok(page)
    }

    /// Whether this node leads a shard in a term of its present owners, so that its lists contain the shard.
    #[must_use]
    pub fn lists(&self, id: ShardId, topology: &Topology) -> bool {
        let shard = self.replicas.get(id);
        let term = shard.and_then(|shard| {
            shard
                .state
                .lock()
                .leading
                .as_ref()
                .map(|leading| leading.term)
        });
        term.is_some_and(|term| term.epoch == self.replicas.owners_changed(id, topology))
    }

    /// The partitions of a listing whose shards this owner has never written. A replica stores its hard state before its
    /// first batch, and deletes them only after it has learned of other owners.
    fn unused(&self, listing: &Listing) -> Result<Vec<PartitionId>> {
        let topology = current(self.deps.source.as_ref())?;
        let mut unused = Vec::new();
        for partition in topology.partitions_with(listing.bucket, &listing.prefix) {
            let id = ShardId {
                partition,
                bucket: listing.bucket,
            };
            if !self.replicas.leads(id) && self.deps.engine().get(&keys::hard_state(id))?.is_none()
            {
                unused.push(partition);
            }
        }
        if current(self.deps.source.as_ref())?.epoch != topology.epoch {
            // This node may just have deleted a replica.
            return Ok(Vec::new());
        }
        let bucket = topology
            .buckets
            .get(&listing.bucket)
            .ok_or_else(|| gone(listing.bucket))?;
        unused.retain(|partition| {
            (topology.changed_for(*partition, bucket)..=topology.epoch).contains(&listing.epoch)
                && topology.is_at_rest(*partition)
                && topology
                    .replica_set(*partition, bucket)
                    .present()
                    .contains(&self.deps.number)
        });
        Ok(unused)
    }

    /// Creates a cursor at the start of the range for each shard that this node leads.
    fn cursors(&self, listing: &Listing) -> Result<Vec<Cursor>> {
        let topology = current(self.deps.source.as_ref())?;
        let bucket = topology
            .buckets
            .get(&listing.bucket)
            .ok_or_else(|| gone(listing.bucket))?;
        let mut cursors = Vec::new();
        for partition in topology.partitions_with(listing.bucket, &listing.prefix) {
            topology.loads().check_loaded(partition, bucket.id)?;
            let id = ShardId {
                partition,
                bucket: listing.bucket,
            };
            let Some(shard) = self.replicas.get(id) else {
                continue;
            };
            let state = shard.state.lock();
            let epoch = topology.changed_for(partition, bucket);
            let Some(leading) = state
                .leading
                .as_ref()
                .filter(|leading| leading.term.epoch == epoch)
            else {
                continue;
            };
            let term = leading.term;
            let expiry_policy = self.replicas.expiry_policy(leading.elected_ms);
            let generation = state.hard_state.generation;
            let start = listing.after.clone().max(listing.prefix.clone());
            let from = keys::record(id, generation, &start);
            let skips = !listing.inclusive && start == listing.after;
            drop(state);
            let next = Some(if skips { after(&from) } else { from });
            let mut end = prefix_bounds(&keys::record(id, generation, &listing.prefix)).to;
            if !listing.end.is_empty() {
                end = end.min(keys::record(id, generation, &listing.end));
            }
            if !inner::is_inner(&listing.prefix) {
                end = end.min(keys::record(id, generation, inner::MARK));
            }
            let next = next.filter(|next| *next < end);
            cursors.push(Cursor {
                shard,
                term,
                expiry_policy,
                ready: Vec::new(),
                next,
                end,
                taken: 0,
            });
        }
        Ok(cursors)
    }

    /// Takes the next key of a shard. If none is ready, it reads as many as `items(cursor.taken)` returns.
    fn next_key(
        &self,
        cursor: &mut Cursor,
        items: impl FnOnce(usize) -> usize,
        bytes_max: usize,
    ) -> Result<Option<Bytes>> {
        if cursor.ready.is_empty()
            && let Some(from) = cursor.next.take()
        {
            let state = cursor.shard.state.lock();
            let page = self.deps.engine().scan_small(
                &from,
                &cursor.end,
                items(cursor.taken),
                bytes_max,
            )?;
            drop(state);
            cursor.next = match page.items.last() {
                Some((key, _)) if page.more => Some(after(key)),
                _ => None,
            };
            cursor.taken += page.items.len();
            cursor.ready.reserve(page.items.len());
            for (key, bytes) in page.items.into_iter().rev() {
                cursor.ready.push((
                    keys::user_key(key),
                    bytes.as_ref().map(Record::decode).transpose()?,
                ));
            }
        }
        Ok(cursor.ready.last_mut().map(|(key, _)| std::mem::take(key)))
    }

    /// Deletes the expired values of several shards.
    pub(crate) async fn expire_all(
        self: &Arc<Self>,
        expired: BTreeMap<ShardId, Vec<Bytes>>,
        deadline: Deadline,
    ) -> Result<()> {
        let expiring = expired
            .iter()
            .map(|(shard, keys)| self.expire(*shard, keys, deadline));
        join_all(expiring).await.into_iter().collect()
    }

    /// Deletes expired values, so that a later leader with another clock does not return them. Collects the pages of
    /// the anchors among the keys.
    pub(crate) async fn expire(
        self: &Arc<Self>,
        shard: ShardId,
        keys: &[Bytes],
        deadline: Deadline,
    ) -> Result<()> {
        let (anchors, keys): (Vec<_>, Vec<_>) =
            keys.iter().cloned().partition(|key| is_anchor(key));
        for anchor in &anchors {
            if deadline.passed() {
                break;
            }
            let collect = |pages| [Command::Collect.call([anchor.clone(), pack([pages])])];
            match self
                .transact_own(shard, collect(COLLECTED_MAX), deadline)
                .await
            {
                // The pages are too large for one transaction.
                Err(error) if error.kind() == ErrorKind::InvalidArgument => {
                    self.transact_own(shard, collect(2), deadline).await?;
                }
                Err(error) => return Err(error),
                Ok(_) => {}
            }
            tokio::task::yield_now().await;
        }
        for keys in keys.chunks(KEYS_MAX) {
            // Reading an expired value deletes it.
            let calls: Vec<_> = keys
                .iter()
                .map(|key| Command::Exists.call([key.clone()]))
                .collect();
            match self.transact_own(shard, &calls[..], deadline).await {
                // The values are too large for one transaction.
                Err(error) if error.kind() == ErrorKind::InvalidArgument => {
                    for call in calls {
                        self.transact_own(shard, [call], deadline).await?;
                        tokio::task::yield_now().await;
                    }
                }
                Err(error) => return Err(error),
                Ok(_) => {}
            }
        }
        Ok(())
    }

    /// Waits until everything that was read is committed, and a majority has confirmed that this
    /// node still leads.
    async fn confirm(self: &Arc<Self>, cursors: &[Cursor], deadline: Deadline) -> Result<()> {
        let settlement = Settlement::default();
        for cursor in cursors {
            let mut guard = cursor.shard.state.lock();
            let version = guard.backlog.position().version;
            let leading = guard
                .leading
                .as_mut()
                .filter(|leading| leading.term == cursor.term);
            let leading = leading.ok_or_else(deposed)?;
            leading.step(Message::Read(None));
            if !leading.is_settled(version) {
                leading.wait(version, self.deps.env.now(), settlement.waiter());
                self.replicator.notify(&cursor.shard, leading);
            }
        }
        deadline.limit(settlement.ended()).await?;
        for result in settlement.into_results().into_iter().flatten() {
            result.map_err(|_| deposed())?;
        }
        Ok(())
    }
}

/// Lets other tasks run after every `PIECE_ITEMS` keys.
async fn pause(read: &mut usize, keys: usize) {
    *read += keys;
    if *read >= PIECE_ITEMS {
        *read = 0;
        tokio::task::yield_now().await;
    }
}

fn deposed() -> Error {
    Error::new(
        ErrorKind::QuorumUnavailable,
        "another owner has become the leader of some keys",
    )
}
