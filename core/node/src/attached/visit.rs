//! Lets the program reach a data directory. If no process has that open, the program runs its node for a while. It lacks
//! the settings of the application, so it never runs a member of a larger cluster, and never creates a store.

use std::path::Path;

use super::{ARCHIVE, FAILURE_PAUSE, socket_in};
use crate::Node;
use crate::lifecycle::engine;
use crate::topology::NodeTopology;
use ringkeep_base::env::Env;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::settings::Settings;

/// Returns once a node listens at the socket of a directory. If that runs in this process, the caller must close it.
///
/// # Errors
/// `InvalidArgument` if the directory has no store, or that of a stopped member. Otherwise as for `Node::open`.
pub async fn visit(directory: &Path, env: &Env) -> Result<Option<Node>> {
    if !directory
        .join("FORMAT")
        .try_exists()
        .map_err(|error| Error::io(directory.display(), error))?
    {
        let text = format!(
            "{} is no data directory: give the path that the application opens",
            directory.display()
        );
        return Err(Error::invalid(text));
    }
    let socket = socket_in(directory)?;
    let settings = Settings {
        path: Some(directory.to_owned()),
        ..Settings::default()
    };
    let deadline = env.deadline(settings.timeout());
    while ringkeep_platform::local::connect(Path::new(&socket))
        .await
        .is_err()
    {
        match open_alone(settings.clone().sized_for_machine(), env).await {
            Ok(node) => {
                // A process with an archive then warns if it attaches.
                let _absent = std::fs::remove_file(directory.join(ARCHIVE));
                return Ok(Some(node));
            }
            Err(error) if error.kind() == ErrorKind::Locked && !deadline.passed() => {
                env.sleep(FAILURE_PAUSE).await;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

async fn open_alone(settings: Settings, env: &Env) -> Result<Node> {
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
    crate::lifecycle::open_on(engine, settings, Env::system(env.handle().clone())?).await
}
