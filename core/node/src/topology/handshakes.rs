//! Checks that peers are who they claim to be. Remembers other members across restarts: their addresses and
//! highest start numbers. A lower start number reveals a cloned or rolled-back disk, and its node is rejected.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use super::{NodeTopology, REMOVED_REMEDY};
use crate::health::ProblemMonitor;
use crate::lifecycle::{Identity, NodeContext};
use ringkeep_base::error::{Detail, Error, ErrorKind, Result};
use ringkeep_base::ids::NodeNumber;
use ringkeep_base::sync::Mutex;
use ringkeep_engines::Rejections;
use ringkeep_peers::{Peers, TopologySource, no_cluster};
use ringkeep_ring::Departure;
use ringkeep_storage::key::{after, meta_bounds, meta_key};
use ringkeep_storage::{Batch, Engine};
use ringkeep_wire::{Hello, Role};

const PREFIX: &str = "peer/";
/// Largest plausible increase of a member's start number since it was last seen.
const STARTS_AHEAD_MAX: u64 = 1 << 20;
/// The most entries, and the most bytes, that `load` reads at a time.
const PAGE_ENTRIES_MAX: usize = 1_024;
const PAGE_BYTES_MAX: usize = 1 << 20;

/// A remembered member.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
struct KnownMember {
    start: u64,
    /// Random number of the member's run. 0 if this node restarted since it was seen.
    nonce: u64,
    address: String,
}

/// The remembered members, now and as last stored.
#[derive(Default, Debug)]
struct KnownMembers {
    now: BTreeMap<NodeNumber, KnownMember>,
    stored: BTreeMap<NodeNumber, KnownMember>,
    /// How often a member has shown a new start number.
    restarts: u64,
    /// `restarts` plus `Peers::address_changes` at the last store. While the sum stays the same, nothing is new.
    changes_stored: u64,
}

/// The differences between the remembered members and those on disk.
struct MemberChanges {
    changed: Vec<(NodeNumber, KnownMember)>,
    former: Vec<NodeNumber>,
    /// The value of `KnownMembers::changes_stored` once these are stored.
    changes: u64,
}

/// Why a peer may not act as the member that it claims to be.
pub(crate) struct Rejection {
    /// The name under which the metrics count it.
    metric: &'static str,
    reason: String,
}

/// The checks of handshakes and senders.
#[derive(Debug)]
pub(crate) struct Handshakes {
    engine: Arc<dyn Engine>,
    peers: Arc<Peers>,
    topology: Arc<NodeTopology>,
    rejections: Arc<Rejections>,
    problems: Arc<ProblemMonitor>,
    identity: Identity,
    cluster_name: String,
    known: Mutex<KnownMembers>,
}

impl Handshakes {
    pub(crate) fn new(
        context: &NodeContext,
        topology: &Arc<NodeTopology>,
        problems: &Arc<ProblemMonitor>,
    ) -> Self {
        Self {
            engine: Arc::clone(&context.engine),
            peers: Arc::clone(&context.peers),
            topology: Arc::clone(topology),
            rejections: Arc::clone(&context.rejections),
            problems: Arc::clone(problems),
            identity: context.identity.clone(),
            cluster_name: context.settings.cluster_name.clone().unwrap_or_default(),
            known: Mutex::default(),
        }
    }

    /// Loads the members that an earlier run stored.
    pub(crate) fn load(&self) -> Result<()> {
        let bounds = meta_bounds(PREFIX);
        let mut from = bounds.from;
        let mut known = self.known.lock();
        loop {
            let page = self
                .engine
                .scan(&from, &bounds.to, PAGE_ENTRIES_MAX, PAGE_BYTES_MAX)?;
            for (key, value) in &page.items {
                let (node, entry) = decode(key, value)?;
                self.peers.locate(node, &entry.address);
                known.now.insert(node, entry.clone());
                known.stored.insert(node, entry);
            }
            match page.items.last() {
                Some((last, _)) if page.more => from = after(last),
                _ => return Ok(()),
            }
        }
    }

    /// The highest start numbers that members have shown.
    pub(crate) fn starts(&self) -> Vec<(NodeNumber, u64)> {
        self.known
            .lock()
            .now
            .iter()
            .map(|(node, known)| (*node, known.start))
            .collect()
    }

    /// Stores changed entries, and deletes those of former members.
    pub(crate) async fn store(&self) -> Result<()> {
        let Some(MemberChanges {
            changed,
            former,
            changes,
        }) = self.unstored()
        else {
            return Ok(());
        };
        if !changed.is_empty() || !former.is_empty() {
            let mut batch = Batch::new();
            for (node, member) in &changed {
                batch.put(key_of(*node), encode(member));
            }
            for node in &former {
                batch.delete(key_of(*node));
            }
            let lsn = self.engine.apply(batch)?;
            self.engine.synced(lsn).await?;
        }
        let mut known = self.known.lock();
        known.stored.extend(changed);
        known.stored.retain(|node, _| !former.contains(node));
        known.changes_stored = changes;
        Ok(())
    }

    /// Takes over the current addresses, and forgets former members. `None` if no address or start number is new.
    fn unstored(&self) -> Option<MemberChanges> {
        let topology = self.topology.current();
        let mut known = self.known.lock();
        let changes = known.restarts + self.peers.address_changes();
        if changes == known.changes_stored {
            return None;
        }
        for (node, address) in self.peers.addresses() {
            let member = known.now.entry(node).or_default();
            address.as_ref().clone_into(&mut member.address);
        }
        let is_former = |node: &NodeNumber| {
            topology
                .as_ref()
                .is_some_and(|now| now.membership().is_former(*node))
        };
        known.now.retain(|node, _| !is_former(node));
        let former = known.stored.keys().copied().filter(is_former).collect();
        let mut changed = Vec::new();
        for (node, member) in &known.now {
            let stored = known.stored.get(node);
            let is_stored = stored
                .is_some_and(|old| old.start == member.start && old.address == member.address);
            if !is_stored {
                changed.push((*node, member.clone()));
            }
        }
        Some(MemberChanges {
            changed,
            former,
            changes,
        })
    }

    /// Checks the handshake of a peer. Rejects nodes of other clusters, clones, and nodes
    /// with a rolled-back disk.
    ///
    /// # Errors
    /// `InvalidArgument` for another cluster, `Locked` if another process has the member's identity.
    pub(crate) fn check_hello(&self, theirs: &Hello) -> Result<()> {
        if let Err(error) = theirs.check_cluster_name(&self.cluster_name) {
            self.rejections
                .report("hello_cluster_name", None, error.message());
            return Err(error);
        }
        let ours = self.topology.current().map(|topology| topology.cluster);
        if let (Some(ours), Some(other)) = (ours, theirs.cluster)
            && ours != other
        {
            let reason =
                format!("this node belongs to cluster {ours}, the other side to cluster {other}");
            self.rejections
                .report("hello_foreign_cluster", None, &reason);
            if theirs.role == Role::Member {
                // Not for clients: they may simply have a wrong address.
                self.problems.meet_foreign(theirs.address.clone());
            }
            return Err(Error::invalid(reason).with_detail(Detail::ForeignCluster));
        }
        self.note_twin(theirs);
        let Some(number) = theirs.number else {
            return Ok(());
        };
        if theirs.role == Role::Client {
            // Otherwise, anyone with read access could lock a member out.
            let reason = format!("a client claims to be n{number}");
            self.rejections.report("hello_client_number", None, &reason);
            return Err(Error::new(ErrorKind::InvalidArgument, reason));
        }
        let Err(Rejection { metric, reason }) = self.judge_hello(number, theirs) else {
            return Ok(());
        };
        if self
            .topology
            .current()
            .is_some_and(|topology| topology.membership().is_former(number))
        {
            // A member that has just left often learns of it in this way.
            self.rejections.count_quietly(metric);
        } else {
            self.rejections.report(metric, Some(number), &reason);
        }
        // `Locked` stops the peer for good. But a later start of this node's own number
        // may be the legitimate one.
        let is_own_later_start =
            self.topology.number() == Some(number) && theirs.start > self.identity.start;
        if is_own_later_start {
            return Err(Error::invalid(reason));
        }
        let has_departed = self.judge_membership(number).is_err();
        let is_later_era = self
            .topology
            .current()
            .is_some_and(|topology| topology.epoch.era < theirs.epoch.era);
        if has_departed && is_later_era {
            // An operator has run `recover` there. If both sides gave way, nobody would be left.
            self.problems.meet_foreign(theirs.address.clone());
            return Err(Error::new(ErrorKind::QuorumUnavailable, reason));
        }
        let detail = if has_departed {
            Detail::FormerMember
        } else {
            Detail::None
        };
        Err(Error::new(ErrorKind::Locked, reason).with_detail(detail))
    }

    /// Reports a copy of this node, if each is a cluster of one. No third member could reject one of them.
    pub(crate) fn note_twin(&self, theirs: &Hello) {
        let is_twin = theirs.role != Role::Client
            && theirs.id == self.identity.id
            && theirs.nonce != self.identity.nonce;
        if is_twin
            && self
                .topology
                .current()
                .is_some_and(|topology| topology.members.len() == 1)
        {
            self.problems.meet_foreign(theirs.address.clone());
        }
    }

    /// Rejects a former member that was let in as a joining node, because it gave no number.
    ///
    /// # Errors
    /// `Unauthorized`.
    pub(crate) fn check_former(&self, theirs: &Hello) -> Result<()> {
        if theirs.number.is_some() {
            return Ok(());
        }
        let is_former = self.topology.current().is_some_and(|topology| {
            topology.membership().has_departed(&theirs.id)
                || topology.membership().departure(&theirs.id) == Some(Departure::Removed)
        });
        if !is_former {
            return Ok(());
        }
        let reason = format!(
            "{} has left the cluster or was removed, but connects as a member",
            theirs.id
        );
        self.rejections.report("unknown_member", None, &reason);
        Err(Error::new(ErrorKind::Unauthorized, reason))
    }

    /// Checks a peer's claim to be a member. If it is accepted, remembers its start number and its nonce.
    pub(crate) fn judge_hello(&self, number: NodeNumber, theirs: &Hello) -> Result<(), Rejection> {
        if self.topology.number() == Some(number) {
            if theirs.nonce == self.identity.nonce {
                return Ok(());
            }
            let reason = format!(
                "another process claims to be n{number}, with start number {}",
                theirs.start
            );
            return Err(Rejection {
                metric: "hello_own_number",
                reason,
            });
        }
        self.judge_membership(number)?;
        let topology = self.topology.current();
        let Some(member) = topology
            .as_ref()
            .and_then(|topology| topology.members.get(&number))
        else {
            // This node has not heard of the member yet. Its gossip is checked once the topology is here.
            return Ok(());
        };
        let mut members = self.known.lock();
        let known = members.now.entry(number).or_default();
        let seen = known.start;
        let shown = theirs.start;
        if shown < seen {
            let reason = format!(
                "n{number} has start number {shown} after {seen}: its disk is a copy or was rolled back; \
                    start it on an empty directory, as a new node"
            );
            return Err(Rejection {
                metric: "hello_old_start",
                reason,
            });
        }
        if shown - seen > STARTS_AHEAD_MAX {
            let reason = format!("n{number} has start number {shown} after {seen}");
            return Err(Rejection {
                metric: "hello_forged_start",
                reason,
            });
        }
        if shown == seen && known.nonce != 0 && known.nonce != theirs.nonce {
            let reason = format!(
                "two processes claim to be n{number} with start number {shown}: one runs on a copy of \
                    the other's disk"
            );
            return Err(Rejection {
                metric: "hello_clone",
                reason,
            });
        }
        if member.id != theirs.id {
            // A member's certificate is valid only for its own id.
            let reason = format!(
                "{} claims to be n{number}, which is {}",
                theirs.id, member.id
            );
            return Err(Rejection {
                metric: "hello_foreign_number",
                reason,
            });
        }
        known.start = shown;
        known.nonce = theirs.nonce;
        members.restarts += u64::from(shown != seen);
        Ok(())
    }

    /// Rejects a member that is gone or is being removed, even if its disk still says that it is one.
    fn judge_membership(&self, number: NodeNumber) -> Result<(), Rejection> {
        let Some(topology) = self.topology.current() else {
            return Ok(());
        };
        if topology.is_removed(number) || topology.membership().is_former(number) {
            let reason = format!("n{number} has left the cluster or was removed; {REMOVED_REMEDY}");
            return Err(Rejection {
                metric: "hello_departed",
                reason,
            });
        }
        Ok(())
    }

    /// The member number of a peer. A node that connected before it joined gave none, so its id decides.
    pub(crate) fn speaker(&self, hello: &Hello) -> Option<NodeNumber> {
        hello.number.or_else(|| {
            if hello.role == Role::Client {
                return None;
            }
            let topology = self.topology.current()?;
            let number = topology.member_with_id(&hello.id)?.number;
            (!topology.is_removed(number)).then_some(number)
        })
    }

    /// Allows only members to read copies. Peers that gave a number were checked at the handshake.
    pub(crate) fn check_asker(&self, hello: &Hello) -> Result<()> {
        if hello.number.is_some() {
            return Ok(());
        }
        self.check_sender(hello.role != Role::Client, self.speaker(hello))
    }

    /// Allows only members to send records.
    pub(crate) fn check_sender(&self, from_member: bool, peer: Option<NodeNumber>) -> Result<()> {
        let topology = self.topology.current().ok_or_else(no_cluster)?;
        if from_member && peer.is_some_and(|number| topology.members.contains_key(&number)) {
            return Ok(());
        }
        let text = match peer {
            Some(number) => {
                format!("n{number} is not a member, but sent a request that only members may send")
            }
            None => "a process that is not a member sent a request that only members may send"
                .to_owned(),
        };
        if from_member {
            // Requests of a member that joins or leaves can overtake its topology.
            self.rejections.count_quietly("unknown_member");
        } else {
            self.rejections.report("unknown_member", peer, &text);
        }
        Err(Error::invalid(text))
    }
}

fn key_of(node: NodeNumber) -> Bytes {
    meta_key(&format!("{PREFIX}{:010}", node.0))
}

fn encode(known: &KnownMember) -> Bytes {
    let mut bytes = BytesMut::with_capacity(8 + known.address.len());
    bytes.put_u64(known.start);
    bytes.put_slice(known.address.as_bytes());
    bytes.freeze()
}

fn decode(key: &Bytes, value: &Bytes) -> Result<(NodeNumber, KnownMember)> {
    let fault = || Error::corrupt(format!("the entry {key:?} about a member is damaged"));
    let digits = key
        .get(meta_key(PREFIX).len()..)
        .and_then(|digits| std::str::from_utf8(digits).ok());
    let number = digits
        .and_then(|digits| digits.parse().ok())
        .ok_or_else(fault)?;
    let (start, address) = value.split_first_chunk::<8>().ok_or_else(fault)?;
    let address = std::str::from_utf8(address)
        .map_err(|_| fault())?
        .to_owned();
    Ok((
        NodeNumber(number),
        KnownMember {
            start: u64::from_be_bytes(*start),
            nonce: 0,
            address,
        },
    ))
}
