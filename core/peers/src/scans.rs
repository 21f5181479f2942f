//! Scans. Any member can coordinate one, because it covers all partitions.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use super::failures::Failures;
use super::request::unexpected;
use super::request::{ScanRequest, Scanned, ScannedPage};
use super::router::{REFUSALS_MAX, RetryBackoff, Router, Tried, timeout_ms};
use super::source::current;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::Result;
use ringkeep_base::ids::{Epoch, Time};
use ringkeep_causality::encoding;
use ringkeep_wire::{PageItem, Request, Response, ScanPageRequest};

impl Router {
    /// Reads one page of a scan through any member.
    ///
    /// # Errors
    /// The error of the member that coordinated the scan, or the reasons why no member could.
    pub async fn scan(&self, request: &ScanRequest) -> Result<Scanned> {
        // A scan only reads.
        let repeatable = true;
        let mut failures = Failures::default();
        let mut backoff = RetryBackoff::default();
        while backoff.rounds > 0 {
            let topology = current(self.source.as_ref())?;
            let home = self.data_centre.as_deref();
            for node in self.in_order(
                &topology,
                topology.members.keys().copied(),
                home,
                repeatable,
            ) {
                let deadline = self.attempt(request.deadline, repeatable);
                let message = scan_of(request, topology.epoch, deadline);
                match self.tried(
                    node,
                    self.peers.call(node, message, deadline).await,
                    repeatable,
                ) {
                    Tried::Answer(Response::Page {
                        items, more, now, ..
                    }) => {
                        return decode_page(items, more, now).map(Scanned::Eventual);
                    }
                    Tried::Answer(Response::Listed(listed)) => return Ok(Scanned::Strong(listed)),
                    Tried::Answer(other) => failures.leaves(node, unexpected(&other), None),
                    Tried::Failed(error) => return Err(error),
                    Tried::Again { node, error, newer } => {
                        failures.leaves(node, error, newer);
                        // Start a new round with the newer topology.
                        if newer.is_some() {
                            break;
                        }
                    }
                }
                if request.deadline.passed() || failures.refusals >= REFUSALS_MAX {
                    break;
                }
            }
            if request.deadline.passed() {
                break;
            }
            self.end_round(&mut backoff, &mut failures, request.deadline)
                .await?;
        }
        Err(failures.into_error())
    }
}

fn scan_of(request: &ScanRequest, epoch: Epoch, deadline: Deadline) -> Request {
    Request::Scan(ScanPageRequest {
        bucket: request.bucket,
        epoch,
        trace: request.trace,
        after: request.after.clone(),
        inclusive: request.inclusive,
        end: request.end.clone(),
        prefix: request.prefix.clone(),
        items_max: request.items_max,
        bytes_max: request.reply_bytes_max.unwrap_or(u32::MAX),
        need: request.need,
        timeout_ms: timeout_ms(deadline),
        values: true,
        sloppy: request.sloppy,
    })
}

fn decode_page(items: Vec<PageItem>, more: bool, now: Time) -> Result<ScannedPage> {
    let last = items
        .last()
        .map(|item| item.key.clone())
        .unwrap_or_default();
    let decode = |item: PageItem| Ok((item.key, encoding::decode(&item.content)?));
    let items = items.into_iter().map(decode).collect::<Result<_>>()?;
    Ok(ScannedPage {
        items,
        more,
        last,
        now,
    })
}
