//! Joins a cluster through a seed, or founds one with the other nodes that the seeds name. After a restart,
//! tells the cluster what has changed.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use super::founding::{founders, member};
use super::seeds::{self, Lookup};
use super::{Agreement, NodeTopology, Paxos};
use crate::ephemeral::Incarnation;
use crate::lifecycle::{NodeContext, ShutdownGate};
use ringkeep_base::env::{BoxFuture, Env};
use ringkeep_base::error::{Error, ErrorKind, Result, reasons};
use ringkeep_base::ids::NodeNumber;
use ringkeep_base::settings::Settings;
use ringkeep_membership::chain::{Founders, TopologyChange};
use ringkeep_membership::consensus::Ballot;
use ringkeep_peers::{Peers, TopologySource};
use ringkeep_ring::Topology;
use ringkeep_wire::control::{self, Kind, proto};
use ringkeep_wire::{Request, Response};

/// Pause between attempts, times a random number from 1 to 3.
const PAUSE: Duration = Duration::from_millis(60);
/// Pause before a former member applies again. Its process may be about to end, as after `ringkeep leave --path`.
const APPLICANT_PAUSE: Duration = Duration::from_millis(500);
/// How long the addresses of the seeds are used before they are looked up again.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(500);
/// How long a node waits for a cluster before it logs what is missing, and how often it then repeats that.
const FIRST_WARNING: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// Pause between attempts to tell the cluster what has changed with this node's start.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(500);

/// Makes this node a member.
pub(crate) struct Joining {
    env: Env,
    settings: Arc<Settings>,
    /// The stable id of this node.
    id: String,
    address: Arc<OnceLock<String>>,
    peers: Arc<Peers>,
    topology: Arc<NodeTopology>,
    agreement: Arc<Agreement>,
    paxos: Arc<Paxos>,
    /// The seed list, if it names this node.
    founders: Option<Founders>,
    incarnation: Incarnation,
    gate: Arc<ShutdownGate>,
    /// Why each seed did not admit this node.
    turned_away: Mutex<BTreeMap<String, String>>,
    /// Why it cannot found a cluster. May be empty.
    missing: Mutex<String>,
}

impl Joining {
    pub(crate) fn new(
        context: &NodeContext,
        topology: &Arc<NodeTopology>,
        agreement: &Arc<Agreement>,
        paxos: &Arc<Paxos>,
        gate: &Arc<ShutdownGate>,
    ) -> Arc<Self> {
        Arc::new(Self {
            env: context.env.clone(),
            settings: Arc::clone(&context.settings),
            id: context.identity.id.clone(),
            address: Arc::clone(&context.address),
            peers: Arc::clone(&context.peers),
            topology: Arc::clone(topology),
            agreement: Arc::clone(agreement),
            gate: Arc::clone(gate),
            paxos: Arc::clone(paxos),
            founders: founders(&context.settings),
            incarnation: context.incarnation.clone(),
            turned_away: Mutex::default(),
            missing: Mutex::default(),
        })
    }

    /// Says why this node is not a member yet.
    pub(crate) fn obstacle(&self) -> String {
        let (missing, reasons) = (self.missing.lock(), reasons(&self.turned_away.lock()));
        let missing = if missing.is_empty() { String::new() } else { format!("{missing}; ") };
        format!("this node does not belong to a cluster yet: {missing}no seed has accepted it{reasons}")
    }

    /// Tries to join or found a cluster, until this node is a member or closes.
    pub(crate) async fn run(self: Arc<Self>) {
        if self.incarnation == Incarnation::Applicant {
            self.env.sleep(APPLICANT_PAUSE).await;
        }
        let (mut lookup, mut looked_up) = (self.look_up().await, self.env.deadline(LOOKUP_INTERVAL));
        let (mut round, mut outbid, mut logged) = (0, Ballot::default(), self.env.deadline(FIRST_WARNING));
        while self.topology.number().is_none() && !self.gate.is_closed() {
            if looked_up.passed() {
                (lookup, looked_up) = (self.look_up().await, self.env.deadline(LOOKUP_INTERVAL));
            }
            if !self.join_by_seeds(&lookup).await && self.topology.current().is_none() {
                *self.missing.lock() =
                    self.found(&lookup, round, &mut outbid).await.err().unwrap_or_default();
            }
            // If the disk fails here, it fails in the next round too, and every operation reports it.
            let _activated = self.topology.activate().await;
            if self.topology.number().is_none() {
                if logged.passed() && !self.missing.lock().is_empty() {
                    tracing::warn!("{}", self.obstacle());
                    logged = self.env.deadline(WARNING_INTERVAL);
                }
                let pause = u32::try_from(1 + self.env.random_below(3)).unwrap_or(1);
                self.env.sleep(PAUSE * pause).await;
            }
            round += 1;
        }
    }

    async fn look_up(&self) -> Lookup {
        let found = self
            .settings
            .seeds
            .iter()
            .map(async |seed| (seed.clone(), self.peers.pool().resolve(seed).await));
        Lookup(join_all(found).await)
    }

    /// The addresses of the seeds, except this node's.
    fn others(&self, lookup: &Lookup) -> Vec<String> {
        let mut others = lookup.targets();
        others.retain(|other| {
            self.address.get() != Some(other) && self.settings.listen.as_ref() != Some(other)
        });
        others
    }

    /// Tries to found a cluster, if it is this node's turn. Competing attempts are safe.
    ///
    /// # Errors
    /// A text that says what is missing, if there is more to say than that the seeds do not answer.
    async fn found(&self, lookup: &Lookup, round: u32, outbid: &mut Ballot) -> Result<(), String> {
        if self.incarnation != Incarnation::First {
            return Err(
                "it was a member before, so it creates no cluster unless its directory is deleted".to_owned()
            );
        }
        if let Some(founders) = &self.founders {
            if lookup.is_one_name_for_several() {
                return Err(
                    "its own address is a name for several nodes: remove that name from listen and advertise"
                        .to_owned(),
                );
            }
            let (place, turns) = (founders.me().0 as usize - 1, founders.addresses().len());
            if round as usize % turns == place {
                // Too few founders are up yet. The next round tries again.
                let _founded = self.agreement.found(founders.addresses(), place, founders.me(), outbid).await;
            }
            return Ok(());
        }
        let knows_one =
            |seed: &String| self.peers.pool().hello(seed).is_some_and(|hello| hello.cluster.is_some());
        if self.others(lookup).iter().any(knows_one) {
            self.paxos.see_addresses(0);
            return Err("it has found one".to_owned());
        }
        let own = self.address.get().map(String::as_str);
        let founders = lookup.founders(own, &self.settings);
        self.paxos.see_addresses(founders.as_deref().map_or(0, seeds::hash));
        let founders = founders?;
        if founders.first().map(String::as_str) != own {
            return Err(format!(
                "it waits for {} to create one",
                founders.first().map_or("", String::as_str)
            ));
        }
        // Another node may have been the first address before, so the position does not make ballots unique.
        let ballots = NodeNumber(u32::try_from(xxh3_64(self.id.as_bytes()) >> 32).unwrap_or(0));
        let founded = self.agreement.found(&founders, 0, ballots, outbid).await;
        founded.map_err(|error| format!("all addresses must agree to create one, but {}", error.message()))
    }

    /// Refuses to start a replica on the directory of a single node. It may be part of an image, so that each
    /// replica would continue as a cluster of its own.
    ///
    /// # Errors
    /// `InvalidArgument`.
    pub(crate) fn check_origin(&self) -> Result<()> {
        let was_alone = self.topology.current().is_some_and(|topology| {
            topology.members.len() == 1 && topology.members.values().all(|member| !member.ephemeral)
        });
        if was_alone && self.settings.ephemeral && !self.settings.seeds.is_empty() {
            return Err(Error::invalid(
                "this directory contains a cluster of one node that was not ephemeral: delete it, also from the \
                image. To keep its data, use `ringkeep backup` and `restore`",
            ));
        }
        Ok(())
    }

    /// Refuses to start as a cluster of one if its seeds belong to another cluster. The directory was then
    /// opened alone before. Seeds that do not answer in time are skipped.
    ///
    /// # Errors
    /// `InvalidArgument`.
    pub(crate) async fn check_seeds(&self) -> Result<()> {
        if self.topology.current().is_none_or(|topology| topology.members.len() > 1) {
            return Ok(());
        }
        for seed in &self.others(&self.look_up().await) {
            let deadline = self.env.deadline(Duration::from_millis(self.settings.timeouts.connect_ms));
            let hello = Request::Control(control::encode(Kind::AskMoves(proto::AskMoves::default())));
            // A seed of another cluster rejects this node's handshake.
            let Err(error) = self.peers.pool().call(seed, &hello, deadline).await else { continue };
            if error.kind() == ErrorKind::InvalidArgument {
                return Err(Error::invalid(format!(
                    "this directory belongs to another cluster than the seed {seed} ({}). To join that \
                    cluster, start on an empty directory; to keep the data, use `ringkeep export` and \
                    `import`",
                    error.message()
                )));
            }
        }
        Ok(())
    }

    /// Asks the seeds to admit this node, in the order in which they accept a connection. Returns whether one did.
    async fn join_by_seeds(&self, lookup: &Lookup) -> bool {
        if self.address.get().is_none() {
            return false;
        }
        let (seeds, deadline) = (self.others(lookup), self.env.deadline(self.settings.timeout()));
        self.turned_away.lock().retain(|seed, _| seeds.contains(seed));
        let dials = seeds.iter().map(async |seed| (seed, self.peers.pool().connection(seed, deadline).await));
        let mut dials: FuturesUnordered<_> = dials.collect();
        while let Some((seed, dialed)) = dials.next().await {
            let joined = match dialed {
                Ok(_) => self.join_by(seed).await,
                Err(error) => Err(error),
            };
            let Err(error) = joined else { return true };
            let mut turned_away = self.turned_away.lock();
            // A timeout must not hide the reason that the seed has given before.
            if !turned_away.contains_key(seed) || error.kind() != ErrorKind::Timeout {
                turned_away.insert(seed.clone(), error.message().to_owned());
            }
        }
        false
    }

    async fn join_by(&self, seed: &str) -> Result<()> {
        let join = Kind::Join(proto::Join {
            member: Some((&member(&self.env, &self.settings, &self.id)?).into()),
            address: self.address.get().cloned().unwrap_or_default(),
            replace: self.settings.replace.clone().unwrap_or_default(),
        });
        let request = Request::Control(control::encode(join));
        let deadline = self.env.deadline(self.settings.timeout());
        let reply = self.peers.pool().call(seed, &request, deadline).await.and_then(Response::into_result)?;
        let Response::Control(bytes) = reply else {
            return Err(control::unexpected_reply("a join"));
        };
        let accepted = control::accept_reply(control::decode(&bytes)?).inspect_err(|error| {
            // Other seeds would give the same answer.
            if error.kind() == ErrorKind::VersionMismatch {
                self.gate.fence(error);
            }
        });
        match accepted? {
            Kind::JoinReply(_) if self.incarnation == Incarnation::Applicant => {
                self.gate.supersede();
                Ok(())
            }
            Kind::JoinReply(reply) => {
                let topology =
                    reply.topology.ok_or_else(|| Error::invalid("a join's answer without a topology"))?;
                self.topology.learn(Topology::try_from(topology)?).await?;
                for peer in reply.peers {
                    self.topology.take_peer(&peer);
                }
                Ok(())
            }
            _ => Err(control::unexpected_reply("a join")),
        }
    }

    /// Proposes what has changed with this node's start. Retries until that succeeds, or the node closes.
    pub(crate) fn tell(self: Arc<Self>, change: TopologyChange) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let is_late =
                || matches!(change, TopologyChange::Restart(..)) && self.topology.standing.is_leaving();
            while !self.gate.is_closed() && !is_late() {
                let deadline = self.env.deadline(self.settings.timeout());
                if self.agreement.propose(&change, deadline).await.is_ok() {
                    return;
                }
                // No majority of the voters is reachable yet. Or the cluster uses a newer version by
                // now, which stops this node.
                self.env.sleep(ANNOUNCE_INTERVAL).await;
            }
        })
    }
}
