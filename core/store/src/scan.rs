//! Scans: pages of merged records in key order. While the application reads a page, a task fetches the next
//! one, so a long scan holds two pages in memory.

use std::fmt;
use std::vec::IntoIter;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::task::coop::consume_budget;
use tracing::Instrument;

use super::bucket::{Bucket, Resolved, caller};
use super::entry::Entry;
use super::options::{ScanOptions, TimeLimit};
use super::slow::timed;
use super::strong;
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::Time;
use ringkeep_causality::Record;
use ringkeep_commands::FoundValue;
use ringkeep_commands::collections::is_collection;
use ringkeep_peers::{Caller, ScanRequest, Scanned, ScannedPage};
use ringkeep_ring::Kind;
use ringkeep_wire::KEY_BYTES_MAX;
use ringkeep_wire::listing::Listed;

/// Items of the first page. Later pages grow up to `PAGE_ITEMS_MAX`, so that short scans stay cheap.
const PAGE_ITEMS_FIRST: u32 = 64;
/// Maximum number of items in a page.
const PAGE_ITEMS_MAX: u32 = 16_384;
/// Items of the first page that is fetched ahead.
const AHEAD_ITEMS: u32 = 1_024;
/// Number of keys that count as one operation, until other tasks of the thread get a turn.
const OPERATION_KEYS: u32 = 64;

/// One key of a scan. A conflict between siblings only affects this item, not the scan.
#[derive(Clone, Debug)]
pub struct ScanItem {
    /// The key.
    pub key: Bytes,
    /// The same result as `read` would return.
    pub entry: Entry,
}

/// The rest of a page. Each item becomes an entry only when the caller takes it, which saves memory.
enum Items {
    /// The leaders have already removed expired values.
    Strong(IntoIter<(Bytes, FoundValue)>),
    /// Values that expire before `now`, in Unix milliseconds, are hidden.
    Eventual {
        records: IntoIter<(Bytes, Record)>,
        now: u64,
    },
}

impl Items {
    fn len(&self) -> usize {
        match self {
            Self::Strong(values) => values.len(),
            Self::Eventual { records, .. } => records.len(),
        }
    }

    fn next(&mut self, resolved: &Resolved) -> Option<ScanItem> {
        Some(match self {
            Self::Strong(values) => {
                let (key, found) = values.next()?;
                ScanItem {
                    entry: strong::entry(resolved, key.clone(), Some(found)),
                    key,
                }
            }
            Self::Eventual { records, now } => {
                let (key, record) = records.next()?;
                ScanItem {
                    entry: resolved.entry(key.clone(), Some(&record), *now),
                    key,
                }
            }
        })
    }
}

struct Page {
    items: Items,
    resolved: Resolved,
    more: bool,
    last: Bytes,
    /// Whether the page had deleted or expired keys, which are not in `items`.
    sparse: bool,
}

impl fmt::Debug for Page {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Page")
            .field("items", &self.items.len())
            .finish_non_exhaustive()
    }
}

/// A stream of entries in key order. Drop it to end the scan.
#[derive(Debug)]
pub struct Scan {
    bucket: Bucket,
    options: ScanOptions,
    page: Option<Page>,
    /// The next page, which a task fetches. If it fails, it drops the sender.
    ahead: Option<oneshot::Receiver<Page>>,
    after: Bytes,
    inclusive: bool,
    page_items: u32,
    given: u64,
    done: bool,
    with_collections: bool,
}

impl Scan {
    pub(super) fn new(bucket: Bucket, options: ScanOptions) -> Self {
        let mut after = options.start.clone().max(options.prefix.clone());
        // No key is this long, and no message could carry it. The same keys follow its beginning.
        let inclusive = after.len() <= KEY_BYTES_MAX;
        after.truncate(KEY_BYTES_MAX);
        Self {
            bucket,
            options,
            page: None,
            ahead: None,
            after,
            inclusive,
            page_items: PAGE_ITEMS_FIRST,
            given: 0,
            done: false,
            with_collections: false,
        }
    }

    /// Also returns the collections of Redis clients, with their heads as values.
    #[must_use]
    pub fn with_collections(self) -> Self {
        Self {
            with_collections: true,
            ..self
        }
    }

    /// See [`Bucket::limit_replies`]. A page that exceeds the limit can be fetched again.
    pub fn limit_replies(&mut self, bytes: u32) {
        self.bucket.limit_replies(bytes);
    }

    /// Whether items may follow the buffered ones.
    #[must_use]
    pub fn has_further_pages(&self) -> bool {
        !self.done && self.left() > 0
    }

    /// Returns the next item if it is already buffered. Does not wait.
    pub fn buffered(&mut self) -> Option<ScanItem> {
        let limit = self.options.limit.unwrap_or(u64::MAX);
        if self.given >= limit {
            return None;
        }
        let page = self.page.as_mut()?;
        let Some(item) = page.items.next(&page.resolved) else {
            // The empty list still has its memory.
            page.items = Items::Strong(IntoIter::default());
            return None;
        };
        self.given += 1;
        Some(item)
    }

    /// Returns the next key that has a value, or `None` at the end. The timeout applies to each call, even if
    /// it skips many deleted keys.
    ///
    /// # Errors
    /// The same as for a read. The scan can continue after `Timeout` and `QuorumUnavailable`.
    pub async fn next(&mut self) -> Result<Option<ScanItem>> {
        let mut deadline = None;
        loop {
            if let Some(item) = self.buffered() {
                return Ok(Some(item));
            }
            if !self.has_further_pages() {
                return Ok(None);
            }
            let fetched = match deadline {
                Some(deadline) => self.fetch(deadline).await,
                None => match self.bucket.deadline(self.options.read.timeout) {
                    Ok(first) => self.fetch(*deadline.insert(first)).await,
                    Err(error) => Err(error),
                },
            };
            fetched.map_err(|error| error.during("scan"))?;
        }
    }

    /// Like `next`, as a part of a call with a time limit.
    pub(super) async fn next_within(&mut self, limit: TimeLimit) -> Result<Option<ScanItem>> {
        self.options.read.timeout = limit.left()?;
        self.next().await
    }

    fn fetch(&mut self, deadline: Deadline) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            Bucket::check_read(&self.options.read)?;
            let bytes = self.options.prefix.len().max(self.options.end.len());
            if bytes > KEY_BYTES_MAX {
                return Err(Error::invalid(format!(
                    "prefix or end has {bytes} bytes, more than {KEY_BYTES_MAX}: shorten it"
                )));
            }
            if deadline.passed() {
                return Err(Error::new(ErrorKind::Timeout, "the deadline passed"));
            }
            for _ in 0..self.page_items / OPERATION_KEYS {
                consume_budget().await;
            }
            if let Some(ahead) = &mut self.ahead {
                let page = deadline.limit(ahead).await?;
                self.ahead = None;
                // If the task failed, try again.
                if let Ok(page) = page {
                    self.take(page);
                    return Ok(());
                }
            }
            let resolved = self.bucket.resolve_or_wait(deadline).await?;
            // Scans of strong buckets are always up to date, because the leaders answer.
            if resolved.kind == Kind::Strong && strong::check_read(&self.options.read)? {
                return Err(Error::invalid(
                    "a scan of a strong bucket needs a majority: only get and read accept consistency=one. \
                    Leave it out",
                ));
            }
            let request =
                self.request(&resolved, deadline, caller(self.options.read.event_loop))?;
            let fetching = fetch(&self.bucket, &resolved, request, self.with_collections);
            let page = fetching.await?;
            self.take(page);
            Ok(())
        })
    }

    /// The request for the page after the buffered one.
    fn request(
        &self,
        resolved: &Resolved,
        deadline: Deadline,
        caller: Caller,
    ) -> Result<ScanRequest> {
        let options = &self.options.read;
        let left = u32::try_from(self.left()).unwrap_or(u32::MAX);
        let (level, need) = resolved.read_level(options, self.bucket.store.defaults.consistency)?;
        // After deleted or expired keys, `limit` does not shorten the page, as many may follow.
        let sparse = self.page.as_ref().is_some_and(|page| page.sparse);
        Ok(ScanRequest {
            reply_bytes_max: self.bucket.reply_limit(),
            bucket: resolved.id,
            after: self.after.clone(),
            inclusive: self.inclusive,
            prefix: self.options.prefix.clone(),
            end: self.options.end.clone(),
            items_max: if sparse {
                self.page_items
            } else {
                self.page_items.min(left)
            }
            .max(1),
            level,
            need,
            sloppy: resolved.sloppy(options.sloppy, self.bucket.store.defaults.sloppy, level)?,
            deadline,
            caller,
            trace: self.bucket.store.driver.env().trace(),
        })
    }

    /// How many items the limit allows after the buffered ones.
    fn left(&self) -> u64 {
        let taken = self
            .given
            .saturating_add(self.page.as_ref().map_or(0, |page| page.items.len()) as u64);
        self.options.limit.unwrap_or(u64::MAX).saturating_sub(taken)
    }

    /// Starts to fetch the next page.
    fn fetch_ahead(&mut self) -> Result<()> {
        let bucket = self.bucket.clone();
        let resolved = self.bucket.resolve()?;
        let deadline = bucket.deadline(self.options.read.timeout)?;
        let request = self.request(&resolved, deadline, Caller::Thread)?;
        let (mut sender, page) = oneshot::channel();
        let with_collections = self.with_collections;
        self.bucket.env().spawn(async move {
            let fetched = tokio::select! {
                biased;
                // The scan was dropped.
                () = sender.closed() => return,
                fetched = fetch(&bucket, &resolved, request, with_collections) => fetched,
            };
            if let Ok(page) = fetched {
                let _unsent = sender.send(page);
            }
        });
        self.ahead = Some(page);
        Ok(())
    }

    /// Buffers a page, and moves the position to its end. May start to fetch the next page.
    fn take(&mut self, mut page: Page) {
        if page.more {
            self.after = Bytes::copy_from_slice(&std::mem::take(&mut page.last));
            self.inclusive = false;
        } else {
            self.done = true;
        }
        self.page = Some(page);
        self.page_items = (self.page_items * 4).min(PAGE_ITEMS_MAX);
        // Many scans end within the first pages. For a client of this node, a task would be outside its room.
        if !self.done
            && self.page_items >= AHEAD_ITEMS
            && self.left() > 0
            && self.bucket.reply_limit().is_none()
        {
            // If this fails, so does the next fetch, which returns the error.
            let _failed = self.fetch_ahead();
        }
    }
}

/// Fetches a page.
async fn fetch(
    bucket: &Bucket,
    resolved: &Resolved,
    request: ScanRequest,
    with_collections: bool,
) -> Result<Page> {
    let span = tracing::debug_span!("scan", trace = %request.trace, bucket = bucket.name());
    let trace = request.trace;
    let deadline = request.deadline;
    let scanning = bucket
        .store
        .driver
        .scan(resolved.cluster(), request)
        .instrument(span);
    let scanned = timed(bucket, "scan", trace, deadline, scanning).await?;
    match scanned {
        Scanned::Strong(Listed {
            mut items, more, ..
        }) => {
            // The position outlives the page, and a slice would keep it in memory.
            let last = items
                .last()
                .map(|(key, _)| Bytes::copy_from_slice(key))
                .unwrap_or_default();
            let listed = items.len();
            // Version 0 marks a large value that the list has left out, and that was deleted before it was read.
            items.retain(|(_, found)| {
                found.version > Time(0) && (with_collections || !is_collection(&found.value))
            });
            Ok(Page {
                sparse: items.len() < listed,
                items: Items::Strong(items.into_iter()),
                resolved: resolved.clone(),
                more,
                last,
            })
        }
        Scanned::Eventual(ScannedPage {
            mut items,
            more,
            last,
            now,
        }) => {
            let listed = items.len();
            let now = now.unix_ms();
            items.retain(|(_, record)| resolved.has_value(record, now));
            Ok(Page {
                sparse: items.len() < listed,
                items: Items::Eventual {
                    records: items.into_iter(),
                    now,
                },
                resolved: resolved.clone(),
                more,
                last,
            })
        }
    }
}
