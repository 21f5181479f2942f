//! The simulated operator: changes members and buckets. It removes, replaces and relocates members, lets them
//! leave, and changes replica counts. Every request is repeated until the cluster agrees.

use std::time::Duration;

use ringkeep::{AdminOperation, ErrorKind};
use ringkeep_base::env::BoxFuture;
use ringkeep_ring::{BucketChanges, Location, Replicas};

use crate::cluster::{Cluster, data_centre};

/// Pause before a request is repeated.
const PAUSE: Duration = Duration::from_millis(300);

impl Cluster {
    /// Makes a member leave, then restarts its machine as a new member with an empty disk.
    pub(crate) fn have_leave(&self, number: u32) {
        let Some(id) = self.member(number) else {
            return;
        };
        let cluster = self.clone();
        self.env().spawn(async move {
            let leave = |node: &ringkeep::Node| -> BoxFuture<'static, ringkeep::Result<()>> {
                let left = node.start_task(AdminOperation::Leave {
                    node_id: Some(id.clone()),
                });
                Box::pin(async move { left.await.map(drop) })
            };
            cluster.insist(number, &leave).await;
            while !cluster.has_departed(&id) {
                cluster.env().sleep(PAUSE).await;
            }
            cluster.renew(number, &id);
        });
    }

    /// Starts a machine with a lost disk to replace its former member.
    pub(crate) fn have_replace(&self, number: u32) {
        let lost = self.begin_replacing(number);
        let cluster = self.clone();
        self.env().spawn(async move {
            let Some(lost) = lost else { return };
            while !cluster.has_joined(number) {
                if cluster.has_departed(&lost) {
                    // The member had left before its disk was lost, so there is nothing to replace.
                    cluster.replace_nobody(number);
                    return;
                }
                cluster.env().sleep(PAUSE).await;
            }
        });
    }

    /// Removes the former members of a machine, except one that is being replaced.
    pub(crate) fn remove_gone(&self, number: u32) {
        // Once the machine's process is a member, it replaces nobody any more.
        let replaced = self
            .replaced_by(number)
            .filter(|_| !self.has_joined(number));
        for id in self
            .gone_from(number)
            .into_iter()
            .filter(|id| replaced.as_ref() != Some(id))
        {
            let cluster = self.clone();
            self.env().spawn(async move {
                let remove = |node: &ringkeep::Node| -> BoxFuture<'static, ringkeep::Result<()>> {
                    let removed = node.remove(&id, true);
                    Box::pin(async move { removed.await.map(drop) })
                };
                cluster.insist(number, &remove).await;
            });
        }
    }

    /// Changes the replica count of a bucket.
    pub(crate) fn resize(&self, bucket: u32, n: u8) {
        let cluster = self.clone();
        self.env().spawn(async move {
            let alter = |node: &ringkeep::Node| {
                let names: Vec<_> = node
                    .buckets()
                    .into_iter()
                    .flatten()
                    .map(|known| known.name)
                    .collect();
                let name = names
                    .get(bucket as usize % names.len().max(1))
                    .cloned()
                    .unwrap_or_default();
                node.alter_bucket(
                    &name,
                    BucketChanges {
                        n: Some(Replicas::Count(n)),
                        ..BucketChanges::default()
                    },
                )
            };
            cluster.insist(bucket, &alter).await;
        });
    }

    /// Moves a member to another data centre.
    pub(crate) fn relocate(&self, number: u32, region: u32) {
        let Some(id) = self.member(number) else {
            return;
        };
        let location =
            Location::parse(&format!("{}/a", data_centre(region))).expect("the name is valid");
        let cluster = self.clone();
        self.env().spawn(async move {
            let alter =
                |node: &ringkeep::Node| node.alter_member(&id, None, Some(location.clone()));
            cluster.insist(number, &alter).await;
        });
    }

    /// Asks one node after the other until the change is agreed or invalid.
    async fn insist(
        &self,
        number: u32,
        ask: &impl Fn(&ringkeep::Node) -> BoxFuture<'static, ringkeep::Result<()>>,
    ) {
        for turn in number + 1.. {
            let count = u32::try_from(self.numbers().count()).unwrap_or(1);
            if let Some(node) = self.live(turn % count) {
                match ask(&node).await {
                    Ok(()) => return,
                    Err(error) if error.kind() == ErrorKind::InvalidArgument => return,
                    Err(_) => {}
                }
            }
            self.env().sleep(PAUSE).await;
        }
    }

    fn has_joined(&self, number: u32) -> bool {
        let Some(node) = self.live(number) else {
            return false;
        };
        node.topology()
            .is_some_and(|topology| topology.member_with_id(&node.id()).is_some())
    }

    fn has_departed(&self, id: &str) -> bool {
        let topologies = self
            .numbers()
            .filter_map(|number| self.live(number)?.topology());
        topologies
            .into_iter()
            .any(|topology| topology.membership().has_departed(id))
    }
}
