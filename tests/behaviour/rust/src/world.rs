//! The environment of a case: its directory, stores, variables and saved contexts. `end` closes everything
//! that the case opened.

use std::collections::BTreeMap;

use bytes::Bytes;
use ringkeep::{Client, Node};
use ringkeep_base::Env;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::settings::Settings;
use ringkeep_store::{Bucket, ClusterEvents, Context, Lock, Store, Task, Version};
use ringkeep_testing::{Cluster, ClusterOptions};
use serde_json::{Map, Value};

use crate::UNTIL;
use crate::case::{Kind, Setup, Step};
use crate::waiting::Handles;

/// An open node or client.
pub(crate) enum Opened {
    Node(Node),
    Client(Client),
}

impl Opened {
    pub(crate) fn store(&self) -> &Store {
        match self {
            Self::Node(node) => node,
            Self::Client(client) => client,
        }
    }
}

/// The environment of a case.
pub(crate) struct World {
    stores: BTreeMap<String, Opened>,
    variables: BTreeMap<String, String>,
    contexts: BTreeMap<String, Context>,
    /// The version of each saved result that has one, and the fence of each lock.
    versions: BTreeMap<String, Version>,
    pub(crate) locks: BTreeMap<String, Lock>,
    pub(crate) handles: Handles,
    pub(crate) streams: BTreeMap<String, ClusterEvents>,
    pub(crate) tasks: BTreeMap<String, Task>,
    pub(crate) cluster: Option<Cluster>,
    _directory: tempfile::TempDir,
}

impl World {
    /// Creates the environment. Every error fails the case.
    pub(crate) async fn new(setup: &Setup) -> Result<Self, String> {
        let directory = tempfile::tempdir().map_err(|e| e.to_string())?;
        // Variables are inserted into JSON, in which the separator of Windows would begin an escape.
        let dir = directory.path().display().to_string().replace('\\', "/");
        let mut world = Self {
            stores: BTreeMap::new(),
            variables: BTreeMap::from([
                ("dir".to_owned(), dir),
                ("pid".to_owned(), std::process::id().to_string()),
            ]),
            contexts: BTreeMap::new(),
            versions: BTreeMap::new(),
            locks: BTreeMap::new(),
            handles: Handles::default(),
            streams: BTreeMap::new(),
            tasks: BTreeMap::new(),
            cluster: None,
            _directory: directory,
        };
        world
            .set_up(setup)
            .await
            .map_err(|error| format!("setup: {error:?}"))?;
        Ok(world)
    }

    async fn set_up(&mut self, setup: &Setup) -> Result<()> {
        match setup.store {
            Kind::None => return Ok(()),
            Kind::Memory => self.open("main", None, &setup.settings).await?,
            Kind::Durable => {
                self.open("main", Some("${dir}/main"), &setup.settings)
                    .await?;
            }
            Kind::Cluster => {
                let options = ClusterOptions {
                    size: setup.size,
                    n: setup.n,
                    ..ClusterOptions::patient()
                };
                let cluster = Cluster::start(options).await?;
                self.stores
                    .insert("main".to_owned(), Opened::Client(cluster.client().await?));
                self.cluster = Some(cluster);
                self.take_nodes();
            }
        }
        for opened in self.stores.values() {
            opened.store().ready(Some(UNTIL)).await?;
        }
        for bucket_settings in &setup.buckets {
            self.store("main")?
                .store()
                .create_bucket(bucket_settings.clone())
                .await?;
        }
        Ok(())
    }

    /// Registers the current nodes of the test cluster as `node0`, `node1` and so on.
    pub(crate) fn take_nodes(&mut self) {
        if let Some(cluster) = &self.cluster {
            for (index, node) in cluster.nodes().into_iter().enumerate() {
                // The handle of a killed node stays registered and returns errors.
                if let Some(node) = node {
                    self.stores
                        .insert(format!("node{index}"), Opened::Node(node));
                }
            }
        }
    }

    /// Opens a node with settings in the format of a settings file.
    pub(crate) async fn open(
        &mut self,
        name: &str,
        path: Option<&str>,
        settings: &Map<String, Value>,
    ) -> Result<()> {
        let text = self.expand(&Value::from(settings.clone()).to_string());
        let mut settings = Settings::from_json(&text)?;
        settings.path = path.map(|path| self.expand(path).into());
        let node = Node::open(settings, env()?).await?;
        self.stores.insert(name.to_owned(), Opened::Node(node));
        Ok(())
    }

    /// Connects a client.
    pub(crate) async fn connect(&mut self, name: &str, uri: &str) -> Result<()> {
        let client = Client::connect(&self.expand(uri), env()?).await?;
        self.stores.insert(name.to_owned(), Opened::Client(client));
        Ok(())
    }

    /// Returns a store by name.
    pub(crate) fn store(&self, name: &str) -> Result<&Opened> {
        self.stores
            .get(name)
            .ok_or_else(|| Error::invalid(format!("the case has no store {name:?}")))
    }

    /// Returns the address on which a node listens.
    pub(crate) fn address(&self, name: &str) -> Option<String> {
        match self.stores.get(name)? {
            Opened::Node(node) => node.address().map(str::to_owned),
            Opened::Client(_) => None,
        }
    }

    /// Returns the bucket of a step.
    pub(crate) fn bucket(&self, step: &Step) -> Result<Bucket> {
        let store = self.store(&step.store)?.store();
        Ok(step
            .bucket
            .as_deref()
            .map_or_else(|| store.default_bucket(), |name| store.bucket(name)))
    }

    /// Returns a saved context.
    pub(crate) fn context(&self, name: &str) -> Result<&Context, String> {
        self.contexts
            .get(name)
            .ok_or_else(|| format!("no context was saved as {name:?}"))
    }

    /// Saves a context.
    pub(crate) fn save_context(&mut self, name: &str, context: Context) {
        self.contexts.insert(name.to_owned(), context);
    }

    /// Returns a saved version, or the fence of a lock.
    pub(crate) fn version(&self, name: &str) -> Result<Version, String> {
        self.versions
            .get(name)
            .copied()
            .ok_or_else(|| format!("no version was saved as {name:?}"))
    }

    /// Saves a version, or the fence of a lock.
    pub(crate) fn save_version(&mut self, name: &str, version: Version) {
        self.versions.insert(name.to_owned(), version);
    }

    /// Sets a variable.
    pub(crate) fn set(&mut self, name: &str, value: String) {
        self.variables.insert(name.to_owned(), value);
    }

    /// Replaces each `${name}` by the value of that variable.
    pub(crate) fn expand(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (name, value) in &self.variables {
            text = text.replace(&format!("${{{name}}}"), value);
        }
        text
    }

    /// Closes all stores. Ignores errors, because a case may have closed or killed some of them.
    pub(crate) async fn end(self) {
        for opened in self.stores.values() {
            drop(opened.store().close(None).await);
        }
        if let Some(cluster) = self.cluster {
            drop(cluster.close().await);
        }
    }
}

/// An environment with real time, on the runner's runtime.
fn env() -> Result<Env> {
    Env::system(tokio::runtime::Handle::current())
}

/// Returns a copy of the context with its ninth byte changed.
pub(crate) fn forged(context: &Context) -> Context {
    let mut token = context.to_bytes().to_vec();
    if let Some(byte) = token.get_mut(8) {
        *byte ^= 1;
    }
    Context::from_bytes(Bytes::from(token))
}
