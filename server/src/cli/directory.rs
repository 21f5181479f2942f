//! `--path`: reaches the node of a data directory through its socket. If no process runs that node, this one does until
//! its command ends.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ringkeep::{Client, Env, Error, ErrorKind, Settings, StoreSettings, Variables};
use ringkeep_base::latch::Latch;
use ringkeep_node::attached::{LastSettings, Visitor, socket_in};
use ringkeep_store::driver_of;
use ringkeep_surface::log::{self, LogLevel};
use tokio::runtime::Builder;

use super::arguments::Command;
use super::outcome::Outcome;
use super::output::complain;

const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Runs a command while the directory has a node.
pub(super) fn with_node(directory: &Path, command: Command) -> Outcome {
    // The node names damaged keys only once.
    log::forward(LogLevel::Error, |record| complain(&record.message))?;
    let outcome = visit(directory, command);
    log::stop_forwarding();
    outcome
}

fn visit(directory: &Path, command: Command) -> Outcome {
    let runtime = Builder::new_multi_thread()
        .on_thread_start(log::capture_this_thread)
        .enable_all()
        .build()?;
    let env = Env::system(runtime.handle().clone())?;
    let visitor = log::captured(|| runtime.block_on(Visitor::enter(directory, env)))?;
    let end = Arc::new(Latch::default());
    let ended = Arc::clone(&end);
    let staying = runtime.spawn(async move { visitor.stay(&ended).await });
    let needs_all_keys = command.copies_keys();
    let outcome = super::carry_out(command);
    end.set();
    let closed = runtime.block_on(staying).map_err(std::io::Error::from)?;
    match (outcome, closed) {
        (Ok(()), Err(error)) if needs_all_keys => Err(error.into()),
        (outcome, Err(error)) if error.kind() == ErrorKind::Corruption => {
            complain(error.message());
            outcome
        }
        (outcome, closed) => outcome.and(closed.map_err(Into::into)),
    }
}

/// A client of the node that runs in a directory.
pub(super) async fn connect(
    directory: &Path,
    timeout: Option<Duration>,
    env: Env,
) -> Result<Client, Error> {
    let socket = socket_in(directory)?;
    if !directory.join("FORMAT").exists() {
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
    // The node may just pass from one process to another.
    while driver_of(&client).refresh(deadline).await.is_err() {
        match client.status().await {
            // A node without a cluster has no topology, but still a status.
            Ok(status) if status.partitions == 0 || deadline.passed() => break,
            Err(error) if deadline.passed() => return Err(error),
            _ => client.env().sleep(RETRY_PAUSE).await,
        }
    }
    Ok(client)
}

/// Fails if the variables of this process name another archive than the node of the directory writes.
pub(super) fn check_archive(directory: &Path) -> Result<(), Error> {
    match StoreSettings::new(Some(directory), &Variables::new(std::env::vars_os())) {
        Ok(StoreSettings::Node(settings)) => {
            LastSettings::new(directory, &settings).check_archive()
        }
        _ => Ok(()),
    }
}
