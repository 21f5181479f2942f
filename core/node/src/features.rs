//! The parts of a node that depend on the Cargo feature `redis`: the collections and scripts of Redis.
//! The topology keeps nodes without them out of a cluster that has a Redis port.

use std::sync::Arc;

use ringkeep_base::{Capabilities, Env, Error};
use ringkeep_commands::collections::{Pages, anchor_owner};
use ringkeep_commands::{Call, Command, Done, Extension, Reply, ShardRules, View};
use ringkeep_ring::versions::ENABLE_REDIS;

/// How long a leader without the commands of Redis puts off freeing the pages of a collection.
const COLLECT_DELAY_MS: u64 = 3_600_000;

/// The capabilities of this node.
pub(crate) fn capabilities(env: &Env) -> Capabilities {
    let mut capabilities = env.capabilities();
    capabilities.redis &= cfg!(feature = "redis");
    capabilities
}

/// The extension with which the leaders of this node run the commands of Redis.
pub(crate) fn extension(env: &Env) -> Arc<dyn Extension> {
    if capabilities(env).redis {
        #[cfg(feature = "redis")]
        return Arc::new(ringkeep_redis::Redis::default());
    }
    Arc::new(WithoutRedis)
}

/// Refuses the commands of Redis.
#[derive(Debug)]
struct WithoutRedis;

impl Extension for WithoutRedis {
    fn run(&self, view: &mut dyn View, call: &Call, _shard: ShardRules<'_>) -> Done {
        if call.command == Command::Collect {
            return postpone_collect(view, call);
        }
        let text = format!("the key's leader was built without Redis commands: {ENABLE_REDIS}");
        Err(Error::invalid(text).into())
    }
}

/// Leaves the pages of a collection to a later leader. A restored backup can contain such pages, and an error here
/// would keep the expired values of the shard from being deleted.
fn postpone_collect(view: &mut dyn View, call: &Call) -> Done {
    let (pages, number) = Pages::of_anchor(call.key())?;
    if let Some(anchor) = view.get(call.key())? {
        let due_ms = view.now_ms() + COLLECT_DELAY_MS;
        pages.put_anchor(view, number, due_ms, &anchor_owner(&anchor.value))?;
    }
    Ok(Reply::Ok)
}
