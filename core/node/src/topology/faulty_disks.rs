//! The members that run on a faulty disk: one that has failed, hangs, is too slow, or cannot read a table. They answer,
//! but cannot follow a move. So moves and turnovers take them for silent. Both are safe whichever messages are lost, and
//! give up no data. A claim does give up data, so it never names such a member: its disk may recover.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Agreement, NodeTopology};
use crate::health::{has_unconfirmed_writes, is_disk_fault, is_disk_unwritable};
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{Epoch, NodeNumber};
use ringkeep_membership::Members;
use ringkeep_peers::TopologySource;
use ringkeep_ring::Topology;
use ringkeep_ring::moves::Reports;
use ringkeep_storage::Engine;
use ringkeep_storage::engine::SyncTimes;

/// How often a wait for the disk checks whether it hangs.
const HANG_INTERVAL: Duration = Duration::from_millis(250);
/// A node whose syncs take this long routes by a new topology before it has stored it.
const STALL_TIME: Duration = Duration::from_millis(200);
/// How long the write of a topology or a vote may take.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Whether the disk of this engine is faulty, for members that wait `peer_timeout` for an answer.
pub(crate) fn is_faulty(engine: &dyn Engine, peer_timeout: Duration) -> bool {
    is_unwritable(engine) || is_too_slow(engine, peer_timeout) || engine.read_failure().is_some()
}

/// Whether a vote can take longer than the other members wait. It may have to wait for the sync before its own.
fn is_too_slow(engine: &dyn Engine, peer_timeout: Duration) -> bool {
    engine.sync_times().usual * 2 >= peer_timeout
}

fn is_unwritable(engine: &dyn Engine) -> bool {
    engine.stats().is_failing || engine.is_hanging()
}

/// The error of a leave whose member could not store its steps.
pub(crate) fn unwritable_leaver(member: NodeNumber) -> Error {
    let text = format!(
        "the disk of n{member} has failed or hangs, so that member cannot hand over its data: see \"ringkeep status\""
    );
    Error::new(ErrorKind::QuorumUnavailable, text)
}

impl NodeTopology {
    /// Gives up a write if the disk hangs for long, as if that had refused it. A slow disk gets its time.
    pub(super) async fn stored_in_time(&self, write: BoxFuture<'_, Result<()>>) -> Result<()> {
        self.unless_disk_hangs(self.env.deadline(WRITE_TIMEOUT), write)
            .await
    }

    /// Whether this node's disk is too slow for the other members, if there are any.
    pub(crate) fn is_disk_too_slow(&self) -> bool {
        is_too_slow(self.engine.as_ref(), self.peer_timeout) && self.has_others()
    }

    fn has_others(&self) -> bool {
        self.current()
            .is_some_and(|topology| topology.members.len() > 1)
    }

    /// Waits until syncs take `STALL_TIME`.
    pub(super) async fn disk_stalls(&self) {
        let stalls = |times: SyncTimes| times.running.max(times.usual) >= STALL_TIME;
        while !stalls(self.engine.sync_times()) {
            self.env.sleep(HANG_INTERVAL).await;
        }
    }

    /// Waits until the deadline has passed, and the disk hangs.
    async fn disk_hangs_after(&self, deadline: Deadline) {
        while !(deadline.passed() && self.engine.is_hanging()) {
            self.env.sleep(HANG_INTERVAL).await;
        }
    }

    /// Gives up a step that may wait for the disk, if that hangs after the deadline.
    pub(super) async fn unless_disk_hangs(
        &self,
        deadline: Deadline,
        step: BoxFuture<'_, Result<()>>,
    ) -> Result<()> {
        tokio::select! {
            biased;
            ended = step => ended,
            () = self.disk_hangs_after(deadline) => Err(Error::new(ErrorKind::Io, "the disk does not answer")),
        }
    }

    /// The other members that gossip such a problem.
    pub(crate) fn members_with(&self, is_meant: fn(&str) -> bool) -> BTreeSet<NodeNumber> {
        let read = |members: &mut Members| {
            let states = members.states();
            let meant = states.filter(|state| state.problems.iter().any(|text| is_meant(text)));
            meant.map(|state| state.number).collect()
        };
        self.with_members(read).unwrap_or_default()
    }

    /// The running members whose disks are faulty now, including this one.
    pub(crate) fn faulty_disks(&self) -> BTreeSet<NodeNumber> {
        let mut faulty = self.members_with(is_disk_fault);
        faulty.retain(|node| !self.peers.is_down(*node));
        let engine = self.engine.as_ref();
        if is_unwritable(engine) || self.is_disk_too_slow() || engine.read_failure().is_some() {
            faulty.extend(self.number());
        }
        faulty
    }

    /// Like `faulty_disks`, without those that are only slow, or fail to read.
    pub(crate) fn unwritable_disks(&self) -> BTreeSet<NodeNumber> {
        let mut unwritable = self.members_with(is_disk_unwritable);
        unwritable.retain(|node| !self.peers.is_down(*node));
        if is_unwritable(self.engine.as_ref()) {
            unwritable.extend(self.number());
        }
        unwritable
    }

    /// Gives a disk that works some time to store the topology by which this node routes.
    pub(crate) async fn await_stored(&self) {
        if self.unstored.get().is_some() && !is_faulty(self.engine.as_ref(), self.peer_timeout) {
            let deadline = self.env.deadline(self.peer_timeout);
            let _stored = deadline.limit(self.confirming.lock()).await;
        }
    }

    /// Checks that this node's disk has not kept it from following the cluster.
    ///
    /// # Errors
    /// `QuorumUnavailable`, which sends a client to another member.
    pub(crate) fn check_follows(&self) -> Result<()> {
        if self.unstored.get().is_some() {
            let text = "this member is outdated, because its disk has not stored the latest topology: ask another one";
            return Err(Error::new(ErrorKind::QuorumUnavailable, text));
        }
        Ok(())
    }

    /// Checks that this node can store a change of the topology, unless it is the only member.
    ///
    /// # Errors
    /// `QuorumUnavailable`, which sends a client to another member.
    pub(crate) async fn check_stores(&self) -> Result<()> {
        self.await_stored().await;
        if self.has_others() && is_unwritable(self.engine.as_ref()) {
            let text = "the disk of this member has failed or hangs: ask another one";
            return Err(Error::new(ErrorKind::QuorumUnavailable, text));
        }
        self.check_follows()
    }

    /// The members with faulty disks that have writes to eventual buckets which other owners have not confirmed.
    pub(crate) fn sole_holders(&self) -> BTreeSet<NodeNumber> {
        let mut holders = self.members_with(has_unconfirmed_writes);
        let serving = self.serving.upgrade();
        if let Some(serving) = serving.as_ref().and_then(|serving| serving.get())
            && serving.eventual.has_unconfirmed_writes()
        {
            holders.insert(serving.number);
        }
        &holders & &self.faulty_disks()
    }

    /// Tells `peers` of the faulty disks. It spares a member that leaves and still stores topologies, so that it can
    /// hand over what it reads.
    pub(super) fn note_faulty_disks(&self, topology: &Topology) {
        let mut faulty = self.faulty_disks();
        let unwritable = self.unwritable_disks();
        faulty.retain(|node| !topology.departing.contains_key(node) || unwritable.contains(node));
        self.peers.set_faulty(&faulty);
    }
}

impl Agreement {
    /// Names a voter with a faulty disk in the error of a vote, whose advice is meant for missing voters.
    pub(super) fn blame_disks(&self, topology: &Topology, error: Error) -> Error {
        let faulty = self.topology.faulty_disks();
        match topology.voters.iter().find(|voter| faulty.contains(voter)) {
            Some(voter) if error.kind() == ErrorKind::QuorumUnavailable => {
                let text = format!(
                    "too few voters agreed in time, and the disk of n{voter} is faulty or too slow: see \"ringkeep status\""
                );
                Error::new(error.kind(), text)
            }
            _ => error,
        }
    }

    /// Like `reach`, as if the silenced members were down, and all others had missed them.
    pub(crate) async fn reach_working(
        &self,
        nodes: impl Iterator<Item = NodeNumber>,
        epoch: Epoch,
        deadline: Deadline,
    ) -> Reports {
        let silenced = self.peers.silenced();
        let working = nodes.filter(|node| !silenced.contains_key(node));
        let mut reports = self.reach(working, epoch, deadline).await;
        reports.retain(|node, _| !silenced.contains_key(node));
        for report in reports.values_mut() {
            report.down.extend(silenced.keys());
            report.missed.extend(&silenced);
        }
        reports
    }
}
