//! The task of a feed. It keeps a session open at each member, passes the pages to the listeners, and follows the
//! topology. After any error it opens a new session, so no page is ever repeated. A session belongs to one cluster. In the
//! next one, all listeners have missed something.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::task::coop::consume_budget;
use tokio::time::Instant;

use super::{Feed, Message, State, closed, only_partition};
use ringkeep_base::Backoff;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, ClusterId, NodeNumber};
use ringkeep_peers::gone;
use ringkeep_ring::Topology;
use ringkeep_wire::feed::{FeedAction, FeedPage, FeedRequest, TOPICS_MAX};

/// How long a poll waits for news. An idle mirror's age rises to this.
const POLL_WAIT_MS: u32 = 1_000;
/// Pauses between sessions. They are shorter than the time for which a new member delays its publishers.
const BACKOFF: Backoff = Backoff::from_ms(20, 400);
/// Pauses between requests for the topology, while a member is down or ahead.
const REFRESH_BACKOFF: Backoff = Backoff::from_ms(10, 2_000);
/// How long a feed stays without listeners, so that short subscriptions share their sessions.
const LINGER: Duration = Duration::from_secs(3);

/// The member of a session. Numbers begin again in each cluster.
#[derive(Clone, Copy)]
struct Member {
    cluster: ClusterId,
    number: NodeNumber,
}

/// Ends a feed when its task ends, also if the store stops all tasks.
struct Running(Arc<Feed>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.end(&closed("store"));
    }
}

pub(super) fn start(feed: Arc<Feed>) {
    let env = feed.env().clone();
    let running = Running(feed);
    env.spawn(async move {
        let feed = &running.0;
        tokio::select! {
            biased;
            () = feed.link_members() => {}
            () = feed.follow_topology() => {}
            () = feed.end_when_unused() => {}
        }
    });
}

impl Feed {
    /// Runs a link to each member, until the feed ends.
    async fn link_members(&self) {
        let mut linked = BTreeSet::new();
        let mut links = FuturesUnordered::new();
        loop {
            let changed = self.confirmed.notified();
            {
                let state = self.state.lock();
                if state.ended.is_some() {
                    return;
                }
                for &member in state.coverage.links.keys() {
                    if linked.insert(member) {
                        links.push(self.link(member));
                    }
                }
            }
            tokio::select! {
                biased;
                Some(member) = links.next() => {
                    linked.remove(&member);
                }
                () = changed => {}
            }
        }
    }

    /// Fetches the topology while a member has a newer one, or is down: it may have left, or have another address.
    async fn follow_topology(&self) {
        let mut backoff = REFRESH_BACKOFF;
        loop {
            let (is_behind, is_down) = {
                let coverage = &self.state.lock().coverage;
                let links = || coverage.links.values();
                (
                    links().any(|link| link.epoch > coverage.epoch && !link.is_down),
                    links().any(|link| link.is_down),
                )
            };
            if !is_behind && !is_down {
                backoff = REFRESH_BACKOFF;
                self.outdated.notified().await;
                continue;
            }
            let deadline = self.env().deadline(self.driver.settings().timeout());
            // The links report if no member answers.
            let _fetched = deadline.limit(self.driver.refresh(deadline)).await;
            self.review_if_moved(&mut self.state.lock());
            // The shortest pause always applies. A signal ends the growing one that follows.
            self.env().sleep(REFRESH_BACKOFF.clone().pause()).await;
            if self
                .env()
                .deadline(backoff.pause())
                .limit(self.outdated.notified())
                .await
                .is_ok()
            {
                backoff = REFRESH_BACKOFF;
            }
        }
    }

    async fn end_when_unused(&self) {
        let mut revision = 0;
        loop {
            self.env().sleep(LINGER).await;
            let mut state = self.state.lock();
            if std::mem::replace(&mut revision, state.revision) == state.revision
                && state.listeners.is_empty()
            {
                return self.end_locked(&mut state, &closed("feed"));
            }
        }
    }

    /// Opens one session after another, for as long as a node is a member.
    async fn link(&self, member: NodeNumber) -> NodeNumber {
        let mut backoff = BACKOFF;
        while self.state.lock().coverage.links.contains_key(&member) {
            let session = self.env().random();
            let began = self.env().now();
            let Err(error) = self.run_session(member, session).await;
            self.lose(member, session, error);
            // A session that has lasted for some seconds has worked, so the pauses begin anew.
            if self.env().now().saturating_duration_since(began) > LINGER {
                backoff = BACKOFF;
            }
            self.env().sleep(backoff.jittered(self.env())).await;
        }
        member
    }

    async fn run_session(&self, number: NodeNumber, session: u64) -> Result<Infallible> {
        let member = {
            let state = &mut *self.state.lock();
            let unsent = state.unsent.entry(session).or_default();
            for entry in state.listeners.values() {
                *unsent.entry(entry.topic.clone()).or_default() += 1;
            }
            Member {
                cluster: state.topology.cluster,
                number,
            }
        };
        let mut sent = self.send_topics(member, session, true).await?;
        let revising = async {
            loop {
                let revised = self.revised.notified();
                if self.state.lock().revision == sent {
                    revised.await;
                }
                sent = self.send_topics(member, session, false).await?;
            }
        };
        let polling = async {
            loop {
                let asked = self.env().now();
                let page = self
                    .ask(
                        member,
                        FeedAction::Poll {
                            session,
                            wait_ms: POLL_WAIT_MS,
                        },
                    )
                    .await?;
                self.deliver(member, asked, page)?;
                // A poll of this process's own node may never have to wait.
                consume_budget().await;
            }
        };
        tokio::select! {
            biased;
            failed = revising => failed,
            failed = polling => failed,
        }
    }

    /// Sends the changes of the topics to a session. Returns the revision that it has then. With `opens`, the
    /// first request creates the session.
    async fn send_topics(&self, member: Member, session: u64, mut opens: bool) -> Result<u64> {
        let (latest, mut unsent) = {
            let mut state = self.state.lock();
            let unsent = state.unsent.get_mut(&session).map(std::mem::take);
            (state.revision, unsent.unwrap_or_default().into_iter())
        };
        loop {
            let topics = unsent.by_ref().take(TOPICS_MAX).collect();
            // Only the last request completes the revision. With 0, the session keeps its earlier one.
            let revision = if unsent.len() == 0 { latest } else { 0 };
            self.ask(
                member,
                FeedAction::Follow {
                    session,
                    opens,
                    revision,
                    topics,
                },
            )
            .await?;
            if unsent.len() == 0 {
                return Ok(latest);
            }
            opens = false;
        }
    }

    async fn ask(&self, member: Member, action: FeedAction) -> Result<FeedPage> {
        let wait_ms = if let FeedAction::Poll { wait_ms, .. } = action {
            wait_ms.into()
        } else {
            0
        };
        let deadline = self.env().deadline(Duration::from_millis(
            self.driver.settings().timeouts.peer_ms + wait_ms,
        ));
        let request = FeedRequest {
            bucket: self.bucket,
            member: member.number,
            action,
        };
        let asking = self.driver.feed(member.cluster, request, deadline);
        deadline.limit(asking).await?
    }

    /// Passes a page to the listeners.
    fn deliver(&self, member: Member, asked: Instant, page: FeedPage) -> Result<()> {
        let state = &mut *self.state.lock();
        self.review_if_moved(state);
        let left = || Error::new(ErrorKind::QuorumUnavailable, "the member has left");
        if member.cluster != state.topology.cluster {
            return Err(left());
        }
        let before = *state.coverage.links.get(&member.number).ok_or_else(left)?;
        let complete = state.coverage.complete;
        let now = self.env().now();
        for (key, version) in &page.keys {
            let entry = |id: &u64| state.listeners.get(id);
            // `false` selects the listeners of keys, and `true` those of channels.
            state.followers.visit(false, key, |id| {
                if let Some(entry) = entry(id) {
                    entry.listener.changed(key, *version, complete);
                }
            });
        }
        if page.lacks_messages || before.is_down && page.began_late {
            state.miss_messages();
        }
        for published in page.messages {
            if !state.routes.is_in_order(&published) {
                state.miss_messages();
                continue;
            }
            let message = Message {
                channel: published.channel,
                value: published.value,
                missed: false,
            };
            state.followers.visit(true, &message.channel, |id| {
                if let Some(entry) = state.listeners.get(id) {
                    entry.listener.received(&message);
                }
            });
        }
        let is_ahead = page.epoch > state.coverage.epoch;
        let link = state
            .coverage
            .links
            .get_mut(&member.number)
            .ok_or_else(left)?;
        link.is_down = false;
        link.revision = page.revision;
        link.epoch = page.epoch;
        link.is_trusted &= !page.lacks_keys;
        if is_ahead {
            self.outdated.notify_one();
        } else {
            // The answer may have been on its way for long.
            link.heard = now.min(asked + Duration::from_millis(page.waited_ms.into()));
        }
        if before.is_down || before.is_trusted && page.lacks_keys {
            self.review(state);
        } else if (before.revision, before.epoch) != (page.revision, page.epoch) {
            self.confirmed.notify_waiters();
        }
        state.coverage.advance();
        state.clock = (page.now.unix_ms(), now);
        Ok(())
    }

    /// Acts on the end of a session.
    fn lose(&self, member: NodeNumber, session: u64, error: Error) {
        let state = &mut *self.state.lock();
        state.unsent.remove(&session);
        if let Some(link) = state
            .coverage
            .links
            .get_mut(&member)
            .filter(|link| !link.is_down)
        {
            link.is_down = true;
            link.is_trusted = false;
            // With revision 0, the member has not confirmed any subscription yet.
            if link.revision > 0 {
                state.miss_messages();
            }
            self.review(state);
            self.outdated.notify_one();
        }
        // A single member may lag behind with its tokens.
        if error.kind() == ErrorKind::Unauthorized
            && state.coverage.links.values().all(|link| link.is_down)
        {
            self.end_locked(state, &error);
        }
        state.failure = Some(error);
    }

    fn review_if_moved(&self, state: &mut State) {
        if self
            .driver
            .topology()
            .is_some_and(|topology| state.is_behind(&topology))
        {
            self.review(state);
        }
    }

    /// Lets the watchers that may have missed a change read their keys again.
    pub(super) fn review(&self, state: &mut State) {
        // An ephemeral node has no topology while it joins again.
        let newer = self
            .driver
            .topology()
            .filter(|topology| state.is_behind(topology));
        let topology = newer.unwrap_or_else(|| Arc::clone(&state.topology));
        let Some(bucket) = topology.buckets.get(&self.bucket) else {
            return self.end_locked(state, &gone(self.bucket));
        };
        if topology.cluster != state.topology.cluster {
            // If the archive lacks the bucket, another one may have its id.
            let before = state.topology.buckets.get(&self.bucket);
            if before.is_none_or(|before| before.name != bucket.name) {
                return self.end_locked(state, &gone(self.bucket));
            }
            state.enter_cluster(&topology, self.bucket);
        }
        let is_gone = |member: &NodeNumber| !topology.members.contains_key(member);
        if state
            .coverage
            .links
            .iter()
            .any(|(member, link)| is_gone(member) && !link.is_down)
        {
            state.miss_messages();
        }
        let reread = state.coverage.review(&topology, bucket);
        for entry in state.listeners.values() {
            if !entry.topic.is_channel && reread.includes(entry.partition) {
                entry.listener.missed(state.coverage.complete);
            }
        }
        state.topology = topology;
        self.confirmed.notify_waiters();
        self.outdated.notify_one();
    }
}

impl State {
    /// Whether the store's topology is news. The store never returns to a former cluster.
    fn is_behind(&self, topology: &Topology) -> bool {
        topology.cluster != self.topology.cluster || topology.epoch > self.topology.epoch
    }

    /// Begins again in a new cluster, where any key may have another state.
    fn enter_cluster(&mut self, topology: &Topology, bucket: BucketId) {
        self.coverage.forget_cluster();
        for entry in self.listeners.values_mut() {
            entry.partition = only_partition(topology, bucket, &entry.topic);
            entry.listener.missed(self.coverage.complete);
        }
    }

    fn miss_messages(&self) {
        for entry in self.listeners.values() {
            if entry.topic.is_channel {
                entry.listener.missed(self.coverage.complete);
            }
        }
    }
}
