//! Opens the store that the environment variables describe, so that one program runs on a laptop and in production.

use std::path::Path;

use ringkeep_store::remote::ConnectOptions;

use crate::{Attached, Client, Env, Node, Result, Settings, Store, Variables};

/// The node or the client that the variables `RINGKEEP_*` describe.
#[derive(Clone, Debug)]
pub enum StoreSettings {
    /// A single node, or a member if there are seeds.
    Node(Box<Settings>),
    /// A client, because `RINGKEEP_CONNECT` is set.
    Client(Box<ConnectOptions>),
}

impl StoreSettings {
    /// Reads the variables. `path` is the data directory of a node, unless `RINGKEEP_PATH` names another one.
    ///
    /// # Errors
    /// `InvalidArgument` for unknown variables and invalid values, and for an ephemeral node without
    /// `RINGKEEP_ARCHIVE`. The value `none` accepts the risk.
    pub fn new(path: Option<&Path>, variables: &Variables) -> Result<Self> {
        Ok(match variables.get("connect") {
            Some(uri) => Self::Client(Box::new(
                ConnectOptions::parse(uri)?.with_variables(variables)?,
            )),
            None => Self::Node(Box::new(variables.node_settings(path)?)),
        })
    }

    /// Opens the node, or connects the client. Waits until an ephemeral node is ready, unless `wait_for_ready` is off.
    ///
    /// # Errors
    /// The same as for [`Node::open`], [`Attached::open`] and [`Client::connect`]. `InvalidArgument` if the name in
    /// the seeds does not list an ephemeral node for a minute, or if a shell swallows its SIGTERM.
    pub async fn open(self, env: Env) -> Result<Store> {
        if let Self::Node(settings) = &self {
            ringkeep_node::check_reached_by_sigterm(settings)?;
        }
        let store = match self {
            Self::Node(settings) if settings.attach => {
                Attached::open(*settings, env).await?.store().clone()
            }
            Self::Node(settings) => Node::open(*settings, env).await?.store().clone(),
            Self::Client(options) => Client::connect_by(*options, env).await?.store().clone(),
        };
        store.ready_once().await?;
        Ok(store)
    }
}

/// Opens the store that the variables `RINGKEEP_*` describe. Without any, it is a single node. With
/// `RINGKEEP_SEEDS` it is a member that listens on port 7400, and with `RINGKEEP_CONNECT` a client. All processes
/// that give the same `path` share one node.
///
/// With `RINGKEEP_EPHEMERAL`, it returns once the replica is ready, so that an old one may stop. Dropping the future
/// ends the wait, and keeps what was copied.
///
/// # Errors
/// The same as for [`StoreSettings::new`] and [`StoreSettings::open`].
pub async fn from_env(path: Option<&Path>, env: Env) -> Result<Store> {
    let settings = StoreSettings::new(path, &Variables::new(std::env::vars_os()));
    settings
        .map_err(|error| error.during("open"))?
        .open(env)
        .await
}
