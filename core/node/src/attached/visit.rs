//! Lets the program reach a data directory. While no process has that open, the program runs its node as a *visitor*. A
//! visitor lacks the settings of the application. So it never runs a member of a larger cluster, never creates a store,
//! and gives way as soon as an application opens the directory.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::{PAUSE, place, socket_in};
use crate::Node;
use crate::health::ProblemKind;
use crate::lifecycle::{engine, open_on};
use crate::topology::NodeTopology;
use ringkeep_base::env::Env;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::latch::Latch;
use ringkeep_base::settings::Settings;
use ringkeep_storage::Engine;

/// A visitor creates this file, and closes its node once that is gone.
const VISITOR: &str = "attach.visitor";
/// The time between two looks at the directory.
const INTERVAL: Duration = Duration::from_millis(50);
/// How long a visitor that gives way waits for running requests, and then for the application.
const YIELD_TIME: Duration = Duration::from_millis(500);

/// Keeps a node listening at the socket of a directory.
#[derive(Debug)]
pub struct Visitor {
    env: Env,
    directory: PathBuf,
    node: Option<Node>,
    /// The identity of the directory that the node has opened.
    place: Option<String>,
}

impl Visitor {
    /// Returns once a node listens.
    ///
    /// # Errors
    /// `InvalidArgument` if the directory has no store, or that of a stopped member. Otherwise as for `Node::open`.
    pub async fn enter(directory: &Path, env: Env) -> Result<Self> {
        let deadline = env.deadline(Settings::default().timeout());
        let mut visitor = Self {
            env,
            directory: directory.to_owned(),
            node: None,
            place: None,
        };
        loop {
            match visitor.take_over().await {
                Err(error) if error.kind() == ErrorKind::Locked && !deadline.passed() => {
                    visitor.env.sleep(INTERVAL).await;
                }
                entered => return entered.map(|()| visitor),
            }
        }
    }

    /// Takes the node over and gives it up as other processes go and come, until `end` is set.
    ///
    /// # Errors
    /// Those of closing the node. `Corruption` if its data is damaged.
    pub async fn stay(mut self, end: &Latch) -> Result<()> {
        let mark = self.directory.join(VISITOR);
        while self.env.deadline(INTERVAL).limit(end.wait()).await.is_err() {
            if let Some(node) = self.node.take_if(|_| !mark.exists()) {
                self.close(node, Some(YIELD_TIME)).await?;
                self.env.sleep(YIELD_TIME).await;
            } else if self.node.is_none()
                && let Err(error) = self.take_over().await
                && error.kind() != ErrorKind::Locked
            {
                // The command reports that no node answers.
                break;
            }
        }
        match self.node.take() {
            Some(node) => self.close(node, None).await,
            None => Ok(()),
        }
    }

    fn present_place(&self) -> Option<String> {
        place::identity(&self.directory).ok()
    }

    async fn close(&self, node: Node, timeout: Option<Duration>) -> Result<()> {
        if self.place == self.present_place() {
            let damage = node
                .core()
                .problems
                .current()
                .remove(&ProblemKind::DiskDamaged);
            node.close(timeout).await?;
            // No application has seen the status, and the command may have missed keys.
            return damage.map_or(Ok(()), |text| Err(Error::corrupt(text)));
        }
        // Another directory was moved to its path, and a close would write into that.
        node.kill();
        Ok(())
    }

    /// Opens the node here, unless one listens.
    async fn take_over(&mut self) -> Result<()> {
        let Self { env, directory, .. } = &*self;
        let failed = |error| Error::io(directory.display(), error);
        if !directory.join("FORMAT").try_exists().map_err(failed)? {
            let text = format!(
                "{} is no data directory: give the path that the application opens",
                directory.display()
            );
            return Err(Error::invalid(text));
        }
        if ringkeep_platform::local::connect(Path::new(&socket_in(directory)?))
            .await
            .is_ok()
        {
            return Ok(());
        }
        let mark = directory.join(VISITOR);
        std::fs::write(&mark, "").map_err(failed)?;
        ringkeep_platform::files::inherit_owner(&mark);
        let settings = Settings {
            path: Some(directory.clone()),
            ..Settings::default()
        }
        .sized_for_machine();
        let engine = engine(&settings, env)?;
        let topology = NodeTopology::stored(engine.as_ref(), crate::features::capabilities(env))?;
        let members = Vec::from_iter(
            topology
                .iter()
                .flat_map(|topology| topology.members.values()),
        );
        if !matches!(members[..], [only] if !only.ephemeral) {
            engine.close()?;
            return Err(Error::invalid(
                "the directory belongs to a member of a cluster, and no process runs it. Its copy alone may be out of \
                 date: start the member, or reach another one with --path or --connect",
            ));
        }
        self.node = Some(open_on(engine, settings, Env::system(env.handle().clone())?).await?);
        self.place = self.present_place();
        Ok(())
    }
}

/// Whether a visitor runs the node of a directory, or has lately tried to.
pub(super) fn may_have_visitor(directory: &Path) -> bool {
    directory.join(VISITOR).exists()
}

/// Tells a visitor to give way. Returns whether there may be one.
pub(crate) fn dismiss_visitor(directory: &Path) -> bool {
    std::fs::remove_file(directory.join(VISITOR)).is_ok()
}

/// Opens the engine of an application. If a visitor has it, this waits until that has given way.
pub(crate) async fn engine_after_visitors(
    settings: &Settings,
    env: &Env,
) -> Result<Arc<dyn Engine>> {
    let mut deadline = None;
    loop {
        let opened = engine(settings, env);
        if !opened
            .as_ref()
            .is_err_and(|error| error.kind() == ErrorKind::Locked)
        {
            return opened;
        }
        if settings.path.as_deref().is_some_and(dismiss_visitor) {
            deadline.get_or_insert_with(|| env.deadline(YIELD_TIME * 6));
        }
        if deadline.is_none_or(ringkeep_base::Deadline::passed) {
            return opened;
        }
        env.sleep(PAUSE).await;
    }
}
