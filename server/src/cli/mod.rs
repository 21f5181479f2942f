//! The program `ringkeep` as a function, so that the packages of all languages can ship the same program.
//! Exit codes: 0 done, 1 the key is absent or a condition does not hold, 2 wrong usage or settings, 3 failed,
//! 4 failed without effect and may succeed later.

mod archive;
mod arguments;
mod backup;
mod buckets;
mod cluster;
mod completion;
mod demo;
mod directory;
mod duration;
mod errors;
mod keys;
mod lock;
mod notify;
mod options;
mod outcome;
mod output;
mod queues;
mod reference;
mod secrets;
mod serve;
mod settings;
mod shell;
mod tasks;
mod terminal;
mod wait;

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue};
use clap::{CommandFactory, FromArgMatches};
use ringkeep::{Client, Env, Error, Variables};
use ringkeep_base::settings::pem_text;
use ringkeep_store::{Replacement, remote};
use tokio::runtime::Builder;

use arguments::{
    Arguments, ClusterCommand, Command, KeyCommand, RingCommand, Tool, without_empty_variables,
};
use buckets::BucketCommand;
use options::ClientOptions;
use outcome::{Failure, Outcome};
use output::Output;

/// Exit code of an interrupted program, by shell convention.
const INTERRUPTED: u8 = 130;

/// Runs the program and returns its exit code. The first argument is the program's name.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> u8 {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    // If parsing fails, `--json` must still decide how the error is printed.
    let asks_json = arguments.iter().any(|argument| argument == "--json");
    let matches = without_empty_variables(Arguments::command()).try_get_matches_from(arguments);
    let (json, outcome) = match matches.and_then(|matches| Arguments::from_arg_matches(&matches)) {
        Ok(Arguments { command }) => (command.json(), start(command)),
        Err(error) => (asks_json, Err(with_grouped_command(error).into())),
    };
    match outcome {
        Ok(()) => 0,
        Err(failure) => {
            failure.tell(json);
            failure.exit_code()
        }
    }
}

/// Suggests `cluster leave` for `leave`, instead of a command with a similar name.
fn with_grouped_command(mut error: clap::Error) -> clap::Error {
    let Some(ContextValue::String(name)) = error.get(ContextKind::InvalidSubcommand) else {
        return error;
    };
    let mut commands = Vec::new();
    for group in Arguments::command().get_subcommands() {
        if group.find_subcommand(name).is_some() {
            commands.push(format!("{} {name}", group.get_name()));
        }
    }
    if !commands.is_empty() {
        error.insert(
            ContextKind::SuggestedSubcommand,
            ContextValue::Strings(commands),
        );
    }
    error
}

fn start(command: Command) -> Outcome {
    match command.directory() {
        Some(path) => directory::with_node(&path, command),
        None => carry_out(command),
    }
}

fn carry_out(command: Command) -> Outcome {
    match command {
        Command::Serve(serve) => serve::run(&serve),
        Command::Ring(command) => {
            // A single-threaded runtime, because starting threads would take longer than most commands.
            let mut runtime = Builder::new_current_thread();
            runtime.enable_all().build()?.block_on(async {
                let options = command.client();
                if let RingCommand::Wait(options) = &command {
                    // The node may not have started yet.
                    return wait::run(None, Output::new(options.json), options).await;
                }
                let client = command.connect(options).await?;
                let out = Output::new(options.json);
                let handles_interrupt = match &command {
                    RingCommand::Export(export) => keys::named_file(&export.file).is_some_and(Replacement::suits),
                    RingCommand::Buckets(buckets) => {
                        matches!(buckets.command, Some(BucketCommand::Clear { .. }))
                    }
                    _ => false,
                };
                tokio::select! {
                    biased;
                    // Handle Ctrl-C here: export must remove its temporary file, and clear must report its
                    // progress.
                    _ = ringkeep_platform::console::interrupted(), if handles_interrupt => Err(Failure::Reported(INTERRUPTED)),
                    outcome = ask(client, out, command) => outcome,
                }
            })
        }
        Command::Lock(lock) => lock::run(&lock),
        Command::Tools(Tool::Shell(options)) => shell::run(&options),
        Command::Tools(Tool::Demo(demo)) => demo::run(&demo),
        Command::Secret(common) => secrets::secret(&common),
        Command::Tools(Tool::Certs(certs)) => secrets::certs(&certs),
        Command::Tools(Tool::Token(token)) => secrets::token(&token),
        Command::Archive(archive) => archive::run(&archive),
        Command::Tools(Tool::Error(code)) => errors::explain(&code),
        Command::Tools(Tool::Settings(common)) => reference::print(&common),
        Command::Tools(Tool::Completions(asked)) => {
            let out = Output::new(asked.common.json);
            let mut script = Vec::new();
            clap_complete::generate(
                asked.shell,
                &mut Arguments::command(),
                "ringkeep",
                &mut script,
            );
            if out.json {
                return Ok(out.value(&String::from_utf8_lossy(&script))?);
            }
            Ok(out.bytes(&script)?)
        }
    }
}

/// Runs a command on a cluster.
async fn ask(client: Client, out: Output, command: RingCommand) -> Outcome {
    match command {
        RingCommand::Get(get) => keys::get(client, out, get).await,
        RingCommand::Put(put) => keys::put(client, out, put).await,
        RingCommand::Delete(delete) => keys::delete(client, out, delete).await,
        RingCommand::Keys(KeyCommand::Incr(incr)) => keys::incr(client, out, incr).await,
        RingCommand::Keys(KeyCommand::Append(append)) => keys::append(client, out, append).await,
        RingCommand::Keys(KeyCommand::Scan(scan)) => keys::scan(client, out, scan).await,
        RingCommand::Keys(KeyCommand::Watch(watch)) => keys::watch(client, out, watch).await,
        RingCommand::Keys(KeyCommand::Explain(key)) => cluster::explain(client, out, &key).await,
        RingCommand::Status(_) => cluster::status(client, out).await,
        RingCommand::Wait(options) => wait::run(Some(client), out, &options).await,
        RingCommand::Queues(queues) => queues::run(client, out, &queues).await,
        RingCommand::Buckets(buckets) => buckets::run(client, out, buckets).await,
        RingCommand::Export(export) => keys::export(client, out, &export).await,
        RingCommand::Import(import) => keys::import(client, out, &import).await,
        RingCommand::Cluster(command) => administer(client, out, command).await,
    }
}

async fn administer(client: Client, out: Output, command: ClusterCommand) -> Outcome {
    match command {
        ClusterCommand::Ring(ring) => cluster::ring(client, out, &ring).await,
        ClusterCommand::Events(events) => cluster::events(client, out, &events).await,
        ClusterCommand::Repair(repair) => {
            let patience = repair.client.timeout;
            tasks::follow(
                client.repair(repair.bucket.as_deref()).await?,
                out,
                patience,
            )
            .await
        }
        ClusterCommand::Alter(alter) => tasks::alter(&client, out, &alter).await,
        ClusterCommand::Leave(leave) => tasks::leave(client, out, leave).await,
        ClusterCommand::Remove(remove) => tasks::remove(&client, out, &remove).await,
        ClusterCommand::Recover(recover) => tasks::recover(&client, out, recover.yes).await,
        ClusterCommand::FinishUpgrade(_) => tasks::finish_upgrade(&client, out).await,

        ClusterCommand::Backup(asked) => backup::backup(client, out, asked).await,
        ClusterCommand::Restore(asked) => backup::restore(client, out, asked).await,
    }
}

/// The members that an application with these variables would join, or else a node on this machine.
fn default_uri(variables: &Variables) -> String {
    let seeds = variables.get("seeds").unwrap_or_default().split(',');
    let seeds: Vec<_> = seeds
        .map(str::trim)
        .filter(|seed| !seed.is_empty())
        .collect();
    if seeds.is_empty() {
        "ringkeep://127.0.0.1:7400".to_owned()
    } else {
        format!("ringkeep://{}", seeds.join(","))
    }
}

async fn connect(options: &ClientOptions) -> Result<Client, Error> {
    let env = Env::system(tokio::runtime::Handle::current())?;
    if let Some(path) = &options.path {
        return directory::connect(path, options.timeout, env).await;
    }
    let variables = Variables::new(std::env::vars_os());
    let uri = options
        .connect
        .clone()
        .unwrap_or_else(|| default_uri(&variables));
    let mut connect_options = remote::ConnectOptions::parse(&uri)?;
    let secrets = [
        ("token", "RINGKEEP_TOKEN", connect_options.token.is_some()),
        (
            "secret",
            "RINGKEEP_SECRET",
            connect_options.secret.is_some(),
        ),
        (
            "key",
            "RINGKEEP_TLS_KEY",
            connect_options
                .tls
                .key
                .as_deref()
                .and_then(pem_text)
                .is_some(),
        ),
    ];
    for (what, variable, is_given) in secrets {
        if is_given && variables.get("connect") != Some(&uri) {
            return Err(Error::invalid(format!(
                "other users of this machine can read a {what} in --connect: set {variable} instead"
            )));
        }
    }
    connect_options.defaults.timeout = options.timeout.or(connect_options.defaults.timeout);
    let connect_options = connect_options.with_variables(&variables)?;
    let is_guessed = options.connect.is_none() && variables.get("seeds").is_none();
    let advise = |error: Error| {
        if !is_guessed || !error.retryable() {
            return error;
        }
        let text = format!(
            "{}. For the store of an application, give its directory with --path",
            error.message()
        );
        Error::new(error.kind(), text)
    };
    Client::connect_by(connect_options, env)
        .await
        .map_err(|error| advise(error).during("connect"))
}
