//! The place of a node in its process and in the network. It outlasts the incarnations of an ephemeral node.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::life::{SetAside, SharedLife};
use crate::notice;
use crate::topology::own_address;
use ringkeep_archive::{Archive, Objects, open_objects};
use ringkeep_base::env::Env;
use ringkeep_base::error::Result;
use ringkeep_base::quota::Pool;
use ringkeep_base::settings::{Settings, check_bound};
use ringkeep_base::trusted::TrustedClock;
use ringkeep_peers::Peers;
use ringkeep_wire::{Listener, Transport};

/// Pause between attempts to find this node's own address.
const ADDRESS_PAUSE: Duration = Duration::from_millis(250);

/// The parts that all incarnations of a node share.
#[derive(Clone, Debug)]
pub(crate) struct Host {
    pub(crate) env: Env,
    pub(crate) settings: Settings,
    pub(super) transport: Arc<dyn Transport>,
    pub(super) clock: Arc<TrustedClock>,
    pub(crate) pool: Arc<Pool>,
    pub(crate) archive: Option<Arc<Archive>>,
    pub(crate) set_aside: Arc<SetAside>,
    pub(crate) life: Arc<SharedLife>,
    /// The address for other nodes. Empty without a port, or while the seeds have no address.
    pub(crate) address: Arc<OnceLock<String>>,
    /// The address of the port.
    bound: Option<String>,
}

impl Host {
    /// Opens the port, and finds this node's address if possible.
    pub(super) async fn open(
        mut settings: Settings,
        env: Env,
        transport: Arc<dyn Transport>,
        objects: Option<Arc<dyn Objects>>,
        set_aside: Option<Arc<dyn Objects>>,
    ) -> Result<(Self, Option<Box<dyn Listener>>)> {
        if settings.ephemeral && settings.listen.is_none() {
            notice::warn("this ephemeral node has no seeds, so it is a cluster of its own");
        }
        let clock = TrustedClock::new(&env);
        // Without a port there are never peers to compare the clock with.
        let env = if settings.listen.is_some() {
            env.with_wall(Arc::clone(&clock) as _)
        } else {
            env
        };
        let archive = open_archive(&settings, &env, objects)?;
        let set_aside = SetAside::new(&env, &settings, archive.clone(), set_aside);
        let mut listener = None;
        let mut address = None;
        if let Some(listen) = &settings.listen {
            let bound = listener.insert(transport.listen(listen).await?).address();
            if settings.advertise.is_none() {
                check_bound(listen, &bound)?;
            }
            address = match (&settings.advertise, on_all_addresses(&bound)) {
                (Some(address), _) => Some(address.clone()),
                (None, None) => Some(bound),
                (None, Some(bound)) => {
                    let deadline = env.deadline(settings.connect_timeout());
                    // As `advertise`, it finds this node in a list that names each member.
                    settings.advertise =
                        own_address(transport.as_ref(), bound, &settings.seeds, deadline).await;
                    settings.advertise.clone()
                }
            };
        }
        let life = SharedLife::new(&env, &settings, address.as_deref());
        let address = Arc::new(address.map_or_else(OnceLock::new, OnceLock::from));
        let pool = Pool::new(&env, &settings);
        let bound = listener.as_ref().map(|port| port.address());
        Ok((
            Self {
                env,
                settings,
                transport,
                clock,
                pool,
                archive,
                set_aside,
                life,
                address,
                bound,
            },
            listener,
        ))
    }

    /// Opens the same port for the next incarnation.
    pub(crate) async fn listen_again(&self) -> Result<Option<Box<dyn Listener>>> {
        let Some(bound) = &self.bound else {
            return Ok(None);
        };
        self.transport.listen(bound).await.map(Some)
    }

    /// Looks for this node's address until it has one.
    pub(super) async fn find_address(self, peers: Arc<Peers>) {
        let Some(bound) = self.bound.as_deref().and_then(on_all_addresses) else {
            return;
        };
        while self.address.get().is_none() {
            let mut others = self.settings.seeds.clone();
            others.extend(
                peers
                    .addresses()
                    .into_iter()
                    .map(|(_, address)| address.to_string()),
            );
            let deadline = self.env.deadline(self.settings.timeout());
            match own_address(self.transport.as_ref(), bound, &others, deadline).await {
                Some(address) => drop(self.address.set(address)),
                None => self.env.sleep(ADDRESS_PAUSE).await,
            }
        }
    }
}

/// Opens the archive of the settings, if they have one. `objects` take the place of its URL.
fn open_archive(
    settings: &Settings,
    env: &Env,
    objects: Option<Arc<dyn Objects>>,
) -> Result<Option<Arc<Archive>>> {
    let Some(url) = &settings.archive else {
        return Ok(None);
    };
    let objects = match objects {
        Some(objects) => objects,
        None => open_objects(url, env)?,
    };
    let secret = settings.secret_of_archive();
    let memory_bytes = settings.memory().page;
    Ok(Some(Archive::new(
        env.clone(),
        objects,
        secret,
        memory_bytes,
    )))
}

fn on_all_addresses(bound: &str) -> Option<SocketAddr> {
    bound
        .parse()
        .ok()
        .filter(|bound: &SocketAddr| bound.ip().is_unspecified())
}
