//! Founds a cluster: this node as its first member, or as one of the founders in a common seed list.

use xxhash_rust::xxh3::xxh3_64;

use ringkeep_base::env::Env;
use ringkeep_base::error::Result;
use ringkeep_base::ids::{ClusterId, Epoch, NodeNumber};
use ringkeep_base::settings::Settings;
use ringkeep_membership::Founders;
use ringkeep_ring::bucket::BUCKET_DEFAULT;
use ringkeep_ring::{BucketSettings, Location, Member, Replicas, Topology};

/// The nodes that found a cluster together.
#[derive(Default, Debug)]
pub(crate) struct FirstMembers {
    pub(crate) members: Vec<Member>,
    /// Whether one of them has the setting `archive`. The cluster must then not start empty without a look at it.
    pub(crate) has_archive: bool,
}

/// Creates the first topology of a new cluster. Without a port no node can join later, so it is sealed.
pub(crate) fn first_topology(
    env: &Env,
    settings: &Settings,
    founders: FirstMembers,
    sealed: bool,
) -> Result<Topology> {
    let mut cluster = [0; 16];
    let mut key = [0; 16];
    for bytes in [&mut cluster, &mut key] {
        let (low, high) = bytes.split_at_mut(8);
        low.copy_from_slice(&env.random().to_le_bytes());
        high.copy_from_slice(&env.random().to_le_bytes());
    }
    let first = Topology::found(
        ClusterId(cluster),
        key,
        settings.partitions,
        default_bucket(settings),
        founders.members,
        sealed,
    )?;
    Ok(Topology {
        opening: founders.has_archive,
        ..first
    })
}

fn default_bucket(settings: &Settings) -> BucketSettings {
    let n = u8::try_from(settings.n).unwrap_or(u8::MAX);
    BucketSettings {
        kind: settings.kind,
        ..BucketSettings::named(BUCKET_DEFAULT, Replicas::Count(n))
    }
}

/// Whether this node is an ephemeral member. A node without a port never is: it runs alone, and a deployment that later
/// finds its directory must not take that for its own.
pub(crate) fn is_ephemeral(settings: &Settings) -> bool {
    settings.ephemeral && settings.listen.is_some()
}

/// Describes this node as a member. The topology assigns its number.
pub(crate) fn member(env: &Env, settings: &Settings, id: &str) -> Result<Member> {
    Ok(Member {
        number: NodeNumber(0),
        id: id.to_owned(),
        location: Location::parse(&settings.location)?,
        capacity: settings.capacity,
        durable: settings.path.is_some(),
        capabilities: crate::features::capabilities(env),
        ephemeral: is_ephemeral(settings),
        is_learner: false,
        machine: if settings.ephemeral && !env.boot().is_empty() {
            xxh3_64(env.boot().as_bytes())
        } else {
            0
        },
        skipped: Epoch::default(),
    })
}

/// The cluster's founders, if this node is one of them. A replacement is none: its cluster exists already.
pub(crate) fn founders(settings: &Settings) -> Option<Founders> {
    if settings.replace.is_some() {
        return None;
    }
    let own = [&settings.listen, &settings.advertise]
        .into_iter()
        .flatten()
        .map(String::as_str);
    Founders::of(&settings.seeds, &own.collect::<Vec<_>>())
}
