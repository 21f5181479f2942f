//! Commands and options of the program. The doc comments of commands and arguments are the text of `--help`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};

use super::options::{ClientOptions, path};
use ringkeep::{Client, Env, Error};

use super::archive::{self, Archive, Moment};
use super::buckets::Buckets;
use super::duration;
use super::keys::{Append, Delete, Export, Get, Import, Incr, Put, Scan, Watch};
use super::lock::Lock;
use super::queues::Queues;
use super::tasks::{Alter, Leave, Remove};

/// Lets an empty variable count as not set.
pub(super) fn without_empty_variables(command: clap::Command) -> clap::Command {
    let unset = |argument: clap::Arg| match argument.get_env().and_then(std::env::var_os) {
        Some(value) if value.is_empty() => argument.env(None),
        _ => argument,
    };
    command
        .mut_args(unset)
        .mut_subcommands(without_empty_variables)
}

/// Replicated key-value store: runs a node, and sends commands to a cluster.
#[derive(Debug, Parser)]
#[command(
    name = "ringkeep",
    version,
    max_term_width = 110,
    disable_help_subcommand = true
)]
#[command(
    after_help = "Exit codes: 0 done, 1 the key is absent or a condition does not hold, 2 wrong usage or \
                  settings, 3 failed, 4 failed without effect and may succeed later."
)]
pub(super) struct Arguments {
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Run a node.
    Serve(Serve),
    #[command(flatten)]
    Ring(RingCommand),
    /// Run a command while holding a lock, like flock for the whole cluster.
    #[command(
        after_help = "Exit codes: that of the command, 3 if the lock was lost or the cluster cannot be \
                      reached, 4 if another process holds the lock, 126 or 127 if the command cannot be run."
    )]
    Lock(Lock),
    /// Print a new secret, which encrypts and authenticates the connections of a cluster.
    Secret(Common),
    /// Try a bucket, list or verify the points in time of an archive, or wait until all writes are archived.
    Archive(Archive),
    /// A shell, a demo, certificates, tokens, and help with errors and settings.
    #[command(subcommand)]
    Tools(Tool),
}

#[derive(Debug, Subcommand)]
pub(super) enum Tool {
    /// Start an interactive shell for cluster commands, with history and completion of commands, buckets and
    /// keys.
    Shell(ClientOptions),
    /// Run three nodes under load in this process; press keys to kill, disconnect and restore them.
    Demo(Demo),
    /// Create a test certificate authority and one certificate per role.
    Certs(Certs),
    /// Create a token for clients without a certificate, and print it.
    Token(Token),
    /// Explain an error and what to do about it.
    Error(ErrorCode),
    /// Print all settings of a node, with their defaults and trade-offs.
    Settings(Common),
    /// Print the completion script of a shell.
    Completions(Completions),
}

/// Commands for a cluster, from the command line or the interactive shell.
#[derive(Debug, Subcommand)]
pub(super) enum RingCommand {
    /// Print the value of a key.
    Get(Get),
    /// Store a value.
    Put(Put),
    /// Delete a key.
    Delete(Delete),
    /// Scan, watch, count up, append to and explain keys.
    #[command(subcommand)]
    Keys(KeyCommand),
    /// Show the members and the health of the cluster.
    Status(ClientOptions),
    /// Wait until the cluster is healthy. Any one of three replicas may then stop.
    Wait(ClientOptions),
    /// Back up, restore, repair and recover the cluster, and manage its members.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Show the length and the age of each queue. List, requeue and discard dead jobs.
    Queues(Queues),
    /// List, create, change, clear and drop buckets.
    Buckets(Buckets),
    /// Export a bucket as JSON lines.
    Export(Export),
    /// Import exported JSON lines into a bucket, as new writes.
    Import(Import),
}

#[derive(Debug, Subcommand)]
pub(super) enum KeyCommand {
    /// Print keys and values in key order.
    Scan(Scan),
    /// Print keys and values, and then their changes until interrupted.
    Watch(Watch),
    /// Add to a counter and print the sum.
    Incr(Incr),
    /// Append to a value.
    Append(Append),
    /// Show which nodes store a key, what each replica holds and what reads would return now.
    Explain(Explain),
}

#[derive(Debug, Subcommand)]
pub(super) enum ClusterCommand {
    /// Show the owners of each partition, and its leader in a strong bucket.
    Ring(Ring),
    /// Print cluster events until interrupted.
    Events(Events),
    /// Compare the replicas of eventual buckets and repair differences. Strong buckets need no repair.
    Repair(Repair),
    /// Change the capacity or location of a member.
    Alter(Alter),
    /// Move all data off a member, then remove it from the cluster.
    Leave(Leave),
    /// Remove a dead member permanently. Shows first which writes may be lost.
    Remove(Remove),
    /// Continue after a majority is lost permanently, and remove the ephemeral members that do not answer. Runs
    /// on the first member of --connect that answers. Shows first which writes may be lost.
    Recover(Recover),
    /// Use the formats of the new release now. It can then no longer be rolled back.
    FinishUpgrade(ClientOptions),
    /// Back up the whole cluster to a directory or a bucket.
    Backup(Backup),
    /// Load a backup, or a point in time of an archive.
    Restore(Restore),
}

impl Command {
    /// The directory whose node this command runs, unless another process does.
    pub(super) fn directory(&self) -> Option<PathBuf> {
        let client = match self {
            Self::Ring(RingCommand::Cluster(ClusterCommand::Leave(_)) | RingCommand::Wait(_)) => {
                return None;
            }
            Self::Ring(command) => command.client(),
            Self::Lock(Lock { client, .. }) | Self::Tools(Tool::Shell(client)) => client,
            _ => return None,
        };
        client.path.clone()
    }

    /// Whether the command makes a copy, which must not pass for complete if the data is damaged.
    pub(super) fn copies_keys(&self) -> bool {
        matches!(
            self,
            Self::Ring(RingCommand::Export(_) | RingCommand::Cluster(ClusterCommand::Backup(_)))
        )
    }

    /// Whether errors are printed as JSON.
    pub(super) fn json(&self) -> bool {
        match self {
            Self::Serve(serve) => serve.json,
            Self::Ring(command) => command.client().json,
            Self::Lock(Lock { client, .. })
            | Self::Archive(Archive { client, .. })
            | Self::Tools(Tool::Shell(client)) => client.json,
            Self::Tools(Tool::Demo(demo)) => demo.json,
            Self::Secret(common)
            | Self::Tools(
                Tool::Certs(Certs { common, .. })
                | Tool::Token(Token { common, .. })
                | Tool::Error(ErrorCode { common, .. })
                | Tool::Settings(common)
                | Tool::Completions(Completions { common, .. }),
            ) => common.json,
        }
    }
}

impl RingCommand {
    /// Connects for this command. If it repeats another one, that may have been applied, whatever happens now.
    pub(super) async fn connect(&self, options: &ClientOptions) -> Result<Client, Error> {
        if let Self::Cluster(
            ClusterCommand::Backup(Backup { target: place, .. })
            | ClusterCommand::Restore(Restore { source: place, .. }),
        ) = self
        {
            // A wrong URL is refused without a cluster.
            ringkeep_store::open_archive(
                place,
                None,
                &Env::system(tokio::runtime::Handle::current())?,
            )?;
        }
        let request = match self {
            Self::Put(Put { repeat, .. })
            | Self::Delete(Delete { repeat, .. })
            | Self::Keys(
                KeyCommand::Incr(Incr { repeat, .. }) | KeyCommand::Append(Append { repeat, .. }),
            ) => repeat.retry.clone(),
            _ => None,
        };
        let repeated = |error: Error| {
            error
                .maybe_applied_if(request.is_some())
                .with_request(request)
        };
        super::connect(options).await.map_err(repeated)
    }

    pub(super) fn client(&self) -> &ClientOptions {
        match self {
            Self::Get(Get { client, .. })
            | Self::Put(Put { client, .. })
            | Self::Delete(Delete { client, .. })
            | Self::Queues(Queues { client, .. })
            | Self::Buckets(Buckets { client, .. })
            | Self::Export(Export { client, .. })
            | Self::Import(Import { client, .. })
            | Self::Status(client)
            | Self::Wait(client)
            | Self::Keys(
                KeyCommand::Scan(Scan { client, .. })
                | KeyCommand::Watch(Watch { client, .. })
                | KeyCommand::Incr(Incr { client, .. })
                | KeyCommand::Append(Append { client, .. })
                | KeyCommand::Explain(Explain { client, .. }),
            )
            | Self::Cluster(
                ClusterCommand::Ring(Ring { client, .. })
                | ClusterCommand::Events(Events { client, .. })
                | ClusterCommand::Repair(Repair { client, .. })
                | ClusterCommand::Alter(Alter { client, .. })
                | ClusterCommand::Leave(Leave { client, .. })
                | ClusterCommand::Recover(Recover { client, .. })
                | ClusterCommand::Backup(Backup { client, .. })
                | ClusterCommand::Restore(Restore { client, .. })
                | ClusterCommand::FinishUpgrade(client),
            ) => client,
            Self::Cluster(ClusterCommand::Remove(remove)) => &remove.member.client,
        }
    }
}

#[derive(Args, Debug)]
pub(super) struct Serve {
    /// Settings file in TOML.
    #[arg(long, env = "RINGKEEP_CONFIG", value_name = "FILE", value_parser = path())]
    pub(super) config: Option<PathBuf>,
    /// Data directory. Without it, all data is kept in memory.
    #[arg(long, value_name = "DIR")]
    pub(super) path: Option<String>,
    /// Listen address for members and clients [default: 127.0.0.1:7400; with seeds and a secret, 0.0.0.0:7400].
    #[arg(long, value_name = "ADDRESS")]
    pub(super) listen: Option<String>,
    /// Addresses of members to join, separated by commas.
    #[arg(long, value_name = "ADDRESSES")]
    pub(super) seeds: Option<String>,
    /// Name of the cluster. Nodes and clients with another name are rejected.
    #[arg(long, value_name = "NAME")]
    pub(super) cluster_name: Option<String>,
    /// Create a new cluster in an empty directory.
    #[arg(long)]
    pub(super) create: bool,
    /// Location of the node: cloud/region/zone.
    #[arg(long, value_name = "PATH")]
    pub(super) location: Option<String>,
    /// Listen address for the Redis protocol, such as 127.0.0.1:6379.
    #[arg(long, value_name = "ADDRESS")]
    pub(super) redis: Option<String>,
    /// Listen address for the web dashboard and metrics, such as 127.0.0.1:7480.
    #[arg(long, value_name = "ADDRESS")]
    pub(super) admin: Option<String>,
    /// Allow unencrypted connections from other machines.
    #[arg(long)]
    pub(super) insecure: bool,
    /// Default time limit of requests, such as 500ms, 2s or 1m.
    #[arg(long, value_parser = duration::parse, value_name = "TIME")]
    pub(super) timeout: Option<Duration>,
    /// Any other setting. Can be given several times.
    #[arg(long, value_name = "NAME=VALUE")]
    pub(super) set: Vec<String>,
    /// Print log lines as JSON.
    #[arg(long)]
    pub(super) json: bool,
}

#[derive(Args, Debug)]
pub(super) struct Explain {
    /// Key to explain.
    pub(super) key: String,
    /// Bucket name.
    #[arg(short, long, default_value = "default")]
    pub(super) bucket: String,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

#[derive(Args, Debug)]
pub(super) struct Ring {
    /// Bucket name.
    #[arg(short, long, default_value = "default")]
    pub(super) bucket: String,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

#[derive(Args, Debug)]
pub(super) struct Events {
    /// Exit after this number of events.
    #[arg(long)]
    pub(super) limit: Option<u64>,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

#[derive(Args, Debug)]
pub(super) struct Repair {
    /// Repair only this eventual bucket.
    pub(super) bucket: Option<String>,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

#[derive(Args, Debug)]
pub(super) struct Recover {
    /// Do not ask after showing the plan.
    #[arg(short, long)]
    pub(super) yes: bool,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

#[derive(Args, Debug)]
pub(super) struct Demo {
    /// Exit after this time.
    #[arg(long, value_parser = duration::parse, value_name = "TIME")]
    pub(super) timeout: Option<Duration>,
    /// Print JSON lines, and read the keys from standard input.
    #[arg(long)]
    pub(super) json: bool,
}

#[derive(Args, Debug)]
pub(super) struct Certs {
    /// Output directory.
    #[arg(value_parser = path())]
    pub(super) directory: PathBuf,
    /// Create a certificate for this member only, with the existing authority.
    #[arg(long, value_name = "ID")]
    pub(super) node: Option<String>,
    #[command(flatten)]
    pub(super) common: Common,
}

#[derive(Args, Debug)]
pub(super) struct ErrorCode {
    /// Error code, such as TIMEOUT, RINGKEEP_TIMEOUT or RK_TIMEOUT. Without it, all codes are listed.
    pub(super) code: Option<String>,
    #[command(flatten)]
    pub(super) common: Common,
}

#[derive(Args, Debug)]
pub(super) struct Completions {
    /// Name of the shell.
    pub(super) shell: clap_complete::Shell,
    #[command(flatten)]
    pub(super) common: Common,
}

/// Options of commands that need no node.
#[derive(Args, Debug)]
pub(super) struct Common {
    /// Print JSON.
    #[arg(long)]
    pub(super) json: bool,
    /// Accepted for consistency; this command never waits.
    #[arg(long, value_parser = duration::parse, value_name = "TIME")]
    timeout: Option<Duration>,
}

#[derive(Args, Debug)]
pub(super) struct Token {
    /// Name of the token, for the token file and the audit log.
    pub(super) name: String,
    /// Token file of the nodes (setting tls.tokens).
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub(super) file: PathBuf,
    /// Role of the token.
    #[arg(long, value_parser = ["reader", "writer", "admin"])]
    pub(super) role: String,
    /// Restrict the token to this bucket. Can be given several times.
    #[arg(short, long)]
    pub(super) bucket: Vec<String>,
    #[command(flatten)]
    pub(super) common: Common,
}

#[derive(Args, Debug)]
pub(super) struct Backup {
    /// A new directory, or a URL such as s3://bucket/monday. The backup is encrypted with RINGKEEP_ARCHIVE_SECRET, or
    /// else with the secret of the cluster.
    #[arg(value_name = "DIRECTORY|URL")]
    pub(super) target: String,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

#[derive(Args, Debug)]
pub(super) struct Restore {
    /// The backup or the archive. Its secret is RINGKEEP_ARCHIVE_SECRET, or else that of the cluster.
    #[arg(
        value_name = "DIRECTORY|URL",
        env = "RINGKEEP_ARCHIVE",
        hide_env_values = true
    )]
    pub(super) source: String,
    /// Load the archive as it was at this time: 2026-03-01T14:05:00Z, or 10m for ten minutes ago. By default its
    /// newest point.
    #[arg(long, value_name = "TIME", value_parser = archive::moment)]
    pub(super) at: Option<Moment>,
    /// Load only this bucket. By default all, or with --prefix or --into the default bucket.
    #[arg(short, long, value_name = "NAME")]
    pub(super) bucket: Option<String>,
    /// Load only the keys and queues whose names begin with this.
    #[arg(long, value_name = "TEXT")]
    pub(super) prefix: Option<String>,
    /// Load the bucket under this name, beside its present data.
    #[arg(long, value_name = "BUCKET")]
    pub(super) into: Option<String>,
    /// Make the keys and queues equal to the point: overwrite those that differ, and delete those that it lacks.
    #[arg(long)]
    pub(super) replace: bool,
    /// Change nothing, but count what would change.
    #[arg(long)]
    pub(super) dry_run: bool,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

#[cfg(test)]
mod tests;
