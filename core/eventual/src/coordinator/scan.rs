//! Coordinates one page of a scan. Members list their copies in key order, and the lists are merged once
//! enough owners of every partition have replied. The page ends where the first unfinished list ends, so that
//! no key is skipped.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;

use super::get::is_disk_failure;
use super::quorum::Requirement;
use super::tally::{Count, Coverage};
use super::{Coordinator, KeyReplicas, no_such_bucket};
use crate::replica::{CopySet, PageQuery};
use ringkeep_base::CollectMap;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber};
use ringkeep_base::planted;
use ringkeep_base::sync::Mutex;
use ringkeep_causality::{Record, encoding};
use ringkeep_peers::{Caller, ReadRequest, ScanRequest, ScannedPage, current};
use ringkeep_ring::Topology;
use ringkeep_ring::preference::Nodes;
use ringkeep_storage::NextKeys;
use ringkeep_wire::listing::share;
use ringkeep_wire::{PageRequest, Request, Response, position};

/// Keys that are repaired at the same time.
const REPAIR_CONCURRENCY: usize = 64;

/// One member's list: keys with encoded records, and whether more follow.
struct Listed {
    items: Vec<(Bytes, Bytes)>,
    more: bool,
}

type Lists = BTreeMap<NodeNumber, Listed>;

impl Coordinator {
    /// Coordinates one page of a scan. The last record may be left out, and is empty then.
    ///
    /// # Errors
    /// `QuorumUnavailable` when some partition's level cannot be met, `Timeout`, …
    pub async fn scan(&self, request: &ScanRequest) -> Result<ScannedPage> {
        loop {
            let topology = current(self.context.source.as_ref())?;
            // All members list a page under the same epoch. If owners change meanwhile, it is listed again.
            let (ended, reported) = match self.scan_under(&topology, request).await {
                Ok(page) => (Ok(page), Epoch::default()),
                Err((error, reported)) => (Err(error), reported),
            };
            if reported > topology.epoch {
                // If this fails, the page keeps its result.
                let _fetched = self
                    .context
                    .source
                    .refresh(reported, self.peer_deadline(request.deadline))
                    .await;
            }
            let now = current(self.context.source.as_ref())?;
            // `changed` has the epochs in which the partitions last changed their owners.
            let overtaken =
                now.changed != topology.changed || now.epoch > topology.epoch && ended.is_err();
            if !overtaken {
                return ended;
            }
            if request.deadline.passed() {
                return ended.and_then(|_| Err(changing()));
            }
        }
    }

    /// One attempt under one topology. An error comes with the latest epoch that a member reported.
    async fn scan_under(
        &self,
        topology: &Arc<Topology>,
        request: &ScanRequest,
    ) -> Result<ScannedPage, (Error, Epoch)> {
        let plain = |error| (error, Epoch::default());
        topology
            .loads()
            .check_range_loaded(request.bucket, &request.prefix)
            .map_err(plain)?;
        let mut coverage = self.coverage(topology, request).map_err(plain)?;
        // A scan reads the disk, which must not block an event loop's thread.
        if request.caller == Caller::EventLoop {
            Self::leave_event_loop(request.caller).await;
        }
        // Each member holds copies of a part of all keys.
        let copies = self.owners_of(topology, request.bucket, b"").len().max(1);
        let items_max = share(request.items_max, topology.members.len() / copies);
        let listing = &ScanRequest {
            items_max,
            ..request.clone()
        };
        let members = topology.members.len();
        let list_bytes = request.list_bytes(&self.context.settings, members);

        let mut lists = Lists::new();
        if !self.context.may_lack_writes(request.bucket) {
            let alone = members == 1;
            match self.list_here(listing, topology, list_bytes).await {
                Ok(list) => {
                    lists.insert(self.me(), list);
                    coverage.answered(self.me());
                }
                Err(error) if is_disk_failure(&error) && !alone => {
                    coverage.failed(self.me(), &error);
                }
                Err(error) => return Err(plain(error)),
            }
        }
        lists.extend(
            self.ask_lists(topology, coverage, listing, list_bytes)
                .await?,
        );
        let (mut page, differing) = merge_lists(lists, request.items_max as usize, |key| {
            self.owners_of(topology, request.bucket, key)
        })
        .map_err(plain)?;
        self.repair(request, &mut page, differing)
            .await
            .map_err(plain)?;
        page.now = self.context.env.time();
        Ok(page)
    }

    fn owners_of(&self, topology: &Topology, bucket: BucketId, key: &[u8]) -> Nodes {
        let settings = topology.buckets.get(&bucket);
        settings
            .map(|settings| topology.owners(topology.partition_of(bucket, key), settings))
            .unwrap_or_default()
    }

    /// Reads the keys on which owners differ once more, one by one. Read repair writes the results back, so
    /// that no later scan lacks what this one shows.
    async fn repair(
        &self,
        request: &ScanRequest,
        page: &mut ScannedPage,
        differing: Vec<Bytes>,
    ) -> Result<()> {
        planted!(ScansRepairNothing => return Ok(()));
        for keys in differing.chunks(REPAIR_CONCURRENCY) {
            let reads = keys.iter().map(async |key| -> Result<_> {
                let read = ReadRequest {
                    reply_bytes_max: request.reply_bytes_max.unwrap_or(u32::MAX),
                    bucket: request.bucket,
                    key: key.clone(),
                    level: request.level,
                    need: request.need,
                    sloppy: request.sloppy,
                    deadline: request.deadline,
                    caller: request.caller,
                    trace: request.trace,
                };
                let (record, _) = self.get(&read).await?;
                let record = record.map(|bytes| encoding::decode(&bytes)).transpose()?;
                Ok((key, record.unwrap_or_default()))
            });
            for read in join_all(reads).await {
                let (key, record) = read?;
                if let Ok(at) = page
                    .items
                    .binary_search_by(|(listed_key, _)| listed_key.cmp(key))
                {
                    let (_, listed_record) = &mut page.items[at];
                    *listed_record = record;
                }
            }
        }
        Ok(())
    }

    async fn list_here(
        &self,
        request: &ScanRequest,
        topology: &Topology,
        list_bytes: u32,
    ) -> Result<Listed> {
        let query = query(request, topology, list_bytes);
        let is_whole = || !self.context.may_lack_writes(request.bucket);
        let page = self.context.replica.page_of_scan(&query, is_whole).await?;
        if let Some(lsn) = self.context.replica.unsynced.of_all() {
            self.until_synced(lsn, topology.members.len() == 1, request.deadline)
                .await?;
        }
        let items = page
            .items
            .into_iter()
            .map(|item| (item.key, item.record))
            .collect();
        Ok(Listed {
            items,
            more: page.more,
        })
    }

    /// The lists that a scan needs: enough owners of every partition that can have its keys.
    fn coverage(&self, topology: &Arc<Topology>, request: &ScanRequest) -> Result<Coverage> {
        let settings = topology
            .buckets
            .get(&request.bucket)
            .ok_or_else(|| no_such_bucket(request.bucket))?;
        let mut distinct: Vec<Requirement> = Vec::new();
        for partition in topology.partitions_with(request.bucket, &request.prefix) {
            let replicas = KeyReplicas {
                topology: Arc::clone(topology),
                bucket: request.bucket,
                partition,
                owners: topology.owners(partition, settings),
                sloppy: request.sloppy,
                copy: partition.into(),
                trace: request.trace,
                newest_epoch: Mutex::default(),
            };
            let requirement = self.requirement("r", request.level, &replicas)?;
            if !distinct.contains(&requirement) {
                distinct.push(requirement);
            }
        }
        // Healthy members first. Each coordinator starts with another member, to spread the load.
        let mut others: Vec<NodeNumber> = topology
            .members
            .keys()
            .copied()
            .filter(|node| *node != self.me())
            .collect();
        let tagged = topology.partition_of_prefix(request.bucket, &request.prefix);
        let owners = tagged.map(|partition| topology.owners(partition, settings));
        let is_stranger =
            |node: &NodeNumber| owners.as_ref().is_some_and(|owners| !owners.contains(node));
        others.sort_by_key(|node| {
            (
                !self.context.peers.is_healthy(*node),
                is_stranger(node),
                *node < self.me(),
            )
        });
        Ok(Coverage::new(distinct, others.into_iter()))
    }

    /// Asks the other members for their lists. An error comes with the latest epoch that a member reported.
    async fn ask_lists(
        &self,
        topology: &Topology,
        coverage: Coverage,
        request: &ScanRequest,
        list_bytes: u32,
    ) -> Result<Lists, (Error, Epoch)> {
        let page = Request::Page(PageRequest {
            epoch: topology.epoch,
            trace: request.trace,
            partition: None,
            bucket: Some(request.bucket),
            after: position(request.bucket, &request.after),
            inclusive: request.inclusive,
            end: request.end.clone(),
            prefix: request.prefix.clone(),
            items_max: request.items_max,
            bytes_max: list_bytes,
            records: true,
            sloppy: request.sloppy,
        });
        let accept = |response| match response {
            Response::Page { items, more, .. } => Ok((items, more)),
            other => Err(other),
        };
        let replies = self
            .ask_all(page, request.deadline, coverage, accept)
            .await?;
        let lists = replies.into_iter().map(|(node, (items, more))| {
            let items = items
                .into_iter()
                .filter(|item| item.bucket == request.bucket);
            (
                node,
                Listed {
                    items: items.map(|item| (item.key, item.content)).collect(),
                    more,
                },
            )
        });
        Ok(lists.collect_map())
    }
}

fn changing() -> Error {
    Error::new(
        ErrorKind::Timeout,
        "the deadline passed while the owners were changing: try again",
    )
}

/// The range to list in this node's copies.
fn query(request: &ScanRequest, topology: &Topology, bytes_max: u32) -> PageQuery {
    let tagged = topology.partition_of_prefix(request.bucket, &request.prefix);
    let owned = tagged.map_or(CopySet::Owned, |partition| CopySet::One(partition.into()));
    PageQuery {
        copies: if request.sloppy { CopySet::All } else { owned },
        bucket: Some(request.bucket),
        after: Some((request.bucket, request.after.clone())),
        inclusive: request.inclusive,
        prefix: request.prefix.clone(),
        end: request.end.clone(),
        items_max: request.items_max as usize,
        bytes_max: bytes_max as usize,
    }
}

/// A list while it is merged with others.
struct Source {
    node: NodeNumber,
    items: std::vec::IntoIter<(Bytes, Bytes)>,
    /// The record of the next key.
    record: Bytes,
}

impl Source {
    fn next_key(&mut self) -> Option<Bytes> {
        let (key, record) = self.items.next()?;
        self.record = record;
        Some(key)
    }
}

/// Merges lists by key, up to the smallest last key of the unfinished lists. Also returns the keys for which
/// an owner's list has another record or none.
fn merge_lists(
    lists: Lists,
    items_max: usize,
    owners: impl Fn(&[u8]) -> Nodes,
) -> Result<(ScannedPage, Vec<Bytes>)> {
    let listed: Nodes = lists.keys().copied().collect();
    let bound: Option<Bytes> = lists
        .values()
        .filter(|list| list.more)
        .map(|list| {
            list.items
                .last()
                .map(|(key, _)| key.clone())
                .unwrap_or_default()
        })
        .min();
    let source = |(node, list): (_, Listed)| Source {
        node,
        items: list.items.into_iter(),
        record: Bytes::new(),
    };
    let mut sources: Vec<Source> = lists.into_iter().map(source).collect();
    let mut keys = NextKeys::default();
    for (index, source) in sources.iter_mut().enumerate() {
        if let Some(key) = source.next_key() {
            keys.push(key, index);
        }
    }
    let mut items = Vec::new();
    let mut differing = Vec::new();
    let mut cut = false;
    while let Some((key, _)) = keys.first() {
        if bound.as_ref().is_some_and(|bound| key > bound) {
            break;
        }
        if items.len() == items_max {
            cut = true;
            break;
        }
        let key = key.clone();
        let mut first = None;
        let mut record = Record::default();
        // The members that hold exactly the first record, and whether another one has a different record.
        let mut holders = Nodes::new();
        let mut differs = false;
        let mut is_left_out = false;
        while let Some((_, index)) = keys.first().filter(|(next, _)| **next == key) {
            let source = &mut sources[index];
            let bytes = std::mem::take(&mut source.record);
            if first.as_ref().is_none_or(|first| *first == bytes) {
                holders.push(source.node);
            } else {
                differs = true;
            }
            // An empty record was too large for its list. The caller of `scan` then reads the key by itself.
            if bytes.is_empty() {
                is_left_out = true;
            } else if first.is_none() {
                record = encoding::decode(&bytes)?;
                first = Some(bytes);
            } else if differs {
                record = record.merge(&encoding::decode(&bytes)?);
            }
            keys.replace_first(source.next_key());
        }
        let lacks = |owner: &NodeNumber| listed.contains(owner) && !holders.contains(owner);
        if is_left_out {
            record = Record::default();
        } else if differs || holders.len() < listed.len() && owners(&key).iter().any(lacks) {
            differing.push(key.clone());
        }
        items.push((key, record));
    }
    let more = cut || bound.is_some();
    let last = match bound {
        Some(bound) if !cut => bound,
        _ => items.last().map(|(key, _)| key.clone()).unwrap_or_default(),
    };
    Ok((
        ScannedPage {
            items,
            more,
            last,
            ..ScannedPage::default()
        },
        differing,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(keys: &[&'static str], more: bool) -> Listed {
        let record = encoding::encode(&Record::default());
        Listed {
            items: keys
                .iter()
                .map(|key| (Bytes::from_static(key.as_bytes()), record.clone()))
                .collect(),
            more,
        }
    }

    fn keys(page: &ScannedPage) -> Vec<&[u8]> {
        page.items.iter().map(|(key, _)| key.as_ref()).collect()
    }

    #[test]
    fn a_page_ends_where_the_first_unfinished_list_ends() {
        let lists = Lists::from([
            (NodeNumber(1), listed(&["a", "c"], true)),
            (NodeNumber(2), listed(&["b", "d", "e"], false)),
        ]);
        let (page, differing) =
            merge_lists(lists, 10, |_| Nodes::from_iter([NodeNumber(1)])).unwrap();
        assert_eq!(differing, [b"b".as_ref()], "only the first is an owner");
        assert_eq!(keys(&page), [b"a", b"b", b"c"]);
        assert!(page.more);
        assert_eq!(&page.last[..], b"c");
    }

    #[test]
    fn a_page_of_finished_lists_is_the_last_unless_it_is_cut() {
        let lists = || Lists::from([(NodeNumber(1), listed(&["a", "b", "c"], false))]);
        assert!(!merge_lists(lists(), 3, |_| Nodes::new()).unwrap().0.more);
        let (cut, _) = merge_lists(lists(), 2, |_| Nodes::new()).unwrap();
        assert!(cut.more);
        assert_eq!(&cut.last[..], b"b");
    }
}
