//! Verifies the topology with a majority of the voters. Each change of a bucket ends with that, and so does the search
//! for an unknown one. Two majorities share a voter, so no node denies a change that was acknowledged.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::NodeTopology;
use ringkeep_base::Backoff;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::NodeNumber;
use ringkeep_peers::no_cluster;
use ringkeep_ring::{Topology, majority};
use ringkeep_wire::control::{self, FetchTopology, Kind, TopologyReply};
use ringkeep_wire::{Request, Response};

/// Pauses before a voter is asked again.
const BACKOFF: Backoff = Backoff::from_ms(2, 200);

impl NodeTopology {
    /// Waits until a majority of the voters has this node's topology, or until one has sent a newer one.
    ///
    /// # Errors
    /// `QuorumUnavailable` if too few answer in time.
    pub(crate) async fn verify(&self, deadline: Deadline) -> Result<()> {
        let known = self.newest().ok_or_else(no_cluster)?;
        let newer = deadline.limit(self.newer_at_voters(&known)).await;
        let Some(newer) = newer.map_err(|_| silent_voters())? else {
            return Ok(());
        };
        let now = self.env.deadline(Duration::ZERO);
        let taken = self
            .unless_disk_hangs(now, Box::pin(self.take_reply(newer)))
            .await;
        // A topology that the disk has refused counts, too.
        if self.newest().is_some_and(|now| now.epoch > known.epoch) {
            return Ok(());
        }
        taken.and(Err(silent_voters()))
    }

    /// Repeats `verify` until it finds no newer topology. The newest one then has every change that was acknowledged.
    ///
    /// # Errors
    /// The same as for `verify`.
    pub(crate) async fn verify_latest(&self, deadline: Deadline) -> Result<()> {
        loop {
            let known = self.newest().ok_or_else(no_cluster)?;
            self.verify(deadline).await?;
            if self.newest().is_some_and(|now| now.epoch == known.epoch) {
                return Ok(());
            }
        }
    }

    /// Verifies the topology for a client.
    pub(crate) async fn answer_verify(&self, fetch: &FetchTopology) -> Result<Kind> {
        if self.newest().is_some_and(|own| own.epoch <= fetch.have) {
            self.verify(self.env.deadline(self.peer_timeout)).await?;
        }
        let from_member = false;
        self.answer_fetch(fetch, from_member)
    }

    /// The first reply with a newer topology. `None` once a majority has answered without one.
    async fn newer_at_voters(&self, known: &Topology) -> Option<TopologyReply> {
        let voters = known.voters.iter();
        let replies: FuturesUnordered<_> = voters.map(|voter| self.ask(*voter, known)).collect();
        let mut replies = replies.take(majority(known.voters.len()));
        while let Some(reply) = replies.next().await {
            if reply.topology.is_some() {
                return Some(reply);
            }
        }
        None
    }

    /// Asks a voter until it has at least this topology.
    async fn ask(&self, voter: NodeNumber, known: &Topology) -> TopologyReply {
        if self.number() == Some(voter) {
            return TopologyReply::default();
        }
        let fetch = control::encode(Kind::FetchTopology(FetchTopology {
            cluster: Some(known.cluster),
            have: known.epoch,
        }));
        let mut backoff = BACKOFF;
        loop {
            let request = Request::Control(fetch.clone());
            let deadline = self.env.deadline(self.peer_timeout);
            if let Ok(Response::Control(bytes)) = self.peers.call(voter, request, deadline).await
                && let Ok(Kind::TopologyReply(reply)) = control::decode(&bytes)
                && reply.epoch >= Some(known.epoch)
            {
                return reply;
            }
            self.env.sleep(backoff.pause()).await;
        }
    }
}

fn silent_voters() -> Error {
    Error::new(
        ErrorKind::QuorumUnavailable,
        "most voters have not confirmed which buckets exist: check the members with `ringkeep status`",
    )
}
