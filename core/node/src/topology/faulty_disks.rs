//! The members that run on a faulty disk: one that has failed, hangs, or cannot read a table. They answer, but cannot
//! follow a move. So moves and turnovers take them for silent. Both are safe whichever messages are lost, and give up
//! no data. A claim does give up data, so it never names such a member: its disk may recover.

use std::collections::BTreeSet;

use super::{Agreement, NodeTopology};
use crate::health::is_disk_fault;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{Epoch, NodeNumber};
use ringkeep_membership::Members;
use ringkeep_ring::Topology;
use ringkeep_ring::moves::Reports;

impl NodeTopology {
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
        let engine = &self.engine;
        if engine.stats().is_failing || engine.is_hanging() || engine.read_failure().is_some() {
            faulty.extend(self.number());
        }
        faulty
    }

    /// Checks that this node's disk has not kept it from following the cluster.
    ///
    /// # Errors
    /// `QuorumUnavailable`, which sends a client to another member.
    pub(crate) fn check_follows(&self) -> Result<()> {
        let read = |members: &mut Members| members.states().map(|state| state.epoch).max();
        let latest = self.with_members(read).flatten().unwrap_or_default();
        let is_stuck = self.engine.is_hanging() && self.is_behind(latest);
        if is_stuck || self.unstored.get().is_some() {
            let text = "this member is outdated, because its disk cannot store the latest topology: ask another one";
            return Err(Error::new(ErrorKind::QuorumUnavailable, text));
        }
        Ok(())
    }

    /// Tells `peers` of the faulty disks. A member that leaves is spared, so that it can hand over what it still reads.
    pub(super) fn note_faulty_disks(&self, topology: &Topology) {
        let mut faulty = self.faulty_disks();
        faulty.retain(|node| !topology.departing.contains_key(node));
        self.peers.set_faulty(&faulty);
    }
}

impl Agreement {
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
