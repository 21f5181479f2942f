//! The addresses of the members' Redis gateways. Members share them by gossip, so a Redis client that knows
//! one gateway can find all.

use super::Node;
use ringkeep_base::Result;
use ringkeep_base::env::BoxFuture;
use ringkeep_base::ids::NodeNumber;
use ringkeep_membership::chain::TopologyChange;
use ringkeep_peers::TopologySource;

/// A member with a Redis gateway.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Gateway {
    /// The member's id.
    pub id: String,
    /// The address of its gateway, `host:port`.
    pub address: String,
}

impl Node {
    /// Records that the cluster uses the commands of Redis. From then on, it admits no node without them.
    ///
    /// # Errors
    /// `VersionMismatch` if a member lacks them. Other errors if this node is no member yet, or reaches too few voters.
    pub fn require_redis(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let core = self.core();
            let deadline = core.env.deadline(core.settings.timeout());
            core.agreement
                .propose(&TopologyChange::UseRedis, deadline)
                .await?;
            Ok(())
        })
    }

    /// Announces this node's Redis gateway to the other members. An empty address withdraws it.
    pub fn announce_gateway(&self, address: &str) {
        self.core().gossip.announce_gateway(address);
    }

    /// The Redis gateways of members that are not down, in the order of member numbers.
    #[must_use]
    pub fn gateways(&self) -> Vec<Gateway> {
        let Some(topology) = self.core().topology.current() else {
            return Vec::new();
        };
        let mut known: Vec<(NodeNumber, String)> = Vec::new();
        self.core().topology.with_members(|members| {
            let down = members.down();
            let own = members.own();
            let all = members
                .states()
                .filter(|state| !down.contains(&state.number))
                .chain([own]);
            known = all
                .map(|state| (state.number, state.redis.clone()))
                .collect();
        });
        known.retain(|(_, address)| !address.is_empty());
        known.sort_unstable();
        let gateway = |(number, address)| {
            Some(Gateway {
                id: topology.members.get(&number)?.id.clone(),
                address,
            })
        };
        known.into_iter().filter_map(gateway).collect()
    }
}
