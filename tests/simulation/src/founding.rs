//! Creates clusters that are too large to let every node join. Their disks are written as if all nodes had been
//! members before a power failure.

use bytes::Bytes;
use ringkeep::Result;
use ringkeep_base::ids::{ClusterId, NodeNumber};
use ringkeep_ring::bucket::BUCKET_DEFAULT;
use ringkeep_ring::{BucketSettings, Member, Replicas, Topology};
use ringkeep_storage::key::meta_key;
use ringkeep_storage::{Batch, Engine, MemoryEngine};
use ringkeep_wire::control::encode_topology;

use crate::cluster::{Cluster, address};

impl Cluster {
    /// Makes the first machines members of one cluster. Call it before they start.
    ///
    /// # Errors
    /// The topology does not allow so many members.
    pub async fn found(&self, members: u32, partitions: u32) -> Result<()> {
        let id = |machine: u32| format!("machine{machine}");
        let all = (0..members)
            .map(|machine| Member {
                durable: false,
                ..Member::named(id(machine))
            })
            .collect();
        let bucket = BucketSettings::eventual(BUCKET_DEFAULT, Replicas::Count(3));
        let topology = Topology::found(ClusterId([1; 16]), [2; 16], partitions, bucket, all, true)?;
        let topology = encode_topology(&topology);
        for machine in 0..members {
            let disk = self.machine(machine).disk();
            let engine = MemoryEngine::open(&disk, self.plan().durability)?;
            let mut batch = Batch::new();
            batch.put(meta_key("node/id"), Bytes::from(id(machine)));
            batch.put(meta_key("topology/current"), topology.clone());
            for other in (0..members).filter(|other| *other != machine) {
                // Start number 0: this node knows only the member's address.
                let known = [&0_u64.to_be_bytes()[..], address(other).as_bytes()].concat();
                batch.put(
                    meta_key(&format!("peer/{:010}", NodeNumber(other + 1).0)),
                    Bytes::from(known),
                );
            }
            engine.synced(engine.apply(batch)?).await?;
            engine.close()?;
        }
        Ok(())
    }
}
