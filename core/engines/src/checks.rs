//! Checks of requests: whether their topology is recent enough, and whether keys and values are within the
//! limits.

use std::sync::Arc;

use crate::Rejections;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{Epoch, PartitionId, TraceId};
use ringkeep_base::settings::Settings;
use ringkeep_base::throttle::Throttle;
use ringkeep_peers::{TopologySource, no_cluster};
use ringkeep_ring::{BucketSettings, Kind, Topology};
use ringkeep_wire::{Response, Route};

/// The checks of requests.
#[derive(Debug)]
pub struct RequestChecks {
    settings: Arc<Settings>,
    topology: Arc<dyn TopologySource>,
    rejections: Arc<Rejections>,
    throttle: Arc<Throttle>,
}

impl RequestChecks {
    /// Checks requests against the limits of these settings, and the topologies of this source.
    pub fn new(
        settings: Arc<Settings>,
        topology: Arc<dyn TopologySource>,
        rejections: Arc<Rejections>,
        throttle: Arc<Throttle>,
    ) -> Self {
        Self {
            settings,
            topology,
            rejections,
            throttle,
        }
    }

    /// The topology, if a request for a partition may be served under it. The error is the response to send.
    pub fn current(&self, route: Route) -> Result<Arc<Topology>, Response> {
        let topology = self.accept(route)?;
        match self.stale(route.epoch, Some(route.partition)) {
            Some(response) => Err(response),
            None => Ok(topology),
        }
    }

    /// Like `current`, for requests to the leader of a key. The leader serves clients that do not know of the
    /// last change of the owners.
    pub fn accept(&self, route: Route) -> Result<Arc<Topology>, Response> {
        // Repair sends records without a trace id.
        if route.trace != TraceId::default() {
            self.throttle.note_request();
        }
        let topology = self
            .topology
            .current()
            .ok_or_else(|| Response::Failed(no_cluster()))?;
        if u32::from(route.partition.0) >= topology.partitions {
            let text = format!("partition {} of {}", route.partition, topology.partitions);
            self.rejections.report("unknown_partition", None, &text);
            return Err(Response::Failed(Error::invalid(text)));
        }
        Ok(topology)
    }

    /// The response to a request whose epoch is older than the last change of a
    /// partition, or of any partition.
    pub fn stale(&self, epoch: Epoch, partition: Option<PartitionId>) -> Option<Response> {
        let topology = self.topology.current()?;
        let changed = match partition {
            Some(partition) => topology.changed.get(usize::from(partition.0)).copied(),
            None => topology.changed.iter().max().copied(),
        };
        changed
            .is_some_and(|changed| epoch < changed)
            .then_some(Response::StaleEpoch {
                epoch: topology.epoch,
            })
    }

    /// Checks the length of a key.
    pub fn key(&self, key: &[u8]) -> Result<()> {
        let most = self.settings.tuning.key_bytes as usize;
        if key.is_empty() || key.len() > most {
            return Err(Error::invalid(format!(
                "the key has {} bytes, not 1 to {most}: use another key",
                key.len()
            )));
        }
        Ok(())
    }

    /// Checks the length of a value.
    pub fn value(&self, value: &[u8]) -> Result<()> {
        let most = self.settings.limits.value_bytes as usize;
        if value.len() > most {
            return Err(Error::invalid(format!(
                "the value has {} bytes, more than {most}: split it, or raise limits.value_bytes",
                value.len()
            )));
        }
        Ok(())
    }

    /// Merging can produce large records, so only the frame size limits them.
    pub fn record(&self, record: &[u8]) -> Result<()> {
        let most = ringkeep_wire::MERGED_BYTES_MAX;
        if record.len() > most {
            return Err(Error::invalid(format!(
                "the record has {} bytes, more than {most}: merge its siblings",
                record.len()
            )));
        }
        Ok(())
    }
}

/// Refuses a request for the other kind of bucket. Each kind has its own records, which the other never reads.
pub fn check_kind(bucket: &BucketSettings, kind: Kind) -> Result<()> {
    if bucket.kind == kind {
        return Ok(());
    }
    let (is, needs) = if kind == Kind::Strong {
        ("eventual", "a strong")
    } else {
        ("strong", "an eventual")
    };
    Err(Error::invalid(format!(
        "the bucket {:?} is {is}; this request needs {needs} bucket. Open the bucket again, or use another \
        one",
        bucket.name
    )))
}

/// The bucket of a request, if the sender knows its current rules. The error is the response to send.
pub fn bucket_for(
    topology: &Topology,
    route: Route,
    kind: Kind,
) -> Result<&BucketSettings, Response> {
    match topology.buckets.get(&route.bucket) {
        Some(bucket) if route.epoch < bucket.changed => Err(Response::StaleEpoch {
            epoch: topology.epoch,
        }),
        Some(bucket) => check_kind(bucket, kind)
            .map(|()| bucket)
            .map_err(Response::Failed),
        None => Err(Response::NotOwner {
            epoch: topology.epoch,
        }),
    }
}
