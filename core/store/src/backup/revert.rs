//! Gives keys their state in a source, while the application may use them. It writes only what differs, and counts that.
//! A key or a collection changes in one step. Without a permit, it only counts.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::load::{by_bucket, call_lanes, key_lanes, put, read, run_each, to_majority};
use super::permit::Permit;
use super::retry;
use super::source::{Item, Source};
use crate::context::Context;
use crate::entry::Value;
use crate::export::ttl_of;
use crate::options::expiry;
use crate::strong::no_reply;
use crate::{Bucket, Store};
use ringkeep_base::error::Result;
use ringkeep_base::sync::Mutex;
use ringkeep_commands::collections::{Pages, Type, split_head};
use ringkeep_commands::revert::{Action, DELETION_START, Effect, Revert, staged_anchor};
use ringkeep_commands::{Call, Expiry, Inner, Reply, is_inner_key, pack};
use ringkeep_ring::shard::ShardId;
use ringkeep_ring::{BucketSettings, Kind};

/// The changes of a restore.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Counts {
    unchanged: u64,
    added: u64,
    changed: u64,
    deleted: u64,
    kept: u64,
    jobs_added: u64,
    jobs_deleted: u64,
    jobs_kept: u64,
}

impl Counts {
    fn note(&mut self, effect: Effect) {
        *match effect {
            Effect::Unchanged => &mut self.unchanged,
            Effect::Added => &mut self.added,
            Effect::Changed => &mut self.changed,
            Effect::Deleted => &mut self.deleted,
            Effect::Kept => &mut self.kept,
        } += 1;
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} keys added, {} changed, {} deleted, {} unchanged",
            self.added, self.changed, self.deleted, self.unchanged
        )?;
        if self.kept > 0 {
            write!(f, ", {} kept because they are in use", self.kept)?;
        }
        if self.jobs_added + self.jobs_deleted > 0 {
            write!(
                f,
                "; {} jobs deleted, {} added",
                self.jobs_deleted, self.jobs_added
            )?;
        }
        if self.jobs_kept > 0 {
            write!(
                f,
                "; {} jobs kept, because the point has nothing of their cache",
                self.jobs_kept
            )?;
        }
        Ok(())
    }
}

/// A large collection whose pages are being written. They get a new id, so that they do not mix with present ones.
struct Staged {
    bucket: String,
    pages: Pages,
    /// Its head, and the anchors of pages that it has detached.
    last: Vec<Call>,
}

/// The calls for some records of a strong bucket. Those of `second` need those of `first`.
#[derive(Default)]
struct Calls {
    first: Vec<Call>,
    second: Vec<Call>,
}

pub(super) struct Reverter<'a> {
    store: &'a Store,
    source: &'a Source,
    permit: Option<&'a Permit>,
    action: Action,
    /// The collections by their shard and their first anchor in the source.
    staged: BTreeMap<(ShardId, Bytes), Staged>,
    counts: Mutex<Counts>,
}

impl<'a> Reverter<'a> {
    pub(super) fn new(
        store: &'a Store,
        source: &'a Source,
        permit: Option<&'a Permit>,
        action: Action,
    ) -> Self {
        Self {
            store,
            source,
            permit,
            action,
            staged: BTreeMap::new(),
            counts: Mutex::default(),
        }
    }

    pub(super) fn counts(&self) -> Counts {
        *self.counts.lock()
    }

    /// Writes the next items of the source.
    pub(super) async fn write(&mut self, items: &[Item]) -> Result<()> {
        for (settings, items) in by_bucket(&self.source.buckets, items)? {
            let bucket = &self.store.bucket(&settings.name);
            if self.permit.is_none() && !self.exists(settings) {
                self.count_as_new(items);
            } else if settings.kind == Kind::Strong {
                self.write_strong(bucket, items).await?;
            } else {
                self.write_eventual(bucket, items).await?;
            }
        }
        Ok(())
    }

    /// Lets the large collections appear whose pages are complete: those before a shard, or all.
    pub(super) async fn finish_before(&mut self, shard: Option<ShardId>) -> Result<()> {
        let later = shard.map(|shard| self.staged.split_off(&(shard, Bytes::new())));
        let complete = std::mem::replace(&mut self.staged, later.unwrap_or_default());
        for Staged { bucket, last, .. } in complete.into_values() {
            self.run(&self.store.bucket(&bucket), &last).await?;
        }
        Ok(())
    }

    /// Deletes keys. Those of an eventual bucket come with their contexts.
    pub(super) async fn delete(
        &self,
        settings: &BucketSettings,
        keys: &[(Bytes, Context)],
    ) -> Result<()> {
        let bucket = &self.store.bucket(&settings.name);
        if settings.kind == Kind::Strong {
            let delete = self.order(Action::Delete);
            let calls = keys
                .iter()
                .map(|(key, _)| delete.call(key.clone(), Bytes::new(), Expiry::Never));
            return self.run(bucket, &Vec::from_iter(calls)).await;
        }
        let mut lanes = Vec::new();
        for lane in key_lanes(keys) {
            lanes.push(async move {
                for (key, context) in lane {
                    retry(self.store, || self.delete_eventual(bucket, key, context)).await?;
                    self.counts.lock().note(Effect::Deleted);
                }
                Result::Ok(())
            });
        }
        try_join_all(lanes).await.map(drop)
    }

    /// Deletes the jobs that a queue has now, which are about this many.
    pub(super) async fn empty_queue(&self, bucket: &Bucket, name: &[u8], jobs: u64) -> Result<()> {
        if self.permit.is_none() {
            self.counts.lock().jobs_deleted += jobs;
            return Ok(());
        }
        let key = Inner::Queue.key(name, [])?;
        let mut place = pack(DELETION_START);
        loop {
            let calls = [self
                .order(Action::Delete)
                .call(key.clone(), place, Expiry::Never)];
            let Some(Reply::Array(reply)) = self.run_lane(bucket, &calls).await?.pop() else {
                return Err(no_reply());
            };
            let [Reply::Integer(deleted), next] = reply.as_slice() else {
                return Err(no_reply());
            };
            self.counts.lock().jobs_deleted += deleted.unsigned_abs();
            let Reply::Bulk(next) = next else {
                return Ok(());
            };
            place = next.clone();
        }
    }

    pub(super) fn keep_jobs(&self, jobs: u64) {
        self.counts.lock().jobs_kept += jobs;
    }

    pub(super) fn exists(&self, bucket: &BucketSettings) -> bool {
        let topology = self.store.topology();
        topology.is_some_and(|topology| topology.bucket_named(&bucket.name).is_some())
    }

    fn count_as_new(&self, items: &[Item]) {
        let mut counts = self.counts.lock();
        for Item { key, .. } in items {
            counts.added += u64::from(!is_inner_key(key));
            counts.jobs_added += u64::from(Inner::Job.has(key));
        }
    }

    fn order(&self, action: Action) -> Revert {
        let restore = self.permit.map(|permit| permit.id.0);
        Revert { restore, action }
    }

    async fn write_strong(&mut self, bucket: &Bucket, items: &[Item]) -> Result<()> {
        let mut calls = Calls::default();
        for item in items {
            for value in &item.values {
                if is_inner_key(&item.key) {
                    self.plan_inner(item, value, &mut calls)?;
                } else {
                    self.plan_key(bucket, item, value, &mut calls)?;
                }
            }
        }
        self.run(bucket, &calls.first).await?;
        self.run(bucket, &calls.second).await
    }

    fn plan_key(
        &mut self,
        bucket: &Bucket,
        item: &Item,
        value: &Value,
        calls: &mut Calls,
    ) -> Result<()> {
        let order = self.order(self.action);
        let call = |bytes| order.call(item.key.clone(), bytes, expiry(Some(ttl_of(value))));
        let (Some(kind), Some((Some(old), contents))) =
            (Type::of(&value.bytes), split_head(&value.bytes))
        else {
            calls.first.push(call(value.bytes.clone()));
            return Ok(());
        };
        let pages = Pages {
            id: self.store.env().random(),
            name: old.name.clone(),
        };
        let mut head = kind.head(Some(&pages), contents.len());
        head.extend_from_slice(&contents);
        if self.permit.is_some() {
            let anchor = staged_anchor(self.source.now_ms.max(self.store.env().unix_ms()));
            calls.first.push(
                self.order(Action::Add)
                    .call(pages.anchor(0)?, anchor, Expiry::Never),
            );
        }
        let staged = Staged {
            bucket: bucket.name().to_owned(),
            pages,
            last: vec![call(head.into())],
        };
        self.staged.insert((item.shard, old.anchor(0)?), staged);
        Ok(())
    }

    /// The counts, timers and leases of a queue are left out, because the present queue has its own.
    fn plan_inner(&mut self, item: &Item, value: &Value, calls: &mut Calls) -> Result<()> {
        let key = &item.key;
        self.counts.lock().jobs_added += u64::from(Inner::Job.has(key));
        if self.permit.is_none() {
            return Ok(());
        }
        let add = self.order(Action::Add);
        let call = |key| add.call(key, value.bytes.clone(), expiry(Some(ttl_of(value))));
        let early = [Inner::Dead, Inner::Notes, Inner::Permit, Inner::Rate];
        if early.iter().any(|kind| kind.has(key)) {
            calls.first.push(call(key.clone()));
        } else if Inner::Job.has(key) {
            calls.second.push(call(key.clone()));
        } else if Inner::Page.has(key) || Inner::Anchor.has(key) {
            let (old, number) = Pages::of_record(key)?;
            match self.staged.get_mut(&(item.shard, old.anchor(0)?)) {
                Some(staged) if Inner::Page.has(key) => {
                    calls.second.push(call(staged.pages.page(number)?));
                }
                Some(staged) if number > 0 => staged.last.push(call(staged.pages.anchor(number)?)),
                _ => {}
            }
        }
        Ok(())
    }

    /// Runs calls of `Revert`, and counts their effects on the keys of the application.
    async fn run(&self, bucket: &Bucket, calls: &[Call]) -> Result<()> {
        let mut lanes = Vec::new();
        for lane in call_lanes(calls) {
            lanes.push(self.run_lane(bucket, lane));
        }
        let replies = try_join_all(lanes).await?;
        let mut counts = self.counts.lock();
        for (call, reply) in calls.iter().zip(replies.iter().flatten()) {
            if !is_inner_key(call.key()) {
                counts.note(Effect::of(reply).ok_or_else(no_reply)?);
            }
        }
        Ok(())
    }

    async fn run_lane(&self, bucket: &Bucket, calls: &[Call]) -> Result<Vec<Reply>> {
        let attempt = || async {
            if let Some(permit) = self.permit {
                permit.check().await?;
            }
            run_each(self.store, bucket, calls).await
        };
        retry(self.store, attempt).await
    }

    async fn write_eventual(&self, bucket: &Bucket, items: &[Item]) -> Result<()> {
        let mut lanes = Vec::new();
        for lane in key_lanes(items) {
            lanes.push(async move {
                for item in lane {
                    let effect = retry(self.store, || self.revert_eventual(bucket, item)).await?;
                    self.counts.lock().note(effect);
                }
                Result::Ok(())
            });
        }
        try_join_all(lanes).await.map(drop)
    }

    async fn revert_eventual(&self, bucket: &Bucket, item: &Item) -> Result<Effect> {
        let Item { key, values, .. } = item;
        let entry = read(bucket, key).await?;
        // An attempt that has failed may have written some of the values.
        let is_foreign = |held: &Value| values.iter().all(|value| value.bytes != held.bytes);
        let effect = match entry.shown {
            None => Effect::Added,
            Some(_) if entry.siblings == *values => return Ok(Effect::Unchanged),
            Some(_) if self.action == Action::Add && entry.siblings.iter().any(is_foreign) => {
                return Ok(Effect::Kept);
            }
            Some(_) => Effect::Changed,
        };
        if let Some(permit) = self.permit {
            for value in values {
                permit.check().await?;
                put(bucket, key, value, Some(entry.context())).await?;
            }
        }
        Ok(effect)
    }

    async fn delete_eventual(&self, bucket: &Bucket, key: &Bytes, context: &Context) -> Result<()> {
        let Some(permit) = self.permit else {
            return Ok(());
        };
        permit.check().await?;
        let delete = bucket.delete(key.clone());
        delete.options(to_majority(Some(context))).await.map(drop)
    }
}
