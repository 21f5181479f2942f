//! Builds responses for the handlers of all kinds of request.

use tracing::{Instrument, Span};

use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::BucketId;
use ringkeep_causality::encoding;
use ringkeep_engines::PAGE_BYTES_MAX;
use ringkeep_peers::Scanned;
use ringkeep_ring::Topology;
use ringkeep_wire::{Handled, PageItem, Response};

pub(super) fn closed() -> Error {
    Error::new(ErrorKind::Closed, "the node is closed")
}

/// Boxes the future of a request. Without a span, it is small enough for the allocator's fast path.
pub(super) fn boxed(
    answer: impl Future<Output = Response> + Send + 'static,
    span: Span,
) -> Handled {
    if span.is_disabled() {
        Handled::later(answer)
    } else {
        Handled::later(answer.instrument(span))
    }
}

/// Builds the response to a scan. Items that do not fit into a frame follow on the next page.
pub(super) fn scan_response(
    topology: &Topology,
    bucket: BucketId,
    page: Scanned,
) -> Result<Response> {
    let page = match page {
        Scanned::Eventual(page) => page,
        Scanned::Strong(listed) => {
            return Ok(Response::Listed(listed.truncated(PAGE_BYTES_MAX as usize)));
        }
    };
    let mut bytes = 0;
    let mut more = page.more;
    let mut items = Vec::with_capacity(page.items.len());
    for (key, record) in page.items {
        let length = encoding::encoded_len(&record);
        if bytes + length > PAGE_BYTES_MAX as usize && !items.is_empty() {
            more = true;
            break;
        }

        let content = encoding::encode(&record);
        bytes += key.len() + length;
        let partition = topology.partition_of(bucket, &key);
        items.push(PageItem {
            bucket,
            partition,
            key,
            content,
        });
    }
    Ok(Response::Page {
        items,
        more,
        counts: true,
        now: page.now,
    })
}
