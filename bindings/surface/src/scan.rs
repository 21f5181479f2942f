//! The scan handle of all language bindings. Steps can run on any thread and can be canceled.

use std::sync::Arc;

use ringkeep_base::error::{Error, Result};
use ringkeep_base::sync::Mutex;
use ringkeep_store::{Scan, ScanItem};

use crate::op::{Kind, Op, leak_if_forked};
use crate::store::Inner;

/// Limits of a page. Large enough to amortise the cost of a call, small enough to buffer.
const PAGE_ITEMS_MAX: usize = 256;
const PAGE_BYTES_MAX: usize = 256 << 10;

/// A stream of entries in key order.
#[derive(Clone, Debug)]
pub struct ScanHandle(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    inner: Arc<Inner>,
    slot: Mutex<Slot>,
}

#[derive(Debug)]
enum Slot {
    Idle(Box<Scan>),
    Stepping,
    Refused(Error),
}

impl ScanHandle {
    pub(crate) fn new(inner: &Arc<Inner>, scan: Result<Scan>) -> Self {
        let slot = match scan {
            Ok(scan) => Slot::Idle(Box::new(scan)),
            Err(error) => Slot::Refused(error),
        };
        Self(Arc::new(Shared {
            inner: Arc::clone(inner),
            slot: Mutex::new(slot),
        }))
    }

    /// Returns the next item, or `None` at the end. Only one step may run at a time. A failed or canceled
    /// step can be retried.
    pub fn next(&self) -> Op<Option<ScanItem>> {
        self.step(|_, first| first)
    }

    /// Like `next`, but adds the items that are already in memory. The page is empty at the end.
    pub fn page(&self) -> Op<Vec<ScanItem>> {
        self.step(|scan, first| {
            let mut page = Vec::new();
            let mut bytes = 0;
            let mut next = first;
            while let Some(item) = next {
                bytes += item.key.len()
                    + item
                        .entry
                        .siblings()
                        .iter()
                        .map(|each| each.bytes.len())
                        .sum::<usize>();
                page.push(item);
                next = if page.len() < PAGE_ITEMS_MAX && bytes < PAGE_BYTES_MAX {
                    scan.buffered()
                } else {
                    None
                };
            }
            page
        })
    }

    fn step<T: Send + 'static>(&self, finish: fn(&Self, Option<ScanItem>) -> T) -> Op<T> {
        if let Err(error) = self.0.inner.scope.check() {
            return Op::ready(Err(error));
        }
        let scan = self.clone();
        Op::new(&self.0.inner.scope, Kind::Read, async move {
            let first = Checkout::take(Arc::clone(&scan.0))?.next().await?;
            Ok(finish(&scan, first))
        })
    }

    /// Returns an item that is already in memory, if there is one. Never blocks. `None` in a forked child and
    /// after `close`.
    #[must_use]
    pub fn buffered(&self) -> Option<ScanItem> {
        self.0.inner.scope.check().ok()?;
        match &mut *self.0.slot.lock() {
            Slot::Idle(scan) => scan.buffered(),
            Slot::Stepping | Slot::Refused(_) => None,
        }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        let slot = std::mem::replace(self.slot.get_mut(), Slot::Stepping);
        leak_if_forked(&self.inner.scope, slot);
    }
}

/// Owns the scan during one step and returns it when the step ends, fails or is canceled.
struct Checkout {
    shared: Arc<Shared>,
    scan: Option<Box<Scan>>,
}

impl Checkout {
    fn take(shared: Arc<Shared>) -> Result<Self> {
        let mut slot = shared.slot.lock();
        match std::mem::replace(&mut *slot, Slot::Stepping) {
            Slot::Idle(scan) => {
                drop(slot);
                Ok(Self {
                    shared,
                    scan: Some(scan),
                })
            }
            Slot::Stepping => Err(Error::invalid(
                "another thread is reading from this scan: give each thread its own",
            )),
            Slot::Refused(error) => {
                *slot = Slot::Refused(error.clone());
                Err(error)
            }
        }
    }

    async fn next(&mut self) -> Result<Option<ScanItem>> {
        match &mut self.scan {
            Some(scan) => scan.next().await,
            None => Ok(None),
        }
    }
}

impl Drop for Checkout {
    fn drop(&mut self) {
        if let Some(scan) = self.scan.take() {
            *self.shared.slot.lock() = Slot::Idle(scan);
        }
    }
}
