//! `ringkeep tools shell`: runs cluster commands line by line over one connection. Without a terminal, lines are
//! read from a pipe and the first error ends the shell. A missing key is not an error.

use std::io::{self, IsTerminal};
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use ringkeep::Client;
use ringkeep_store::Replacement;
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{CompletionType, Config, Editor};
use tokio::runtime::Builder;

use super::arguments::{ClusterCommand, KeyCommand, RingCommand, without_empty_variables};
use super::completion::Completion;
use super::keys::named_file;
use super::options::ClientOptions;
use super::outcome::{Failure, Outcome};
use super::output::{Output, complain};
use super::{ask, connect};

const PROMPT: &str = "ringkeep> ";
/// History file in the home directory. Only its owner can read it, because lines may contain values.
const HISTORY: &str = ".ringkeep_history";

/// One line of the shell: a command without the program's name.
#[derive(Debug, Parser)]
#[command(multicall = true)]
struct Line {
    #[command(subcommand)]
    input: Input,
}

#[derive(Debug, Subcommand)]
enum Input {
    #[command(flatten)]
    Ring(Box<RingCommand>),
    /// Exit the shell, like Ctrl-D.
    #[command(alias = "quit")]
    Exit,
}

pub(super) fn run(options: &ClientOptions) -> Outcome {
    // One worker thread keeps the connections alive while the user types.
    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    let client = runtime.block_on(connect(options))?;
    let config = Config::builder()
        .completion_type(CompletionType::List)
        .history_ignore_space(true)
        .auto_add_history(true)
        .build();
    let mut editor = Editor::<Completion, FileHistory>::with_config(config).map_err(fault)?;
    editor.set_helper(Some(Completion::new(
        Line::command(),
        client.clone(),
        runtime.handle().clone(),
    )));
    let is_interactive = io::stdin().is_terminal();
    let history = if is_interactive {
        std::env::home_dir().map(|home| home.join(HISTORY))
    } else {
        None
    };
    if let Some(history) = &history {
        // The file does not exist yet when the shell is used for the first time.
        let _loaded = editor.load_history(history);
        greet(&client)?;
    }
    loop {
        let line = match editor.readline(PROMPT) {
            Ok(line) => line,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => return Ok(()),
            Err(error) => return Err(fault(error).into()),
        };
        remember(&mut editor, history.as_ref());
        let ended = runtime.block_on(async {
            tokio::select! {
                biased;
                // In a terminal, Ctrl-C cancels only the running command. In a script, it ends the shell.
                _ = ringkeep_platform::console::interrupted(), if is_interactive => Ok(false),
                ended = carry_out(&line, &client, options) => ended,
            }
        });
        match ended {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(Failure::Absent) if is_interactive => complain("no such key"),
            Err(Failure::Absent) => {}
            Err(failure) if is_interactive => failure.tell(options.json),
            Err(failure) => return Err(failure),
        }
    }
}

fn fault(error: ReadlineError) -> io::Error {
    match error {
        ReadlineError::Io(error) => error,
        other => io::Error::other(other),
    }
}

fn greet(client: &Client) -> io::Result<()> {
    let members = client
        .topology()
        .map_or(0, |topology| topology.members.len());
    Output::new(false).line(format!(
        "a cluster of {members}: Tab completes, `help` lists the commands, Ctrl-D ends"
    ))
}

/// Saves the history after each line, so that closing the terminal loses nothing.
fn remember(editor: &mut Editor<Completion, FileHistory>, history: Option<&PathBuf>) {
    if let Some(history) = history {
        // Without a writable home directory there is no history.
        let _kept = editor.append_history(history);
    }
}

/// Runs a line. Returns whether it ends the shell.
async fn carry_out(line: &str, client: &Client, options: &ClientOptions) -> Result<bool, Failure> {
    let words = shlex::split(line)
        .ok_or_else(|| Failure::Usage(vec!["a closing quote is missing: add it".to_owned()]))?;
    if words.is_empty() {
        return Ok(false);
    }
    let matches = without_empty_variables(Line::command()).try_get_matches_from(words)?;
    let command = match Line::from_arg_matches(&matches)?.input {
        Input::Exit => return Ok(true),
        Input::Ring(command) => *command,
    };
    if let RingCommand::Cluster(ClusterCommand::Backup(_) | ClusterCommand::Restore(_)) = command {
        let text = "Ctrl-C could not stop this command here: run it outside the shell";
        return Err(Failure::Usage(vec![text.to_owned()]));
    }
    let reads_input = match &command {
        RingCommand::Put(put) => put.value.is_none(),
        RingCommand::Keys(KeyCommand::Append(append)) => append.value.is_none(),
        _ => false,
    };
    if reads_input {
        // Standard input contains the next commands, not data.
        return Err(Failure::Usage(vec![
            "in the shell, the value must be part of the line".to_owned(),
        ]));
    }
    // Ctrl-C could not interrupt the wait for a pipe.
    let lacks_file = match &command {
        RingCommand::Import(import) => !named_file(&import.file).is_some_and(Replacement::suits),
        RingCommand::Export(export) => !named_file(&export.file).is_none_or(Replacement::suits),
        _ => false,
    };
    if lacks_file {
        return Err(Failure::Usage(vec![
            "the shell cannot use this input or output: name a regular file".to_owned(),
        ]));
    }
    let own = own_options(&matches, command.client(), options);
    let out = Output::new(own.json);
    let same = own.connect == options.connect
        && own.path == options.path
        && own.timeout == options.timeout;
    let client = if same {
        client.clone()
    } else {
        command.connect(&own).await?
    };
    ask(client, out, command).await?;
    Ok(false)
}

/// Merges the options of a line with those of the shell. The line wins.
fn own_options(
    matches: &ArgMatches,
    given: &ClientOptions,
    shell: &ClientOptions,
) -> ClientOptions {
    let mut innermost = matches;
    while let Some((_, inner)) = innermost.subcommand() {
        innermost = inner;
    }
    let typed = |name: &str| innermost.value_source(name) == Some(ValueSource::CommandLine);
    ClientOptions {
        connect: if typed("connect") {
            given.connect.clone()
        } else {
            shell.connect.clone()
        },
        path: if given.path.is_some() || typed("connect") {
            given.path.clone()
        } else {
            shell.path.clone()
        },
        timeout: given.timeout.or(shell.timeout),
        json: given.json || shell.json,
    }
}
