//! Joins a cluster through a seed, or founds one with the other nodes that the seeds name. After a restart,
//! tells the cluster what has changed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use xxhash_rust::xxh3::xxh3_64;

use super::founding::{founders, member};
use super::paxos::FORMER_MEMBER;
use super::seeds::{self, Lookup};
use super::{Agreement, NodeTopology, Paxos};
use crate::life::{Incarnation, SharedLife};
use crate::lifecycle::{NodeContext, ShutdownGate};
use crate::notice;
use ringkeep_base::env::{BoxFuture, Deadline, Env};
use ringkeep_base::error::{Error, ErrorKind, Result, reasons};
use ringkeep_base::ids::NodeNumber;
use ringkeep_base::settings::Settings;
use ringkeep_base::sync::Mutex;
use ringkeep_life::{Admission, Event, Founding, Life, Phase};
use ringkeep_membership::chain::{Founders, TopologyChange};
use ringkeep_membership::consensus::Ballot;
use ringkeep_peers::{Peers, TopologySource};
use ringkeep_wire::control::{self, Kind};
use ringkeep_wire::{Request, Response, Role};

/// Pause between attempts, times a random number from 1 to 3.
const PAUSE: Duration = Duration::from_millis(60);
/// A founder that is not the first address finishes a founding in one of this many attempts.
const FINISHING_ROUNDS: u32 = 16;
/// Pause before a former member applies again. Its process may be about to end, as after `ringkeep cluster leave --path`.
const APPLICANT_PAUSE: Duration = Duration::from_millis(500);
/// How long the addresses of the seeds are used before they are looked up again.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(500);
/// Time limit for a lookup. A resolver repeats a lost query after five seconds.
pub(crate) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(12);
/// How long a node waits for a cluster before it logs what is missing, and how often it then repeats that.
const FIRST_NOTICE: Duration = Duration::from_secs(3);
const NOTICE_INTERVAL: Duration = Duration::from_secs(15);
/// A shorter wait deserves no warning, because DNS answers are often cached for 30 seconds.
const USUAL_WAIT: Duration = Duration::from_secs(45);
/// After this time, a process that the name does not list is taken for one that it will never list.
const UNLISTED_MAX: Duration = Duration::from_secs(60);
/// The founders do without an address that has refused connections for this long. gunicorn waits for 30 seconds.
const REFUSAL_MAX: Duration = Duration::from_secs(15);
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
    life: Arc<SharedLife>,
    /// Whether this node has no disk, because a former member has the directory.
    is_applicant: bool,
    gate: Arc<ShutdownGate>,
    /// Set once a cluster has admitted this applicant.
    admitted: OnceLock<()>,
    /// Set for a while after a new node has asked this member to admit it.
    asked: Mutex<Option<Deadline>>,
    /// Why each seed did not admit this node.
    turned_away: Mutex<BTreeMap<String, String>>,
    /// The addresses that refuse connections, each with the time from which it may be passed over. The `age` of that
    /// deadline is the time since the first refusal.
    refusing: Mutex<BTreeMap<String, Deadline>>,
    /// Why it cannot join or found a cluster. May be empty.
    missing: Mutex<String>,
    /// Set while the name does not list this node: the time at which `from_env` gives up.
    unlisted: Mutex<Option<Deadline>>,
    /// Whether the seeds have shown a mistake that does not end by itself, such as another secret.
    is_misconfigured: AtomicBool,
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
            life: Arc::clone(&context.life),
            is_applicant: matches!(context.incarnation, Incarnation::Applicant(_)),
            admitted: OnceLock::new(),
            asked: Mutex::default(),
            turned_away: Mutex::default(),
            refusing: Mutex::default(),
            missing: Mutex::default(),
            unlisted: Mutex::default(),
            is_misconfigured: AtomicBool::new(false),
        })
    }

    /// Says why this node is not a member yet.
    pub(crate) fn obstacle(&self) -> String {
        let missing = self.missing.lock();
        let reasons = reasons(&self.turned_away.lock());
        let advice = match self.life.waits_for() {
            Some(wait) => format!("It waits for {wait}"),
            None if self.life.phase() == Phase::SettingAside => {
                "If that fails, its log says why".to_owned()
            }
            None if missing.contains(FORMER_MEMBER) => {
                "If its cluster runs, check its seeds".to_owned()
            }
            None => "Check its seeds, and that they are running".to_owned(),
        };
        let missing = if missing.is_empty() {
            String::new()
        } else {
            format!("{missing}; ")
        };
        format!(
            "this node does not belong to a cluster yet: {missing}no seed has accepted it{reasons}. Its phase is {}. {advice}",
            self.life.phase().name()
        )
    }

    pub(crate) fn was_admitted(&self) -> bool {
        self.admitted.get().is_some()
    }

    /// Notes that a new node asks this member to admit it.
    pub(crate) fn note_applicant(&self) {
        // Its next attempt comes once this one has failed.
        *self.asked.lock() = Some(self.env.deadline(3 * self.settings.timeout()));
    }

    /// Whether a new node has lately asked this member to admit it.
    pub(crate) fn has_applicant(&self) -> bool {
        self.asked.lock().is_some_and(|until| !until.passed())
    }

    fn is_done(&self) -> bool {
        self.topology.number().is_some() || self.gate.is_closed() || self.was_admitted()
    }

    /// Tries to join or found a cluster, until this node is a member or closes.
    pub(crate) async fn run(self: Arc<Self>) {
        if self.is_applicant {
            self.env.sleep(APPLICANT_PAUSE).await;
        }
        let usual_wait = self.env.deadline(USUAL_WAIT);
        let mut next_notice = self.env.deadline(FIRST_NOTICE);
        let mut lookup = self.look_up_as_replica().await;
        let mut next_lookup = self.env.deadline(LOOKUP_INTERVAL);
        let mut round = 0;
        let mut outbid = Ballot::default();
        while !self.is_done() {
            if next_lookup.passed() {
                lookup = self.look_up_as_replica().await;
                next_lookup = self.env.deadline(LOOKUP_INTERVAL);
            }
            let attempt = match &lookup {
                Ok(lookup) => self.join_or_found(lookup, round, &mut outbid).await,
                Err(missing) => {
                    self.paxos.see_addresses(0);
                    Err(missing.clone())
                }
            };
            *self.missing.lock() = attempt.err().unwrap_or_default();
            // If the disk fails here, it fails in the next round too, and every operation reports it.
            let _activated = self.topology.activate().await;
            if !self.is_done() {
                if next_notice.passed() {
                    self.log_obstacle(usual_wait);
                    next_notice = self.env.deadline(NOTICE_INTERVAL);
                }
                let pause = u32::try_from(1 + self.env.random_below(3)).unwrap_or(1);
                self.env.sleep(PAUSE * pause).await;
            }
            round += 1;
        }
    }

    fn log_obstacle(&self, usual_wait: Deadline) {
        if !self.settings.ephemeral {
            if !self.missing.lock().is_empty() || self.settings.replace.is_some() {
                tracing::warn!("{}", self.obstacle());
            }
        } else if usual_wait.passed() || self.is_misconfigured.load(Ordering::Relaxed) {
            notice::warn(&self.obstacle());
        } else {
            notice::info(&self.obstacle());
        }
    }

    /// Fails once the name has not listed this node for a minute.
    ///
    /// # Errors
    /// `InvalidArgument` with the remedies.
    pub(crate) fn check_listed(&self) -> Result<()> {
        if self.unlisted.lock().is_some_and(Deadline::passed) {
            return Err(Error::invalid(self.missing.lock().clone()));
        }
        Ok(())
    }

    /// Refuses a replica that this member's own name does not list. It has reached a stale address of another name.
    ///
    /// # Errors
    /// `QuorumUnavailable`.
    pub(crate) async fn check_applicant(&self, address: &str, deadline: Deadline) -> Result<()> {
        let Some(name) = seeds::replicas_name(&self.settings) else {
            return Ok(());
        };
        let limit = self.env.deadline(deadline.remaining() / 2);
        // A name that has ceased to exist must not keep successors out.
        let listed = self
            .peers
            .pool()
            .resolve(name, limit)
            .await
            .unwrap_or_default();
        if listed.is_empty() || self.is_among(address, &listed).await {
            return Ok(());
        }
        let text = format!(
            "this member's name {name} does not list {address}: it may belong to another application"
        );
        Err(Error::new(ErrorKind::QuorumUnavailable, text))
    }

    async fn is_among(&self, address: &str, listed: &[String]) -> bool {
        let found = self
            .peers
            .pool()
            .resolve(address, self.env.deadline(LOOKUP_TIMEOUT))
            .await;
        found
            .unwrap_or_default()
            .iter()
            .any(|resolved| listed.contains(resolved))
    }

    /// Looks up the seeds. Fails with a text if none of them gets an answer in time.
    async fn look_up(&self) -> Result<Lookup, String> {
        let seeds = &self.settings.seeds;
        // One slow name in a list must not delay the others.
        let connect_timeout = self.settings.connect_timeout();
        let deadline = self.env.deadline(if seeds.len() == 1 {
            LOOKUP_TIMEOUT
        } else {
            connect_timeout
        });
        let found = join_all(
            seeds
                .iter()
                .map(|seed| self.peers.pool().resolve(seed, deadline)),
        )
        .await;
        if found.iter().all(Option::is_none) {
            return Err(format!(
                "the DNS lookup of {} takes too long: check the DNS server",
                seeds.join(", ")
            ));
        }
        let addresses = found.into_iter().map(Option::unwrap_or_default);
        Ok(Lookup(seeds.iter().cloned().zip(addresses).collect()))
    }

    /// Like `look_up`, but also fails if the seeds are one name for all replicas, and this process is none of them.
    async fn look_up_as_replica(&self) -> Result<Lookup, String> {
        let lookup = self
            .look_up()
            .await
            .inspect_err(|_| *self.unlisted.lock() = None)?;
        let (Some(name), [(_, listed)]) =
            (seeds::replicas_name(&self.settings), lookup.0.as_slice())
        else {
            return Ok(lookup);
        };
        let is_listed = match self.address.get() {
            Some(own) => self.is_among(own, listed).await,
            None if listed.is_empty() => false,
            // Nobody is asked to admit a node that has not found its address yet.
            None => true,
        };
        if is_listed {
            *self.unlisted.lock() = None;
            return Ok(lookup);
        }
        self.unlisted
            .lock()
            .get_or_insert_with(|| self.env.deadline(UNLISTED_MAX));
        let own = self.address.get().map_or("this process", String::as_str);
        Err(format!(
            "{name} lists {} addresses, but not {own}. A job must connect as a client, with \
            RINGKEEP_CONNECT=ringkeep://{name}. A replica needs a headless service with publishNotReadyAddresses, and \
            may have to wait for the cache of the DNS",
            listed.len()
        ))
    }

    /// Makes one attempt. Fails with a text as `found` does.
    async fn join_or_found(
        &self,
        lookup: &Lookup,
        round: u32,
        outbid: &mut Ballot,
    ) -> Result<(), String> {
        if self.life.look(Life::awaits_loader) {
            return Err("it was a member before".to_owned());
        }
        let founding = self.life.look(Life::founding);
        let mut seeds = self.dial_seeds(lookup).await;
        // The members of an earlier era are about to give way.
        seeds.sort_by_key(|seed| {
            Reverse(self.peers.pool().hello(seed).map(|hello| hello.epoch.era))
        });
        if let Err(error) = self.peers.pool().check_one_cluster(&seeds) {
            self.is_misconfigured.store(true, Ordering::Relaxed);
            return Err(error.message().to_owned());
        }
        for seed in &seeds {
            match self.join_by(seed).await {
                Ok(()) => return Ok(()),
                Err(error) => self.note_rejection(seed, &error),
            }
        }
        if self.topology.current().is_some() {
            return Ok(());
        }
        let dead = match founding {
            Founding::WithAll => BTreeSet::new(),
            Founding::Without(mut dead) => {
                // A node that has left answers like a client.
                let has_left = |other: &String| {
                    let hello = self.peers.pool().hello(other);
                    hello.is_some_and(|hello| hello.role == Role::Client)
                };
                let others = self.others(lookup).into_iter();
                dead.extend(others.filter(|other| !seeds.contains(other) || has_left(other)));
                dead
            }
            Founding::Barred => {
                self.paxos.see_addresses(0);
                let text = match (self.is_applicant, self.life.config.has_archive) {
                    (true, false) => FORMER_MEMBER,
                    (true, true) => "it was a member before, so it creates no cluster",
                    (false, _) => "the cluster of its archive still runs, so it creates no cluster",
                };
                return Err(text.to_owned());
            }
        };
        let founded = self.found(lookup, &dead, round, outbid).await;
        let has_refusals = self.refusing.lock().values().any(|since| since.passed());
        if self.settings.ephemeral && has_refusals && self.life.look(Life::wait).is_none() {
            return founded.map_err(|missing| {
                format!("{missing}. If the other replicas do not use Ringkeep yet, deploy once with RINGKEEP_WAIT_FOR_READY=false")
            });
        }
        founded
    }

    /// The addresses of the seeds, except this node's.
    fn others(&self, lookup: &Lookup) -> Vec<String> {
        let mut others = lookup.targets();
        others.retain(|other| {
            self.address.get() != Some(other) && self.settings.listen.as_ref() != Some(other)
        });
        others
    }

    /// Tries to found a cluster without the `dead` addresses, if it is this node's turn. Competing attempts are safe.
    ///
    /// # Errors
    /// A text that says what is missing, if there is more to say than that the seeds do not answer.
    async fn found(
        &self,
        lookup: &Lookup,
        dead: &BTreeSet<String>,
        round: u32,
        outbid: &mut Ballot,
    ) -> Result<(), String> {
        if let Some(founders) = &self.founders {
            if lookup.is_one_name_for_several() {
                return Err(
                    "its own address is a name for several nodes: remove that name from listen and advertise"
                        .to_owned(),
                );
            }
            // Founders are numbered from 1. They take turns, so that they rarely outbid each other.
            let place = founders.me().0 as usize - 1;
            let turns = founders.addresses().len();
            if round as usize % turns == place {
                // Too few founders are up yet. The next round tries again.
                let _founded = self
                    .agreement
                    .found(founders.addresses(), place, founders.me(), outbid)
                    .await;
            }
            return Ok(());
        }
        let has_cluster = |seed: &String| {
            self.peers
                .pool()
                .hello(seed)
                .is_some_and(|hello| hello.cluster.is_some())
        };
        if self
            .others(lookup)
            .iter()
            .filter(|seed| !dead.contains(*seed))
            .any(has_cluster)
        {
            self.paxos.see_addresses(0);
            return Err("it has found one".to_owned());
        }
        let own = self.address.get().map(String::as_str);
        let refuses = |address: &str| {
            self.refusing
                .lock()
                .get(address)
                .is_some_and(|since| since.passed())
        };
        // A platform that rolls a release back starts one replica, and keeps the crashing ones until it is ready.
        let mut listed = lookup.founders(own, &self.settings);
        if let Ok(listed) = &mut listed {
            listed.retain(|address| !dead.contains(address));
        }
        let founders =
            listed.map(|listed| seeds::without_refusing(listed, refuses, self.settings.expect));
        self.paxos
            .see_addresses(founders.as_deref().map_or(0, seeds::hash));
        let founders = founders?;
        // The node for which this one has voted may have died before it told anybody the result.
        let finishes = round.is_multiple_of(FINISHING_ROUNDS) && self.paxos.has_voted().await;
        let own_place = founders
            .iter()
            .position(|address| Some(address.as_str()) == own);
        let Some(own_place) = own_place.filter(|place| *place == 0 || finishes) else {
            return Err(format!(
                "it waits for {} to create one",
                founders.first().map_or("", String::as_str)
            ));
        };
        // Another node may have been the first address before, so the position does not make ballots unique.
        let ballots = NodeNumber(u32::try_from(xxh3_64(self.id.as_bytes()) >> 32).unwrap_or(0));

        let founded = self
            .agreement
            .found(&founders, own_place, ballots, outbid)
            .await;
        founded.map_err(|error| {
            format!(
                "all addresses must agree to create one, but {}",
                error.message()
            )
        })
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
                image. To keep its data, run `ringkeep serve --path` on it, then `ringkeep cluster backup`, and `restore` \
                in the new cluster",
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
        if self
            .topology
            .current()
            .is_none_or(|topology| topology.members.len() > 1)
        {
            return Ok(());
        }
        for seed in &self.others(&self.look_up().await.unwrap_or_default()) {
            let deadline = self.env.deadline(self.settings.connect_timeout());
            let probe = Request::Control(control::encode(Kind::AskMoves(
                control::AskMoves::default(),
            )));
            // A seed of another cluster rejects this node's handshake.
            let Err(error) = self.peers.pool().call(seed, &probe, deadline).await else {
                continue;
            };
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

    /// Returns the seeds that accept a connection.
    async fn dial_seeds(&self, lookup: &Lookup) -> Vec<String> {
        if self.address.get().is_none() {
            return Vec::new();
        }
        let seeds = self.others(lookup);
        self.turned_away
            .lock()
            .retain(|seed, _| seeds.contains(seed));
        let deadline = self.env.deadline(self.settings.timeout());
        let dials = join_all(
            seeds
                .iter()
                .map(|seed| self.peers.pool().connection(seed, deadline)),
        )
        .await;
        let mut refusing = self.refusing.lock();
        let mut earlier = std::mem::take(&mut *refusing);
        let mut connected = Vec::new();
        for (seed, dialed) in seeds.into_iter().zip(dials) {
            let Err(error) = dialed else {
                connected.push(seed);
                continue;
            };
            self.note_rejection(&seed, &error);
            if error.is_refused() {
                let passed_over = earlier
                    .remove(&seed)
                    .unwrap_or_else(|| self.env.deadline(REFUSAL_MAX));
                refusing.insert(seed, passed_over);
            }
        }
        connected
    }

    fn note_rejection(&self, seed: &str, error: &Error) {
        if error.kind() == ErrorKind::Unauthorized {
            self.is_misconfigured.store(true, Ordering::Relaxed);
        }
        let mut turned_away = self.turned_away.lock();
        // A timeout must not hide the reason that the seed has given before.
        if !turned_away.contains_key(seed) || error.kind() != ErrorKind::Timeout {
            turned_away.insert(seed.to_owned(), error.message().to_owned());
        }
    }

    async fn join_by(&self, seed: &str) -> Result<()> {
        let join = Kind::Join(control::Join {
            member: member(&self.env, &self.settings, &self.id)?,
            address: self.address.get().cloned().unwrap_or_default(),
            replace: self.settings.replace.clone().unwrap_or_default(),
            under_name: seeds::replicas_name(&self.settings).is_some(),
        });
        let request = Request::Control(control::encode(join));
        let deadline = self.env.deadline(self.settings.timeout());
        let reply = self
            .peers
            .pool()
            .call(seed, &request, deadline)
            .await
            .and_then(Response::into_result)?;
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
            Kind::JoinReply(reply) if self.is_applicant => {
                // An applicant has no disk. The next incarnation takes over its id, and becomes the member.
                let _first = self.admitted.set(());
                let mut members = Vec::from_iter(reply.topology.members.values());
                members.retain(|member| !reply.topology.is_removed(member.number));
                self.life.tell(Event::Admitted(Admission {
                    cluster: reply.topology.cluster,
                    forced: reply.topology.forced,
                    members: members.iter().map(|member| member.id.clone()).collect(),
                    lacks_majority: reply.lacks_majority,
                }));
                Ok(())
            }
            Kind::JoinReply(reply) => {
                self.topology
                    .learn(Arc::unwrap_or_clone(reply.topology))
                    .await?;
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
            let is_late = || {
                matches!(change, TopologyChange::Restart(..)) && self.topology.standing.is_leaving()
            };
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
