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

/// Answers a request from a connection. Only those of clients are passed on, so that none goes in a circle.
pub(super) async fn answer_feed(
    core: &NodeCore,
    request: FeedRequest,
    peer: &Connection,
) -> Result<FeedPage> {
    core.handshakes.check_former(peer.hello())?;
    if peer.hello().role != Role::Client && core.serving()?.number != request.member {
        return Err(Error::new(
            ErrorKind::QuorumUnavailable,
            "another member has this address now",
        ));
    }
    feed_anywhere(
        core,
        request,
        Subscriber::Remote,
        core.env.deadline(core.settings.timeout()),
    )
    .await
}

/// Runs a request at its member, which may be this node.
pub(crate) async fn feed_anywhere(
    core: &NodeCore,
    request: FeedRequest,
    subscriber: Subscriber,
    deadline: Deadline,
) -> Result<FeedPage> {
    // Closing the node does not wait for polls.
    drop(core.gate.enter()?);
    core.check_opened()?;
    let serving = core.serving()?;
    if serving.number != request.member {
        return core.peers.feed(request, deadline).await;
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
                core.sessions.open(bucket, (subscriber, session))?;
            }
            core.sessions
                .follow(bucket, (subscriber, session), revision, &topics)
                .map(|()| FeedPage::default())
        }
        FeedAction::Poll { session, wait_ms } => {
            let topologies = core.topology.watched();
            let before = newest_epoch(core);
            // Subscribers must learn of a new member at once.
            let is_newer = |topology: &Topology| topology.epoch > before;
            let changed = topologies.wait(|now| now.as_deref().is_some_and(is_newer).then_some(()));
            let wait = Duration::from_millis(wait_ms.into());
            let page = core
                .sessions
                .poll(bucket, (subscriber, session), wait, changed)
                .await?;
            Ok(FeedPage {
                epoch: newest_epoch(core),
                now: core.env.time(),
                ..page
            })
        }
        FeedAction::Publish { message } => {
            // The publisher then fetches the topology, in which another bucket may have that name.
            if core
                .topology
                .newest()
                .is_some_and(|now| now.has_dropped(bucket))
            {
                return Err(ringkeep_peers::gone(bucket));
            }
            let left =
                DISCOVERY.saturating_sub(core.env.now().saturating_duration_since(serving.since));
            if !left.is_zero()
                && core
                    .topology
                    .newest()
                    .is_some_and(|now| now.members.len() > 1)
            {
                deadline.limit(core.env.sleep(left)).await?;
            }
            core.sessions
                .publish(bucket, &message)
                .map(|()| FeedPage::default())
        }
        FeedAction::Count {
            channel,
            with_prefixes,
        } => {
            let subscribers = core.sessions.subscribers(bucket, &channel, with_prefixes);
            Ok(FeedPage {
                subscribers,
                ..FeedPage::default()
            })
        }
    }
}

/// Names the keys of a leader's updates to their watchers. The leader has already stored them.
pub(super) fn name_changes(core: &NodeCore, updates: &[Update]) {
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
            core.sessions.changed_unnamed(shard.bucket);
        } else if !records.is_empty() {
            core.sessions.changed(
                shard.bucket,
                *version,
                records.iter().map(|(key, _)| &**key),
            );
        }
    }
}

fn newest_epoch(core: &NodeCore) -> Epoch {
    core.topology
        .newest()
        .map(|topology| topology.epoch)
        .unwrap_or_default()
}
