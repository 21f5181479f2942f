//! The dependencies that the parts of a node share.

use std::sync::{Arc, OnceLock, Weak};

use super::identity::Identity;
use super::serving::Serving;
use crate::NodeCore;
use crate::archive::ArchiveStatus;
use crate::health::NodeClock;
use crate::life::{Incarnation, SetAside, SharedLife};
use ringkeep_base::env::Env;
use ringkeep_base::events::Events;
use ringkeep_base::settings::Settings;
use ringkeep_engines::{Rejections, Sessions};
use ringkeep_peers::Peers;
use ringkeep_storage::Engine;

/// The dependencies from which a node's parts are built. Each part keeps those that it needs.
#[derive(Clone)]
pub(crate) struct NodeContext {
    pub(crate) core: Weak<NodeCore>,
    pub(crate) env: Env,
    pub(crate) settings: Arc<Settings>,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) identity: Identity,
    pub(crate) incarnation: Incarnation,
    pub(crate) life: Arc<SharedLife>,
    pub(crate) set_aside: Arc<SetAside>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) events: Arc<Events>,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) rejections: Arc<Rejections>,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) archive_status: Arc<ArchiveStatus>,
    /// The address for other nodes. Set once this node listens.
    pub(crate) address: Arc<OnceLock<String>>,
    /// Set once this node is a member.
    pub(crate) serving: Arc<OnceLock<Serving>>,
}
