//! Serves the feeds of watchers and subscribers: those of this process, of clients, and of other members.

use std::time::Duration;

use crate::NodeCore;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::Epoch;
use ringkeep_engines::Subscriber;
use ringkeep_ring::Topology;
use ringkeep_wire::feed::{FeedAction, FeedPage, FeedRequest};
use ringkeep_wire::strong::Update;
use ringkeep_wire::{Connection, Role};

/// How long a member of a ring delays publishers after its start. Subscribers find it in this time.
const DISCOVERY: Duration = Duration::from_secs(1);

impl NodeCore {
    /// Answers a request from a connection. Only those of clients are passed on, so that none goes in a circle.
    pub(super) async fn answer_feed(
        &self,
        request: FeedRequest,
        peer: &Connection,
    ) -> Result<FeedPage> {
        self.handshakes.check_former(peer.hello())?;
        if peer.hello().role != Role::Client && self.serving()?.number != request.member {
            return Err(Error::new(
                ErrorKind::QuorumUnavailable,
                "another member has this address now",
            ));
        }
        self.feed_anywhere(
            request,
            Subscriber::Remote,
            self.env.deadline(self.settings.timeout()),
        )
        .await
    }

    /// Runs a request at its member, which may be this node.
    pub(crate) async fn feed_anywhere(
        &self,
        request: FeedRequest,
        subscriber: Subscriber,
        deadline: Deadline,
    ) -> Result<FeedPage> {
        // Closing the node does not wait for polls.
        drop(self.gate.enter()?);
        self.check_opened()?;
        let serving = self.serving()?;
        if serving.number != request.member {
            return self.peers.feed(request, deadline).await;
        }
        let FeedRequest { bucket, action, .. } = request;
        match action {
            FeedAction::Follow {
                session,
                opens,
                revision,
                topics,
            } => {
                if opens {
                    self.sessions.open(bucket, (subscriber, session))?;
                }
                self.sessions
                    .follow(bucket, (subscriber, session), revision, &topics)
                    .map(|()| FeedPage::default())
            }
            FeedAction::Poll { session, wait_ms } => {
                let topologies = self.topology.watched();
                let before = self.newest_epoch();
                // Subscribers must learn of a new member at once.
                let is_newer = |topology: &Topology| topology.epoch > before;
                let changed =
                    topologies.wait(|now| now.as_deref().is_some_and(is_newer).then_some(()));
                let wait = Duration::from_millis(wait_ms.into());
                let page = self
                    .sessions
                    .poll(bucket, (subscriber, session), wait, changed)
                    .await?;
                Ok(FeedPage {
                    epoch: self.newest_epoch(),
                    now: self.env.time(),
                    ..page
                })
            }
            FeedAction::Publish { message } => {
                // The publisher then fetches the topology, in which another bucket may have that name.
                if self
                    .topology
                    .newest()
                    .is_some_and(|now| now.has_dropped(bucket))
                {
                    return Err(ringkeep_peers::gone(bucket));
                }
                let left = DISCOVERY
                    .saturating_sub(self.env.now().saturating_duration_since(serving.since));
                if !left.is_zero()
                    && self
                        .topology
                        .newest()
                        .is_some_and(|now| now.members.len() > 1)
                {
                    deadline.limit(self.env.sleep(left)).await?;
                }
                self.sessions
                    .publish(bucket, &message)
                    .map(|()| FeedPage::default())
            }
            FeedAction::Count {
                channel,
                with_prefixes,
            } => {
                let subscribers = self.sessions.subscribers(bucket, &channel, with_prefixes);
                Ok(FeedPage {
                    subscribers,
                    ..FeedPage::default()
                })
            }
        }
    }

    /// Names the keys of a leader's updates to their watchers. The leader has already stored them.
    pub(super) fn name_changes(&self, updates: &[Update]) {
        for Update {
            shard,
            version,
            page,
            records,
            ..
        } in updates
        {
            if page.is_some() {
                // A page also deletes the keys that it lacks.
                self.sessions.changed_unnamed(shard.bucket);
            } else if !records.is_empty() {
                self.sessions.changed(
                    shard.bucket,
                    *version,
                    records.iter().map(|(key, _)| &**key),
                );
            }
        }
    }

    fn newest_epoch(&self) -> Epoch {
        self.topology
            .newest()
            .map(|topology| topology.epoch)
            .unwrap_or_default()
    }
}
