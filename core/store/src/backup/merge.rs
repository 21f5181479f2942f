//! Adds the records of a backup to a strong bucket that is in use. The command `Merge` decides about each record.
//! This module sends them in the order in which they depend on each other.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::load::run_all;
use crate::{Bucket, Store};
use ringkeep_base::error::Result;
use ringkeep_commands::collections::Pages;
use ringkeep_commands::{Call, Inner, Reply, is_inner_key};

/// A merge in progress.
pub(super) struct Merge {
    /// Whether an earlier attempt was interrupted.
    pub(super) is_repeated: bool,
    /// The large collections whose heads were taken, each by its bucket and its first anchor.
    collections: BTreeSet<(String, Bytes)>,
}

impl Merge {
    pub(super) fn new(is_repeated: bool) -> Self {
        Self {
            is_repeated,
            collections: BTreeSet::new(),
        }
    }

    /// Merges the next records of the file, in which inner records follow the other keys of their shard.
    pub(super) async fn load(
        &mut self,
        store: &Store,
        bucket: &Bucket,
        calls: Vec<Call>,
    ) -> Result<()> {
        let (inner, keys): (Vec<_>, Vec<_>) =
            calls.into_iter().partition(|call| is_inner_key(call.key()));
        for (call, reply) in keys.iter().zip(run_all(store, bucket, &keys).await?) {
            if let (Some(pages), Reply::Integer(1)) = (Pages::of(call.argument(1)), reply) {
                self.collections
                    .insert((bucket.name().to_owned(), pages.anchor(0)?));
            }
        }
        let mut first = Vec::new();
        let mut last = Vec::new();
        for call in inner {
            let key = call.key();
            if Inner::Page.has(key) || Inner::Anchor.has(key) {
                let (pages, _) = Pages::of_record(key)?;
                if !self
                    .collections
                    .contains(&(bucket.name().to_owned(), pages.anchor(0)?))
                {
                    continue;
                }
            }
            if Inner::Page.has(key) || Inner::Dead.has(key) {
                first.push(call);
            } else {
                last.push(call);
            }
        }
        run_all(store, bucket, &first).await?;
        run_all(store, bucket, &last).await.map(drop)
    }
}
