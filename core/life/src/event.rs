//! The inputs and outputs of the state machine.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::{Former, Proof, Reach, Renewal, Roster, Times, Unsaved, Waits};
use ringkeep_base::{ClusterId, Epoch};
use ringkeep_ring::Loss;

/// The settings that matter for the life of a node.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Config {
    /// The times.
    pub times: Times,
    /// The usual lag of the archive in strong and in eventual buckets.
    pub usual_lag: Reach,
    /// The time limit of a request.
    pub timeout: Duration,
    /// Whether the node may be removed, and then joins again.
    pub is_ephemeral: bool,
    /// Whether it has an archive.
    pub has_archive: bool,
    /// Its seeds.
    pub seeds: BTreeSet<String>,
    /// The address for other nodes, if its settings name one.
    pub address: Option<String>,
}

/// The content of a directory.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Directory {
    /// It belongs to no cluster.
    Empty,
    /// It belongs to a member that has not been ready yet.
    Unready,
    /// It belongs to a member that has been ready.
    Ready,
    /// It belongs to a former member.
    Former(Former),
}

/// A member's view of its cluster.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct View {
    /// The cluster.
    pub cluster: ClusterId,
    /// The epoch of the member's topology.
    pub epoch: Epoch,
    /// Whether the cluster has served nobody yet.
    pub is_new: bool,
    /// Whether shards wait for their data from the archive.
    pub is_loading: bool,
    /// Whether it owns shards of caches that have lost their majority.
    pub has_stale_caches: bool,
    /// Whether the topology has yet to report a loss: a new era has given it back shards that it may have dropped, or it
    /// leaves with a damaged disk.
    pub has_unreported_loss: bool,
    /// Whether it may lack data of shards that have also lost an owner.
    pub may_be_stranded: bool,
    /// Whether the member is a learner.
    pub is_learner: bool,
    /// Whether it is about to close.
    pub is_closing: bool,
    /// Whether it has uploaded its replicas, and has not served since.
    pub is_uploaded: bool,
    /// The ids of the members that do not answer.
    pub missing: BTreeSet<String>,
    /// The consequences of their absence.
    pub loss: Loss,
    /// Whether a new node wants to take the place of a member.
    pub has_replacement: bool,
    /// Whether the member is the archiver.
    pub is_archiver: bool,
    /// Whether an archiver reports that it reads the head, and finds no claim there.
    pub is_head_watched: bool,
    /// How far the archive reaches, according to the archiver.
    pub reach: Reach,
    /// The time, in Unix milliseconds.
    pub now_ms: u64,
}

/// The member that finishes a recovery.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct Loader {
    /// Its id.
    pub id: String,
    /// Counts the times that a loader has recorded its progress.
    pub renewals: u64,
}

/// The facts of a head.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct HeadView {
    /// The owner of the archive.
    pub roster: Roster,
    /// How far it reaches.
    pub reach: Reach,
    /// Set while a recovery is unfinished.
    pub loader: Option<Loader>,
    /// Whether this node was the last member to write it.
    pub is_own_write: bool,
    /// Whether this node's topology still has members that the verdict declares dead.
    pub is_verdict_pending: bool,
    /// Whether a new cluster with this node's settings could continue with the data.
    pub is_inheritable: bool,
}

/// The state of the address of a member.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Presence {
    /// The member answers.
    Answers,
    /// Another node answers.
    Replaced,
    /// Nothing listens.
    Refuses,
    /// No answer comes.
    Silent,
    /// The lookup of the seeds has not returned it.
    Unlisted,
}

/// The result of looking up the seeds, and of dialing the members of the roster.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct Probe {
    /// Whether the lookup has returned this node. Otherwise it may have failed, or be stale.
    pub lists_me: bool,
    /// The members, by their ids.
    pub members: BTreeMap<String, Presence>,
}

/// The nodes with which a new one may found a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Founding {
    /// It may found none.
    Barred,
    /// It needs all that its seeds list.
    WithAll,
    /// The archive's cluster is dead. It passes over these addresses of its members, and all others that do not answer.
    /// If that gives two new clusters, only one gets the archive.
    Without(BTreeSet<String>),
}

/// The state of a cluster when it admits a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Admission {
    /// The cluster.
    pub cluster: ClusterId,
    /// See [`Roster::forced`].
    pub forced: Epoch,
    /// The ids of the members that it has not removed.
    pub members: BTreeSet<String>,
    /// Whether the members that answer may lack writes of some shard.
    pub lacks_majority: bool,
}

/// Something that a node has found out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// It has opened its directory.
    Launched {
        /// Its id.
        id: String,
        /// The number of this start.
        start: u64,
        /// The content of the directory.
        directory: Directory,
        /// When an earlier process last saw all majorities while the archive was behind, in Unix milliseconds.
        worked_ms: u64,
    },
    /// It has looked at its topology and its peers. This decides nothing yet.
    Observed(View),
    /// Time has passed.
    Tick,
    /// It has read or written the head. `None` if there is no archive yet.
    Head(Option<Box<HeadView>>),
    /// Another action has changed the head.
    HeadChanged,
    /// A request for the head has failed.
    HeadFailed,
    /// The result of [`Action::Probe`].
    Probed(Probe),
    /// A majority of the voters has answered this member.
    Confirmed,
    /// It has its copies, and any one other member may stop.
    Ready,
    /// It has begun to hand over its data.
    LeaveBegan,
    /// The cluster needs it, and has ended its handover.
    LeaveCancelled,
    /// Its handover has ended.
    HandedOver,
    /// It is no longer a member. Also for a node that has left and is needed again.
    Removed,
    /// A cluster has admitted the new id of a former member.
    Admitted(Admission),
    /// The result of [`Action::SetAside`].
    Saved(Proof),
    /// It must stop for good, for example because another process has its identity.
    Fenced,
}

/// Something that the driver has to do. It ignores an action while one of the same kind runs.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Action {
    /// Read the head.
    ReadHead,
    /// Write the head, to show that this member lives.
    Object,
    /// Make or renew a claim, with [`Roster::renew`].
    Claim(Renewal),
    /// Look up the seeds, and dial the members of the roster that they list.
    Probe,
    /// Declare members dead with [`Roster::bury`], and go on without them.
    Recover(Waits),
    /// Take the archive over with [`Roster::succeed`].
    TakeOver(Waits),
    /// Remove the members from the topology that the verdict declares dead.
    ApplyVerdict,
    /// Finish a recovery or the start of a new cluster. Replace another loader only if it is still at this renewal.
    Load(Option<u64>),
    /// Ask the voters whether this node is still a member.
    Confirm,
    /// Ask all members whether this one is ready.
    CheckReady,
    /// Note in the directory that this member has been ready.
    NoteReady,
    /// Note in the directory when this member last saw all majorities.
    NoteWorked(u64),
    /// Propose the end of this member's probation.
    Promote,
    /// Propose to remove silent members, if that loses nothing.
    RemoveSilent,
    /// Empty the shards of caches that have lost their majority, and let them serve again.
    EmptyCaches,
    /// Let the topology report the partitions that this member has regained as lost.
    ReportLoss,
    /// Let stranded shards go on with what is left, or with the archive if that has more.
    Waive,
    /// Stop serving, upload all replicas, and record in the roster that this member has closed.
    Yield,
    /// Launch again as the same member.
    Resume,
    /// Stop serving, and launch again as a former member.
    Retire,
    /// Stop for good, because the cluster has gone on without this member.
    Stop,
    /// Save these writes outside the directory.
    SetAside(Unsaved),
    /// Erase the directory, and launch again as a new node.
    Erase(Proof),
}
