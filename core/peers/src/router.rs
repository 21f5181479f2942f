//! Routes each operation to an owner of its key, which coordinates it, and fails over if that owner is
//! unreachable or has a newer topology. A write is retried only if it cannot have been applied.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::sync::Arc;
use std::time::Duration;

use super::failures::Failures;
use super::peers::Peers;
use super::request::{KeyRequest, KeyTarget};
use super::session::Session;
use super::source::{TopologySource, current};
use super::transactions::Queues;
use ringkeep_base::Backoff;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber};
use ringkeep_ring::preference::Nodes;
use ringkeep_ring::{BucketSettings, Topology};
use ringkeep_wire::{Response, Route};

/// Maximum rounds over all owners. A round may achieve nothing but fetch a newer topology.
const ROUNDS: usize = 4;
/// Overloaded members after which a round ends. Asking the rest too would add to the load.
pub(super) const REFUSALS_MAX: usize = 2;
/// Pauses after an overload.
const OVERLOAD_BACKOFF: Backoff = Backoff::from_ms(8, 256);
/// Pause between rounds: enough for a restarted member to listen again, too short for a user to notice.
const ROUND_PAUSE: Duration = Duration::from_millis(20);

/// Sends operations to the members that can coordinate them.
#[derive(Debug)]
pub struct Router {
    pub(super) env: ringkeep_base::Env,
    pub(super) session: Session,
    pub(super) queues: Queues,
    pub(super) peers: Arc<Peers>,
    pub(super) source: Arc<dyn TopologySource>,
    pub(super) data_centre: Option<String>,
    pub(super) try_timeout: Duration,
}

/// Outcome of a request to one member.
pub(super) enum Tried {
    Answer(Response),
    /// Another member may be asked. `newer` is the epoch of a member that has rejected the route.
    Again {
        node: NodeNumber,
        error: Error,
        newer: Option<Epoch>,
    },
    /// The request ends with this error.
    Failed(Error),
}

/// Next candidate for a hedged request.
enum HedgeTarget<F> {
    Next(F),
    /// The calling node or a fallback comes next. It is used only after a failure.
    LastResort,
    Nobody,
}

/// Remaining rounds, and the next pause after an overload.
pub(super) struct RetryBackoff {
    pub(super) rounds: usize,
    overload: Backoff,
}

impl Default for RetryBackoff {
    fn default() -> Self {
        Self {
            rounds: ROUNDS,
            overload: OVERLOAD_BACKOFF,
        }
    }
}

impl Router {
    /// Creates a router that prefers members of `data_centre`. `try_timeout` limits each attempt of a read.
    #[must_use]
    pub fn new(
        env: ringkeep_base::Env,
        peers: Arc<Peers>,
        source: Arc<dyn TopologySource>,
        data_centre: Option<String>,
        try_timeout: Duration,
    ) -> Arc<Self> {
        let session = Session::new(env.trace().0);
        Arc::new(Self {
            env,
            session,
            queues: Queues::default(),
            peers,
            source,
            data_centre,
            try_timeout,
        })
    }

    /// Lets an owner of the key coordinate a request, or a fallback if the request is sloppy. Returns `None` if
    /// it is the turn of `me`, the calling member, which then coordinates the request itself. Skips the member
    /// `except`.
    ///
    /// # Errors
    /// The error of the member that coordinated the request, or the reasons why no member could. `maybe_applied`
    /// if a member may have stored a write.
    pub async fn coordinate<R: KeyRequest>(
        &self,
        request: &R,
        me: Option<NodeNumber>,
        except: Option<NodeNumber>,
    ) -> Result<Option<R::Answer>> {
        let KeyTarget {
            bucket,
            key,
            sloppy,
            deadline,
            trace,
        } = request.target();
        let mut failures = Failures::default();
        let mut backoff = RetryBackoff::default();
        'rounds: while backoff.rounds > 0 {
            let topology = current(self.source.as_ref())?;
            let partition = topology.partition_of(bucket, key);
            let settings = topology.buckets.get(&bucket).ok_or_else(|| gone(bucket))?;
            let route = Route {
                bucket,
                partition,
                epoch: topology.required_epoch(topology.changed_for(partition, settings)),
                sloppy,
                trace,
            };
            let mut nodes = self.coordinators(&topology, settings, route, me, R::REPEATABLE);
            nodes.retain(|node| Some(*node) != except);
            let mut nodes = nodes.into_iter().peekable();
            while let Some(node) = nodes.next() {
                if Some(node) == me {
                    return Ok(None);
                }
                let attempt = self.attempt(deadline, R::REPEATABLE);
                let ask = |node| {
                    let message = request.message(route, timeout_ms(attempt));
                    async move {
                        let reply = if R::REPEATABLE {
                            self.peers.call(node, message, attempt).await
                        } else {
                            self.peers.call_coordinator(node, message, attempt).await
                        };
                        self.tried(node, reply, R::REPEATABLE)
                    }
                };
                let tried = if R::REPEATABLE {
                    // A fallback would answer before a slow owner, and without its value.
                    let is_owner = |node: &NodeNumber| {
                        !sloppy || topology.owners(partition, settings).contains(node)
                    };
                    let may_hedge = |next: &NodeNumber| {
                        Some(*next) != me && (is_owner(next) || !is_owner(&node))
                    };
                    let next_target = || match nodes.next_if(may_hedge) {
                        Some(node) => HedgeTarget::Next(ask(node)),
                        None if nodes.peek().is_some() => HedgeTarget::LastResort,
                        None => HedgeTarget::Nobody,
                    };
                    self.hedged(node, ask(node), next_target, &mut failures)
                        .await
                } else {
                    ask(node).await
                };
                match tried {
                    Tried::Answer(response) => return R::answer(response).map(Some),
                    Tried::Failed(error) => return Err(error),
                    Tried::Again { node, error, newer } => {
                        let lost = !R::REPEATABLE && error.maybe_applied();
                        failures.leaves(node, error, newer);
                        if lost || deadline.passed() {
                            break 'rounds;
                        }
                    }
                }
                if failures.refusals >= REFUSALS_MAX {
                    break;
                }
            }
            self.end_round(&mut backoff, &mut failures, deadline)
                .await?;
        }
        Err(failures.into_error())
    }

    /// Ends a round without an answer: fetches a newer topology if a member has one, otherwise pauses.
    pub(super) async fn end_round(
        &self,
        backoff: &mut RetryBackoff,
        failures: &mut Failures,
        deadline: Deadline,
    ) -> Result<()> {
        backoff.rounds -= 1;
        let newer = failures.newer.take();
        let refusals = std::mem::take(&mut failures.refusals);
        match newer {
            Some(epoch) => self.source.refresh(epoch, deadline).await?,
            None if refusals > 0 => {
                // An overload applies nothing and passes. Retry until the deadline; this uses up no round.
                self.env
                    .sleep(
                        backoff
                            .overload
                            .jittered(&self.env)
                            .min(deadline.remaining()),
                    )
                    .await;
                backoff.rounds += 1;
            }
            _ if backoff.rounds > 0 => self.pause(ROUND_PAUSE, deadline).await,
            _ => {}
        }
        Ok(())
    }

    /// Pauses before owners that did not answer are asked again. A client also asks for the members' addresses:
    /// they may have changed, or were not known when it connected.
    pub(super) async fn pause(&self, pause: Duration, deadline: Deadline) {
        self.env.sleep(pause.min(deadline.remaining())).await;
        if self.peers.pool().is_client() {
            let limit = deadline.min(self.env.deadline(self.try_timeout));
            // A client always asks once, and any topology satisfies the first epoch. The old addresses remain if
            // nobody answers.
            let _asked = self
                .source
                .refresh(Epoch { era: 0, number: 1 }, limit)
                .await;
        }
    }

    /// Hedges a read: if the member takes longer than usual, asks the next one too and returns the first
    /// answer. If the second member fails, the next one replaces it.
    async fn hedged<F: Future<Output = Tried>>(
        &self,
        node: NodeNumber,
        first: impl Future<Output = Tried>,
        mut next_target: impl FnMut() -> HedgeTarget<F>,
        failures: &mut Failures,
    ) -> Tried {
        let mut first = std::pin::pin!(first);
        tokio::select! {
            biased;
            tried = &mut first => return tried,
            () = self.env.sleep(self.peers.hedge(&[node])) => {}
        }
        let late = || {
            let error = Error::new(ErrorKind::Timeout, "no answer yet");
            Tried::Again {
                node,
                error,
                newer: None,
            }
        };
        let mut failed = false;
        while failures.refusals < REFUSALS_MAX {
            if failures.newer.is_some() {
                // A member has a newer topology: start a new round with it.
                return late();
            }
            let second = match next_target() {
                HedgeTarget::Next(second) => second,
                HedgeTarget::LastResort if failed => return late(),
                HedgeTarget::LastResort | HedgeTarget::Nobody => break,
            };
            let mut second = std::pin::pin!(second);
            let tried = tokio::select! {
                biased;
                tried = &mut first => match tried {
                    Tried::Again { node, error, newer } => {
                        failures.leaves(node, error, newer);
                        return second.await;
                    }
                    tried => return tried,
                },
                tried = &mut second => tried,
            };
            match tried {
                Tried::Again { node, error, newer } => failures.leaves(node, error, newer),
                tried => return tried,
            }
            failed = true;
        }
        first.await
    }

    /// Converts an error reply. A closing member does not mean that the caller's store is closed, unless that
    /// member is the relay for all requests.
    pub(super) fn member_error(&self, node: NodeNumber, error: Error) -> Error {
        if error.kind() == ErrorKind::Closed && self.peers.relay().is_none() {
            return unreachable_member(node, &error).maybe_applied_if(error.maybe_applied());
        }
        error
    }

    /// Decides what follows from a member's reply. A request that is not `repeatable` must end if the error says
    /// that it may have been applied.
    pub(super) fn tried(
        &self,
        node: NodeNumber,
        reply: Result<Response>,
        repeatable: bool,
    ) -> Tried {
        match reply {
            Ok(Response::StaleEpoch { epoch } | Response::NotOwner { epoch }) => Tried::Again {
                node,
                error: behind(node, epoch),
                newer: Some(epoch),
            },
            Ok(Response::Failed(error)) => {
                let error = self.member_error(node, error);
                // Another member can do the work if this one is closing or its disk or clock fails.
                if goes_elsewhere(&error) && (repeatable || !error.maybe_applied()) {
                    Tried::Again {
                        node,
                        error,
                        newer: None,
                    }
                } else {
                    Tried::Failed(error)
                }
            }
            Ok(response) => Tried::Answer(response),
            Err(error) => {
                let applied = error.maybe_applied() && !repeatable;
                let error = match error.kind() {
                    // The client's credentials are invalid, so a retry fails too. Between nodes,
                    // `Unauthorized` only means that this member is unusable.
                    ErrorKind::Unauthorized if self.peers.pool().is_client() => error,
                    _ => unreachable_member(node, &error).maybe_applied_if(applied),
                };
                Tried::Again {
                    node,
                    error,
                    newer: None,
                }
            }
        }
    }

    /// Returns the members that can coordinate a request, in the order to try them: healthy owners, then
    /// healthy fallbacks if the request is sloppy, then unhealthy members.
    fn coordinators(
        &self,
        topology: &Topology,
        bucket: &BucketSettings,
        route: Route,
        me: Option<NodeNumber>,
        repeatable: bool,
    ) -> Vec<NodeNumber> {
        // The topology is more recent than this node's configuration, which dates from its start.
        let home = me
            .and_then(|me| topology.data_centre_of(me))
            .or(self.data_centre.as_deref());
        let in_order = |nodes: Nodes| self.in_order(topology, nodes.into_iter(), home, repeatable);
        let mut nodes = in_order(topology.owners(route.partition, bucket));
        if route.sloppy {
            nodes.extend(in_order(
                topology.replica_set(route.partition, bucket).fallbacks(),
            ));
            nodes.sort_by_key(|node| Some(*node) != me && !self.peers.is_healthy(*node));
        }
        nodes
    }

    /// Sorts members: those that failed recently go last, and the data centre `home` goes first among equals.
    /// For writes, members that have not answered since a failure count as failed too.
    pub(super) fn in_order(
        &self,
        topology: &Topology,
        nodes: impl Iterator<Item = NodeNumber>,
        home: Option<&str>,
        repeatable: bool,
    ) -> Vec<NodeNumber> {
        let mut nodes: Vec<_> = nodes.collect();
        nodes.sort_by_key(|node| {
            let here = topology.data_centre_of(*node);
            let remote = home.is_some() && here != home;
            (
                self.peers.avoided(*node) || (!repeatable && self.peers.doubted(*node)),
                remote,
            )
        });
        nodes
    }

    /// The deadline of one attempt. Unless the request is `repeatable`, the attempt may take all its time.
    pub(super) fn attempt(&self, deadline: Deadline, repeatable: bool) -> Deadline {
        if repeatable {
            deadline.min(self.env.deadline(self.try_timeout))
        } else {
            deadline
        }
    }
}

pub(super) fn timeout_ms(deadline: Deadline) -> u32 {
    u32::try_from(deadline.remaining().as_millis())
        .unwrap_or(u32::MAX)
        .max(1)
}

pub(super) fn behind(node: NodeNumber, epoch: Epoch) -> Error {
    Error::new(
        ErrorKind::QuorumUnavailable,
        format!("n{node} is at epoch {epoch}"),
    )
}

/// The error of a request about a bucket that does not exist, or not any more.
pub fn gone(bucket: BucketId) -> Error {
    Error::new(
        ErrorKind::NoSuchBucket,
        format!(
            "bucket number {bucket} does not exist: it was dropped. Create it again, or use another bucket"
        ),
    )
}

pub(super) fn unreachable_member(node: NodeNumber, error: &Error) -> Error {
    let kind = match error.kind() {
        ErrorKind::Timeout => ErrorKind::Timeout,
        ErrorKind::Overloaded => ErrorKind::Overloaded,
        _ => ErrorKind::QuorumUnavailable,
    };
    Error::new(kind, format!("n{node}: {}", error.message())).with_detail(error.detail().clone())
}

/// Whether another owner may succeed after this error.
pub(super) fn goes_elsewhere(error: &Error) -> bool {
    use ErrorKind::{ClockSkew, Closed, Corruption, Io, StorageFull};
    let is_local = [Closed, ClockSkew, StorageFull, Io, Corruption].contains(&error.kind());
    is_local || error.retryable()
}
