//! Agreement on one epoch: single-decree Paxos among the voters of the epoch before. An acceptor stores its
//! promise before it answers. A proposer reserves its ballot numbers on disk before it uses them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, mpsc};

use super::NodeTopology;
use super::founding::{FirstMembers, member};
use crate::life::Incarnation;
use crate::lifecycle::NodeContext;
use ringkeep_base::env::{Deadline, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{Epoch, NodeNumber};
use ringkeep_base::settings::Settings;
use ringkeep_base::sync::Mutex;
use ringkeep_membership::chain::{Chain, Decree, FIRST, Founders, Refusal, admit};
use ringkeep_membership::consensus::{Ballot, Promise, Proposer, Step};
use ringkeep_peers::{Peers, TopologySource};
use ringkeep_ring::{Topology, majority};
use ringkeep_storage::key::meta_key;
use ringkeep_storage::{Batch, Engine};
use ringkeep_wire::control::{self, Kind, decode_topology};
use ringkeep_wire::{Request, Response};

const ACCEPTOR: &str = "paxos/acceptor";
const ROUND: &str = "paxos/round";
/// The reason why an applicant without an archive keeps others from creating a cluster.
pub(super) const FORMER_MEMBER: &str = "it was a member before, so it creates no cluster. If its cluster is gone, stop \
    it until empty nodes have created a new one: it then sets its writes aside, and joins";

/// The reason why a voter with a slow disk turns a proposer away.
pub(super) const BUSY: &str = "its slow disk is busy with the proposal of another member";

/// With faster syncs, random pauses are enough to separate competing proposers.
const SLOW_SYNC: Duration = Duration::from_millis(100);
/// The syncs that a proposer needs from one of its messages to the next, or to its announcement.
const SYNCS_PER_STEP: u32 = 6;
/// Ballot rounds that a proposer reserves on disk at once. Most ballots then need no sync of their own.
const ROUNDS_RESERVED: u64 = 1_000;
/// How long the founders wait for those beyond a majority, so that the first epoch includes all of them.
const FOUNDING_GRACE: Duration = Duration::from_secs(2);

/// A voter, and how to reach it.
#[derive(Clone, Debug)]
pub(super) enum Voter {
    /// This node.
    Me(NodeNumber),
    /// A member.
    Member(NodeNumber),
    /// A founder, by its position in the seed list and its address.
    Address(NodeNumber, String),
}

impl Voter {
    fn number(&self) -> NodeNumber {
        match self {
            Self::Me(number) | Self::Member(number) | Self::Address(number, _) => *number,
        }
    }
}

/// The result of an attempt.
pub(super) enum Attempt {
    Decided(Bytes),
    /// A voter has promised this higher ballot. Another one may have accepted the value before.
    Outbid {
        ballot: Ballot,
        maybe_accepted: bool,
    },
    /// A voter had a newer topology, which is now confirmed here.
    Behind,
}

/// This node's acceptor, and the round of its last ballot. Handles one message at a time.
#[derive(Debug, Default)]
pub(crate) struct AcceptorState {
    chain: Chain,
    round: u64,
    /// The stored round. A restarted node continues after it.
    reserved: u64,
}

impl AcceptorState {
    pub(crate) fn load(engine: &dyn Engine) -> Result<Self> {
        let chain = engine
            .get(&meta_key(ACCEPTOR))?
            .map(|bytes| Chain::decode(&bytes))
            .transpose()?;
        let round = match engine.get(&meta_key(ROUND))? {
            None => 0,
            Some(bytes) => u64::from_be_bytes(
                bytes
                    .as_ref()
                    .try_into()
                    .map_err(|_| Error::corrupt("the stored Paxos round is damaged"))?,
            ),
        };
        Ok(Self {
            chain: chain.unwrap_or_default(),
            round,
            reserved: round,
        })
    }
}

/// This node's part in the votes on the topology.
#[derive(Debug)]
pub(crate) struct Paxos {
    env: Env,
    settings: Arc<Settings>,
    engine: Arc<dyn Engine>,
    peers: Arc<Peers>,
    topology: Arc<NodeTopology>,
    /// The stable id of this node.
    id: String,
    /// The decree with which this node founds a cluster together with others.
    founding: Option<Decree>,
    /// Whether this node is a former member without an archive, whose directory may be the last one of its cluster.
    bars_founders: bool,
    /// Whether the founders are the addresses of a name. All of them must then agree.
    is_under_name: bool,
    /// The hash of these addresses as this node sees them. 0 while they cannot found a cluster.
    addresses: AtomicU64,
    acceptor: tokio::sync::Mutex<AcceptorState>,
    /// The proposer that goes first for the epoch, and until when.
    favoured: Mutex<Option<(Epoch, NodeNumber, Deadline)>>,
    /// Notified after each promise or vote.
    pub(super) answered: Notify,
}

impl Paxos {
    pub(crate) fn new(
        context: &NodeContext,
        topology: &Arc<NodeTopology>,
        founders: Option<&Founders>,
        acceptor: AcceptorState,
    ) -> Arc<Self> {
        let Settings { seeds, replace, .. } = &*context.settings;
        let is_applicant = matches!(context.incarnation, Incarnation::Applicant(_));
        let may_found = !is_applicant && replace.is_none() && !seeds.is_empty();
        let founding = may_found
            .then(|| founders.map_or_else(|| Decree::under_names(seeds), Founders::decree));
        Arc::new(Self {
            env: context.env.clone(),
            settings: Arc::clone(&context.settings),
            engine: Arc::clone(&context.engine),
            peers: Arc::clone(&context.peers),
            topology: Arc::clone(topology),
            id: context.identity.id.clone(),
            founding,
            bars_founders: is_applicant && context.settings.archive.is_none(),
            is_under_name: founders.is_none(),
            addresses: AtomicU64::new(0),
            acceptor: tokio::sync::Mutex::new(acceptor),
            favoured: Mutex::default(),
            answered: Notify::new(),
        })
    }

    /// The decree with which this node may found a cluster.
    pub(super) fn founding(&self) -> Option<Decree> {
        self.founding
    }

    /// Sets the hash of the addresses with which this node would found a cluster under a name, or 0.
    pub(super) fn see_addresses(&self, hash: u64) {
        self.addresses.store(hash, Ordering::Release);
    }

    /// Whether a founder stores the topology of a cluster that it has met, and so never founds another. With an
    /// archive, that cluster may give up, and the archive keeps a new one from starting empty.
    fn keeps_as_founder(&self, reply: &control::TopologyReply) -> bool {
        let lists_me = |known: &Arc<Topology>| known.member_with_id(&self.id).is_some();
        self.settings.archive.is_none() || reply.topology.as_ref().is_some_and(lists_me)
    }

    /// Whether other nodes under this node's name have begun to found that cluster, without it.
    pub(super) fn is_bystander(&self, proposed: &Topology) -> bool {
        self.is_under_name && proposed.epoch == FIRST && proposed.member_with_id(&self.id).is_none()
    }

    /// Whether this node has voted for a topology.
    pub(super) async fn has_voted(&self) -> bool {
        self.acceptor.lock().await.chain.has_voted()
    }

    /// The current epoch and the highest ballot, if this node takes part in a vote on the next one.
    pub(super) async fn open_vote(&self) -> Option<(Epoch, Ballot)> {
        let acceptor = self.acceptor.lock().await;
        if self.topology.is_outdated() {
            return None;
        }
        let topology = self.topology.current()?;
        Some((topology.epoch, acceptor.chain.open_ballot(&topology)?))
    }

    /// Proposes a value to the voters of a decree. `value` gets the founders that answered.
    pub(super) async fn attempt(
        self: &Arc<Self>,
        decree: Decree,
        me: NodeNumber,
        voters: &[Voter],
        outbid: Ballot,
        deadline: Deadline,
        value: impl FnOnce(FirstMembers) -> Result<Bytes>,
    ) -> Result<Attempt> {
        let ballot = self.next_ballot(outbid, me).await?;
        let prepare = Kind::Prepare(control::Prepare {
            decree,
            ballot,
            addresses: self.addresses.load(Ordering::Acquire),
        });
        let is_unanimous = self.is_under_name && decree.epoch == FIRST;
        let quorum = if is_unanimous {
            voters.len()
        } else {
            majority(voters.len())
        };
        let mut replies = self.ask_voters(voters, &prepare, deadline);
        let patience = self.env.deadline(FOUNDING_GRACE).min(deadline);
        let founding = self.topology.current().is_none();
        let mut promises = Vec::new();
        let mut founders = FirstMembers::default();
        let mut reasons = String::new();
        // A founding waits for every founder for a while. Other decrees need only a majority.
        loop {
            let enough = promises.len() >= quorum;
            if promises.len() == voters.len() || (enough && (!founding || patience.passed())) {
                break;
            }
            let limit = if enough { patience } else { deadline };
            match limit.limit(replies.recv()).await {
                Ok(Some((from, Ok(Kind::Promise(promise))))) => {
                    let control::Promise {
                        promised,
                        accepted,
                        founder,
                        has_archive,
                    } = promise;
                    founders.members.extend(founder);
                    founders.has_archive |= has_archive;
                    promises.push((from, Promise { promised, accepted }));
                }
                // That cluster may be closing. If not, it admits this node.
                Ok(Some((_, Ok(Kind::TopologyReply(_))))) if is_unanimous => {
                    return Ok(Attempt::Behind);
                }
                Ok(Some((_, Ok(Kind::TopologyReply(reply))))) => {
                    if !founding || self.keeps_as_founder(&reply) {
                        self.topology.take_reply(reply).await?;
                    }
                    return Ok(Attempt::Behind);
                }
                Ok(Some((from, Ok(_)))) => {
                    reasons.push_str(&format!("; n{from}: unexpected answer"));
                }
                Ok(Some((from, Err(error)))) if is_unanimous => {
                    return Err(disagreement(voters, from, &error));
                }
                Ok(Some((from, Err(error)))) => {
                    reasons.push_str(&format!("; n{from}: {}", error.message()));
                }
                Ok(None) | Err(_) if enough => break,
                Ok(None) | Err(_) if is_unanimous => {
                    return Err(not_all(promises.len(), voters.len()));
                }
                Ok(None) | Err(_) => {
                    return Err(too_few(
                        promises.len(),
                        voters.len(),
                        &reasons,
                        &self.settings,
                    ));
                }
            }
        }
        let mut proposer = Proposer::needing(ballot, quorum, value(founders)?);
        let mut step = Step::Wait;
        for (from, promise) in promises {
            match proposer.take_promise(from, promise) {
                Step::Wait => {}
                Step::Outbid(ballot) => {
                    return Ok(Attempt::Outbid {
                        ballot,
                        maybe_accepted: false,
                    });
                }
                next => step = next,
            }
        }
        match step {
            Step::Accept(value) => {
                self.accept_round(proposer, decree, voters, value, deadline)
                    .await
            }
            _ => Err(too_few(0, voters.len(), &reasons, &self.settings)),
        }
    }

    async fn accept_round(
        self: &Arc<Self>,
        mut proposer: Proposer,
        decree: Decree,
        voters: &[Voter],
        value: Bytes,
        deadline: Deadline,
    ) -> Result<Attempt> {
        let accept = Kind::Accept(control::Accept {
            decree,
            ballot: proposer.ballot(),
            value,
        });
        let mut replies = self.ask_voters(voters, &accept, deadline);
        let mut reasons = String::new();
        let mut count = 0;
        while let Ok(Some((from, reply))) = deadline.limit(replies.recv()).await {
            let step = match reply {
                Ok(Kind::Accepted(accepted)) => {
                    count += 1;
                    proposer.take_accepted(from, accepted.promised)
                }
                Ok(Kind::TopologyReply(reply)) => {
                    self.topology.take_reply(reply).await?;
                    return Ok(Attempt::Behind);
                }
                Ok(_) => Step::Wait,
                Err(error) => {
                    reasons.push_str(&format!("; n{from}: {}", error.message()));
                    Step::Wait
                }
            };
            match step {
                Step::Decided(value) => return Ok(Attempt::Decided(value)),
                Step::Outbid(ballot) => {
                    return Ok(Attempt::Outbid {
                        ballot,
                        maybe_accepted: true,
                    });
                }
                Step::Wait | Step::Accept(_) => {}
            }
        }
        Err(too_few(count, voters.len(), &reasons, &self.settings).maybe_applied_if(true))
    }

    /// Sends a message to every voter. The channel returns the replies as they arrive, and
    /// ends after the last one.
    pub(super) fn ask_voters(
        self: &Arc<Self>,
        voters: &[Voter],
        kind: &Kind,
        deadline: Deadline,
    ) -> mpsc::UnboundedReceiver<(NodeNumber, Result<Kind>)> {
        let (sender, receiver) = mpsc::unbounded_channel();
        let deadline = deadline.min(
            self.env
                .deadline(Duration::from_millis(self.settings.timeouts.peer_ms)),
        );
        for voter in voters {
            let number = voter.number();
            let sender = sender.clone();
            let done = Box::new(move |reply: Result<Response>| {
                let kind =
                    reply
                        .and_then(Response::into_result)
                        .and_then(|response| match response {
                            Response::Control(bytes) => {
                                control::accept_reply(control::decode(&bytes)?)
                            }
                            _ => Err(control::unexpected_reply("a decree")),
                        });
                // The receiver is gone if the attempt has ended.
                let _unsent = sender.send((number, kind));
            });
            let request = Request::Control(control::encode(kind.clone()));
            match voter {
                Voter::Member(member) => self.peers.submit(*member, request, deadline, done),
                Voter::Address(_, address) => {
                    let peers = Arc::clone(&self.peers);
                    let address = address.clone();
                    self.env.spawn(async move {
                        done(peers.pool().call(&address, &request, deadline).await);
                    });
                }
                Voter::Me(_) => {
                    let paxos = Arc::clone(self);
                    let kind = kind.clone();
                    self.env.spawn(async move {
                        let reply = paxos.answer(kind).await;
                        let reply = reply.map(|kind| Response::Control(control::encode(kind)));
                        done(reply);
                    });
                }
            }
        }
        receiver
    }

    async fn next_ballot(&self, outbid: Ballot, me: NodeNumber) -> Result<Ballot> {
        let mut acceptor = self.acceptor.lock().await;
        let ballot = Ballot::above(
            outbid.max(Ballot {
                round: acceptor.round,
                node: me,
            }),
            me,
        );
        if ballot.round > acceptor.reserved {
            let reserved = ballot.round.saturating_add(ROUNDS_RESERVED);
            self.persist(ROUND, Bytes::copy_from_slice(&reserved.to_be_bytes()))
                .await?;
            acceptor.reserved = reserved;
        }
        acceptor.round = ballot.round;
        Ok(ballot)
    }

    /// Answers a prepare or accept message.
    pub(crate) async fn answer(self: &Arc<Self>, kind: Kind) -> Result<Kind> {
        let (decree, ballot, value) = match kind {
            Kind::Prepare(prepare)
                if self.bars_founders && self.sees_other_addresses(prepare.addresses) =>
            {
                return Err(Error::new(ErrorKind::QuorumUnavailable, FORMER_MEMBER));
            }
            Kind::Prepare(prepare) if self.sees_other_addresses(prepare.addresses) => {
                let text = "this node has a different seed list, or its seeds have other addresses: give all first \
                    nodes the same seeds";
                return Err(Error::new(ErrorKind::QuorumUnavailable, text));
            }
            Kind::Prepare(prepare) => (prepare.decree, prepare.ballot, None),
            Kind::Accept(accept) => (accept.decree, accept.ballot, Some(accept.value)),
            _ => return Err(Error::invalid("not a message of a decree")),
        };
        if value.is_none() {
            self.check_turn(decree.epoch, ballot.node)?;
        }
        let mut acceptor = self.acceptor.lock().await;
        let topology = self.topology.current();
        let me = self.topology.number();
        match admit(decree, topology.as_deref(), me, self.founding) {
            Ok(()) => {}
            Err(Refusal::Behind) => return Ok(self.topology.reply(Epoch::default())),
            Err(Refusal::Ahead(epoch)) => {
                self.topology.hear(epoch, None);
                let text = format!("this voter is behind epoch {epoch} and is fetching it");
                return Err(Error::new(ErrorKind::QuorumUnavailable, text));
            }
            Err(Refusal::Error(error)) => return Err(error),
        }
        let mut chain = acceptor.chain.clone();
        let reply = match value {
            None => {
                let promise = chain.prepare(decree, ballot);
                let founder = if topology.is_none() {
                    Some(member(&self.env, &self.settings, &self.id)?)
                } else {
                    None
                };
                Kind::Promise(control::Promise {
                    promised: promise.promised,
                    accepted: promise.accepted,
                    founder,
                    has_archive: self.settings.archive.is_some(),
                })
            }
            Some(value) => {
                let promised = if self.is_bystander(&decode_topology(&value)?) {
                    // This vote would keep the value alive after all its founders have gone.
                    chain.prepare(decree, ballot).promised
                } else {
                    chain.accept(decree, ballot, value)
                };
                Kind::Accepted(control::Accepted { promised })
            }
        };
        // A refusal promises nothing, and must not keep a slow disk from the ballot that wins.
        if matches!(&reply, Kind::Promise(promise) if promise.promised > ballot) {
            return Ok(reply);
        }
        self.persist(ACCEPTOR, chain.acceptor_entry()).await?;
        acceptor.chain = chain;
        // Renews the turn. Another proposer may have it by now.
        let _busy = self.check_turn(decree.epoch, ballot.node);
        self.answered.notify_one();
        Ok(reply)
    }

    /// The time that this node's disk adds to a step of a proposer. Zero unless it is slow.
    pub(super) fn step_time(&self) -> Duration {
        let usual = self.engine.sync_times().usual;
        if usual < SLOW_SYNC {
            return Duration::ZERO;
        }
        usual.min(self.topology.peer_timeout) * SYNCS_PER_STEP
    }

    /// Lets the proposer with the lowest number go first while the disk is slow. Otherwise they would keep outbidding
    /// each other. A refusal is like a lost message, so it is always safe.
    fn check_turn(&self, epoch: Epoch, proposer: NodeNumber) -> Result<()> {
        let is_next = |current: Arc<Topology>| current.epoch < epoch;
        let step = self.step_time();
        if step.is_zero() || !self.topology.current().is_none_or(is_next) {
            return Ok(());
        }
        let mut favoured = self.favoured.lock();
        if let Some((theirs, rival, until)) = *favoured
            && theirs == epoch
            && rival < proposer
            && !until.passed()
        {
            return Err(Error::new(ErrorKind::QuorumUnavailable, BUSY));
        }
        *favoured = Some((epoch, proposer, self.env.deadline(step)));
        Ok(())
    }

    /// Whether this node, while it founds a cluster under a name, has no list of founders or not that of the proposer.
    fn sees_other_addresses(&self, theirs: u64) -> bool {
        let ours = self.addresses.load(Ordering::Acquire);
        self.is_under_name && self.topology.current().is_none() && (ours == 0 || ours != theirs)
    }

    async fn persist(&self, name: &str, value: Bytes) -> Result<()> {
        let mut batch = Batch::new();
        batch.put(meta_key(name), value);
        let lsn = self.engine.apply(batch)?;
        self.topology.stored_in_time(self.engine.synced(lsn)).await
    }
}

fn disagreement(voters: &[Voter], from: NodeNumber, error: &Error) -> Error {
    let voter = voters.iter().find(|voter| voter.number() == from);
    let who = if let Some(Voter::Address(_, address)) = voter {
        address
    } else {
        "this node"
    };
    Error::new(
        error.kind(),
        format!("{who} does not agree: {}", error.message()),
    )
}

fn not_all(answered: usize, founders: usize) -> Error {
    let text = format!(
        "only {answered} of {founders} addresses have answered in time, and a new cluster needs all of them"
    );
    Error::new(ErrorKind::QuorumUnavailable, text)
}

fn too_few(answered: usize, voters: usize, reasons: &str, settings: &Settings) -> Error {
    let mut text = format!("{answered} of {voters} voters agreed, a majority is needed{reasons}");
    if reasons.contains(BUSY) {
        text += ". Try again";
    } else if !settings.ephemeral || settings.archive.is_none() {
        text += ". Start the missing voters. If they are lost, run `ringkeep cluster recover`";
    }
    Error::new(ErrorKind::QuorumUnavailable, text)
}
