//! The successive members that run behind one handle. An ephemeral node that is no longer a member does not stop. An
//! applicant with a new id takes its place, and leaves the data directory untouched. Once there is a proof, the
//! directory is erased, and a new member starts in it. Other nodes have one incarnation.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::observe::sole_writes;
use super::{driver, marks};
use crate::NodeCore;
use crate::attached::Presence;
use crate::features::capabilities;
use crate::lifecycle::{Host, LeaveUntil, start};
use crate::notice;
use crate::topology::{REMOVED_REMEDY, is_faulty, replicas_name};
use ringkeep_base::env::{BoxFuture, Deadline};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::sync::Mutex;
use ringkeep_base::watched::Watched;
use ringkeep_life::{Action, Cause, Former, Phase, Proof};

use ringkeep_storage::{Batch, Engine, MemoryDisk, MemoryEngine};
use ringkeep_store::{Backend, ReadyWait, Succession};
use ringkeep_wire::Listener;

/// Pause after an incarnation could not start, for example because the port was still in use.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// How a node begins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Incarnation {
    /// With what its directory contains.
    Plain,
    /// Without a disk, in place of this former member.
    Applicant(Former),
    /// On an erased disk, with the id of the applicant.
    Successor(String),
}

/// The current node of a handle, and what the next one needs.
#[derive(Debug)]
pub(crate) struct Incarnations {
    pub(crate) host: Host,
    current: Watched<Arc<NodeCore>>,
    /// The engine of the data directory. It stays open between incarnations, so that the directory stays locked.
    disk: Mutex<Arc<dyn Engine>>,
    /// The path of the socket for other processes, if there is one.
    socket: Mutex<Option<String>>,
    /// Keeps an ephemeral node in the cluster when the processes that have attached to it end.
    pub(crate) presence: Mutex<Option<Presence>>,
    /// Held while one incarnation replaces another.
    turn: tokio::sync::Mutex<()>,
    closed: AtomicBool,
}

impl Incarnations {
    /// Starts the first incarnation.
    pub(crate) async fn open(
        host: Host,
        disk: Arc<dyn Engine>,
        listener: Option<Box<dyn Listener>>,
    ) -> Result<Arc<Self>> {
        if let (Some(archive), Some(url)) = (&host.archive, &host.settings.archive)
            && let Some(created_ms) = marks::archive(disk.as_ref(), url)
        {
            archive.expect_created(created_ms);
        }
        let former = marks::former(disk.as_ref(), capabilities(&host.env))?;
        let (engine, incarnation) = if former.is_none() {
            (Arc::clone(&disk), Incarnation::Plain)
        } else if let Some(former) = former
            && host.settings.ephemeral
            && !host.settings.seeds.is_empty()
        {
            (no_disk(&host)?, Incarnation::Applicant(former))
        } else {
            return Err(Error::invalid(format!(
                "the node of this directory has left the cluster or was removed: {REMOVED_REMEDY}"
            )));
        };
        let core = start(&host, host.settings.clone(), engine, listener, incarnation).await?;
        let incarnations = Arc::new(Self {
            host,
            current: Watched::new(core),
            disk: Mutex::new(disk),
            socket: Mutex::default(),
            presence: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            closed: AtomicBool::new(false),
        });
        let Host {
            env,
            life,
            settings,
            ..
        } = &incarnations.host;
        if settings.listen.is_some() || life.config.has_archive {
            env.spawn(driver::run(Arc::clone(&incarnations)));
        }
        if settings.listen.is_some() {
            env.spawn(driver::tend_kept(Arc::clone(&incarnations)));
        }
        Ok(incarnations)
    }

    pub(crate) fn current(&self) -> Arc<NodeCore> {
        self.current.get()
    }

    /// Whether another incarnation follows this one.
    fn is_replaced(&self, core: &NodeCore) -> bool {
        let has_ended = core.gate.is_closed() && self.host.life.phase() != Phase::Stopped;
        has_ended && !self.closed.load(Ordering::Acquire)
    }

    /// Waits for the incarnation after `core`. Returns false if the deadline passes first, or the node is closed.
    async fn wait_for_next(&self, core: &Arc<NodeCore>, deadline: Deadline) -> bool {
        let next = self.current.wait(|current| {
            let has_changed = !Arc::ptr_eq(current, core);
            (has_changed || self.closed.load(Ordering::Acquire)).then_some(has_changed)
        });
        deadline.limit(next).await.unwrap_or(false)
    }

    /// Serves other processes on this machine through a socket that only its owner can open.
    pub(crate) async fn serve_at_socket(&self, path: &str) -> Result<()> {
        let _turn = self.turn.lock().await;
        if self.socket.lock().is_none() {
            self.current().serve_at_socket(path).await?;
            *self.socket.lock() = Some(path.to_owned());
        }
        Ok(())
    }

    /// The engine of the data directory.
    pub(super) fn disk(&self) -> Arc<dyn Engine> {
        Arc::clone(&self.disk.lock())
    }

    /// Replaces the current incarnation, as an action orders. Tries until the node closes.
    pub(super) async fn relaunch(&self, action: &Action) {
        let before = self.current();
        if *action == Action::Retire && !before.gate.is_closed() && !before.topology.has_left() {
            notice::warn("this node was removed from the cluster: it joins again as a new member");
        }
        before.gate.suspend();
        // A node that closes has the turn, and its driver must go on.
        if self.closed.load(Ordering::Acquire) {
            return;
        }
        let _turn = self.turn.lock().await;
        before.shutdown.retire().await;
        if *action == Action::Retire {
            self.await_sound_disk().await;
        }
        let mut incarnation = None;
        while !self.closed.load(Ordering::Acquire) {
            match self.start_after(&before, action, &mut incarnation).await {
                Ok(next) => {
                    self.current.replace(next);
                    return;
                }
                Err(error) => tracing::warn!(%error, "this node cannot join again yet"),
            }
            self.host.env.sleep(RETRY_PAUSE).await;
        }
    }

    /// Keeps a node with a faulty disk out of the cluster, which would only replace it again.
    async fn await_sound_disk(&self) {
        let disk = self.disk();
        let env = &self.host.env;
        let peer_timeout = Duration::from_millis(self.current().settings.timeouts.peer_ms);
        if is_faulty(disk.as_ref(), peer_timeout) {
            notice::error(
                "this node serves nothing until its disk works again, and keeps its directory: check the disk, then \
                restart the process, or replace it",
            );
        }
        while is_faulty(disk.as_ref(), peer_timeout) && !self.closed.load(Ordering::Acquire) {
            env.sleep(RETRY_PAUSE).await;
            // Only a write shows whether the disk takes writes again, and how fast.
            if !disk.is_hanging()
                && let Ok(lsn) = disk.apply(Batch::new())
            {
                let _synced = env.deadline(peer_timeout).limit(disk.synced(lsn)).await;
            }
        }
    }

    /// `prepared` remembers that an earlier attempt has prepared the directory.
    async fn start_after(
        &self,
        before: &NodeCore,
        action: &Action,
        prepared: &mut Option<Incarnation>,
    ) -> Result<Arc<NodeCore>> {
        let host = &self.host;
        let listener = host.listen_again().await?;
        let incarnation = match prepared {
            Some(incarnation) => incarnation.clone(),
            None => prepared.insert(self.prepare(before, action)?).clone(),
        };
        let mut settings = host.settings.clone();
        settings.create = false;
        settings.replace = None;
        let mut engine = self.disk();
        // The seeds may be out of date, and the node that created the cluster has none.
        if let Incarnation::Applicant(_) = incarnation {
            let known = before.peers.addresses().into_iter();
            settings
                .seeds
                .extend(known.map(|(_, address)| address.to_string()));
            engine = no_disk(host)?;
        } else if replicas_name(&settings).is_some() {
            // A name stays current. With other seeds than the other replicas, this one could create no cluster with them.
        } else if before.joining.was_admitted() || settings.seeds.is_empty() {
            settings.seeds.clone_from(&before.settings.seeds);
        }
        let next = start(host, settings, engine, listener, incarnation).await?;
        next.gossip.announce_gateway(&before.gossip.gateway());
        let socket = self.socket.lock().clone();
        if let Some(path) = socket {
            next.serve_at_socket(&path)
                .await
                .inspect_err(|_| next.shutdown.stop())?;
        }
        Ok(next)
    }

    /// Prepares the directory for the next incarnation.
    fn prepare(&self, before: &NodeCore, action: &Action) -> Result<Incarnation> {
        match action {
            Action::Retire => self.mark_former(before).map(Incarnation::Applicant),
            Action::Erase(proof) => {
                self.erase(*proof)?;
                Ok(match before.incarnation {
                    Incarnation::Applicant(_) => Incarnation::Successor(before.identity.id.clone()),
                    _ => Incarnation::Plain,
                })
            }
            _ => Ok(Incarnation::Plain),
        }
    }

    /// Notes in the directory how its member has ended.
    fn mark_former(&self, before: &NodeCore) -> Result<Former> {
        let former = self.former(before)?;
        let mut batch = Batch::new();
        marks::put_former(&mut batch, former.cause);
        // If the disk refuses it, the cluster tells the next process again.
        let _stored = self.disk().apply(batch);
        Ok(former)
    }

    /// Describes the member of the directory, as if it ended now.
    fn former(&self, before: &NodeCore) -> Result<Former> {
        if let Incarnation::Applicant(former) = &before.incarnation {
            return Ok(former.clone());
        }
        let disk = self.disk();
        let capabilities = capabilities(&self.host.env);
        let noted = marks::former(disk.as_ref(), capabilities)?;
        let cause = if noted.is_some_and(|former| former.cause == Cause::HandedOver) {
            Cause::HandedOver
        } else if marks::has(disk.as_ref(), marks::UPLOADED) {
            Cause::Uploaded
        } else if before
            .serving()
            .is_ok_and(|serving| !serving.eventual.may_have_sole_copies())
        {
            Cause::Removed
        } else {
            Cause::RemovedWithSoleCopies
        };
        marks::describe_former(disk.as_ref(), capabilities, cause)
    }

    /// Sets the writes of a closed member aside, if the cluster has gone on without it, or will do so without them.
    async fn save_at_close(&self, closed: &NodeCore, deadline: Deadline) -> Result<()> {
        let set_aside = &self.host.set_aside;
        let saving = async {
            let Some(archive) = closed.archive_status.archive() else {
                return self.warn_of_directory(closed);
            };
            let former = self.former(closed)?;
            // A member has just read the head for its last upload. One that a peer has turned away may have an old one.
            let head = match self.host.life.phase() {
                Phase::Launching | Phase::Applying | Phase::SettingAside
                    if former.cause != Cause::HandedOver =>
                {
                    archive.read_head().await?
                }
                _ => archive.known_head(),
            };
            let Some(head) = head else {
                return self.warn_of_directory(closed);
            };
            let unsaved = former.unsaved_at_close(&head.roster, has_ended(closed));
            if let Some(unsaved) = unsaved.or_else(|| sole_writes(closed, &head.roster)) {
                set_aside
                    .save(self.disk().as_ref(), &former.id, unsaved)
                    .await?;
            }
            Ok(())
        };
        let saved = deadline
            .limit(Box::pin(saving))
            .await
            .and_then(|saved| saved);
        if let Err(error) = &saved {
            self.log_unsaved(error.message());
        } else if let Some(note) = set_aside.note() {
            notice::error(&format!("this node closes, but {note}"));
        }
        saved
    }

    /// Without an archive, no place outlasts the directory. The next process can still prove that it is not needed.
    fn warn_of_directory(&self, closed: &NodeCore) -> Result<()> {
        if has_ended(closed) && self.former(closed)?.cause != Cause::HandedOver {
            self.log_unsaved("it is no member any more, and has no archive");
        }
        Ok(())
    }

    fn log_unsaved(&self, reason: &str) {
        let remedy = match &self.host.settings.path {
            Some(path) => format!(
                "Keep {}, and start the node there once more while a cluster runs: it then sets them aside",
                path.display()
            ),
            None => "It has no directory that could keep them".to_owned(),
        };
        notice::error(&format!(
            "this node closes without having set aside writes that the cluster may lack: {reason}. {remedy}"
        ));
    }

    /// The only place that deletes a directory.
    fn erase(&self, proof: Proof) -> Result<()> {
        tracing::info!(?proof, "this node erases its directory");
        let erased = self.disk().erase()?;
        *self.disk.lock() = erased;
        Ok(())
    }

    /// Closes the node. If it is ephemeral and `leaves` is set, it hands over its data first.
    pub(crate) async fn shut_down(
        self: Arc<Self>,
        timeout: Duration,
        leaves: LeaveUntil,
    ) -> Result<()> {
        if !self.host.settings.ephemeral {
            return self.current().shut_down(timeout, None).await;
        }
        self.mark_closed();
        let handle = self.host.env.handle().clone();
        // Runs outside the environment, which it stops. It also continues if the caller gives up.
        let ending = handle.spawn(async move {
            let _turn = self.turn.lock().await;
            let deadline = self.host.env.deadline(timeout);
            let is_last = leaves.is_some();
            let core = self.current();
            let mut ended = Arc::clone(&core).shut_down(timeout, leaves).await;
            if is_last && !self.host.env.stopped() {
                let limit = self
                    .host
                    .env
                    .deadline(deadline.remaining().max(timeout / 4));
                ended = ended.and(self.save_at_close(&core, limit).await);
            }
            self.host.env.stop();
            let disk = Arc::clone(&self.disk.lock());
            ended.and(disk.close())
        });
        ending.await.unwrap_or_else(|error| {
            Err(Error::new(
                ringkeep_base::ErrorKind::Internal,
                error.to_string(),
            ))
        })
    }

    /// Stops all tasks, without a flush or a graceful disconnect.
    pub(crate) fn stop(&self) {
        self.mark_closed();
        self.current().shutdown.stop();
        self.host.env.stop();
    }

    fn mark_closed(&self) {
        self.closed.store(true, Ordering::Release);
        self.presence.lock().take();
        // Wakes the operations that wait for the next incarnation.
        self.current.change(|_| {});
    }
}

impl Succession for Incarnations {
    fn backend(&self) -> Arc<dyn Backend> {
        self.current()
    }

    fn nonce(&self) -> Option<u64> {
        Some(self.current.look(|core| core.identity.nonce))
    }

    fn await_successor(
        &self,
        nonce: Option<u64>,
        error: Error,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let mut core = self.current();
            if nonce == Some(core.identity.nonce) && !self.is_replaced(&core) {
                return Err(error);
            }
            loop {
                // If it has not joined in time, the operation reports that.
                let _joined = deadline.limit(core.gate.joined()).await;
                if !self.is_replaced(&core) {
                    return Ok(());
                }
                if !self.wait_for_next(&core, deadline).await {
                    return Err(error);
                }
                core = self.current();
            }
        })
    }

    fn await_ready(self: Arc<Self>, wait: ReadyWait) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            loop {
                let nonce = self.nonce();
                let Err(error) = wait(self.current()).await else {
                    return Ok(());
                };
                self.await_successor(nonce, error, self.host.env.deadline(Duration::MAX))
                    .await?;
            }
        })
    }

    fn close(self: Arc<Self>, timeout: Duration) -> BoxFuture<'static, Result<()>> {
        Box::pin(self.shut_down(timeout, Some(Box::pin(std::future::pending()))))
    }

    fn abandon(&self) {
        self.stop();
    }
}

/// Whether the node knows that the member of its directory is none any more.
fn has_ended(core: &NodeCore) -> bool {
    matches!(core.incarnation, Incarnation::Applicant(_))
        || core.topology.standing.removal().is_some()
}

fn no_disk(host: &Host) -> Result<Arc<dyn Engine>> {
    Ok(Arc::new(MemoryEngine::open(
        &MemoryDisk::faithful(),
        host.settings.durability,
    )?))
}
