//! `--path`: reaches the node of a data directory through its socket. If no process runs that node, this one does until
//! its command ends.

use std::path::Path;
use std::time::Duration;

use ringkeep::{Client, Env, Error, Node, Settings};
use ringkeep_node::attached::{socket_in, visit};
use tokio::runtime::Runtime;

use super::outcome::Outcome;

/// Runs a command while the directory has a node.
pub(super) fn with_node(directory: &Path, command: impl FnOnce() -> Outcome) -> Outcome {
    let runtime = Runtime::new()?;
    let env = Env::system(runtime.handle().clone())?;
    let node: Option<Node> = runtime.block_on(visit(directory, &env))?;
    let outcome = command();
    let closed = node.map_or(Ok(()), |node| runtime.block_on(node.close(None)));
    outcome.and(closed.map_err(Into::into))
}

/// A client of the node that runs in a directory.
pub(super) async fn connect(
    directory: &Path,
    timeout: Option<Duration>,
    env: Env,
) -> Result<Client, Error> {
    let socket = socket_in(directory)?;
    if !Path::new(&socket).exists() {
        let text = format!(
            "no process has {} open: start the application first",
            directory.display()
        );
        return Err(Error::invalid(text));
    }
    let mut settings = Settings::default();
    if let Some(timeout) = timeout {
        settings.timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        settings.validate()?;
    }
    let deadline = env.deadline(settings.timeout());
    let client = Client::at_socket(&socket, settings, env)?;
    client.status().await?;
    // A node without a cluster has no topology, but still a status.
    let _fetched = client.driver().refresh(deadline).await;
    Ok(client)
}
