//! Commands that describe the server: `INFO`, `CONFIG GET` and `COMMAND`.

use std::fmt::Write;

use super::command::{self, COMMANDS, Command, Keys};
use super::glob;
use super::help::{self, other_subcommand};
use super::reply::Reply;
use super::request::Request;
use super::session::{REDIS_VERSION, Session};

/// Redis settings that clients and tools query, with the values that apply here.
const CONFIG: [(&str, &str); 7] = [
    ("appendonly", "no"),
    ("cluster-enabled", "no"),
    ("maxmemory", "0"),
    ("maxmemory-policy", "noeviction"),
    ("proto-max-bulk-len", "16777216"),
    ("save", ""),
    ("timeout", "0"),
];

pub(super) fn config(session: &mut Session, request: &Request) -> Reply {
    let subcommand = request
        .get(1)
        .map(|name| name.to_ascii_lowercase())
        .unwrap_or_default();
    match (subcommand.as_slice(), request.get(2..).unwrap_or_default()) {
        (b"get", []) => Reply::wrong_arity("config|get"),
        (b"get", patterns) => {
            // Limit all patterns together: they are matched synchronously, and this thread serves other
            // clients too.
            if let Err(refusal) = glob::check(&patterns.concat()) {
                return refusal;
            }
            let patterns: Vec<_> = patterns
                .iter()
                .map(|pattern| pattern.to_ascii_lowercase())
                .collect();
            let wanted = |name: &str| {
                patterns
                    .iter()
                    .any(|pattern| glob::matches(pattern, name.as_bytes()))
            };
            let databases = session.shared.buckets.len().to_string();
            let found = CONFIG
                .into_iter()
                .chain([("databases", &*databases)])
                .filter(|(name, _)| wanted(name));
            Reply::Map(
                found
                    .map(|(name, value)| (Reply::bulk(name), Reply::bulk(value)))
                    .collect(),
            )
        }
        (b"set", _) => {
            Reply::error("CONFIG SET is refused: a node's settings are given to `ringkeep serve`")
        }
        _ => other_subcommand("CONFIG", help::CONFIG, request),
    }
}

pub(super) fn info(session: &mut Session, request: &Request) -> Reply {
    let wants_all = request.len() == 1;
    let wanted: Vec<_> = request
        .iter()
        .skip(1)
        .map(|name| name.to_ascii_lowercase())
        .collect();
    let everything =
        |name: &Vec<u8>| matches!(name.as_slice(), b"all" | b"default" | b"everything");
    let mut text = String::new();
    for (name, lines) in session.shared.sections() {
        let named =
            |wanted: &Vec<u8>| wanted.eq_ignore_ascii_case(name.as_bytes()) || everything(wanted);
        if wants_all || wanted.iter().any(named) {
            let space = if text.is_empty() { "" } else { "\r\n" };
            // Writing to a string cannot fail.
            let _written = write!(text, "{space}# {name}\r\n");
            for (key, value) in lines {
                let _written = write!(text, "{key}:{value}\r\n");
            }
        }
    }
    Reply::Text(text)
}

/// The constant lines of the `Server` section.
pub(super) fn server_lines() -> Vec<(&'static str, String)> {
    vec![
        ("redis_version", REDIS_VERSION.to_owned()),
        ("redis_mode", "standalone".to_owned()),
        ("ringkeep_version", env!("CARGO_PKG_VERSION").to_owned()),
        ("os", std::env::consts::OS.to_owned()),
        ("arch_bits", usize::BITS.to_string()),
        ("process_id", std::process::id().to_string()),
    ]
}

pub(super) fn command(_: &mut Session, request: &Request) -> Reply {
    let subcommand = request.get(1).map(|name| name.to_ascii_lowercase());
    let names = request.get(2..).unwrap_or_default();
    let chosen = || names.iter().map(|name| command::find(name));
    match subcommand.as_deref() {
        None => Reply::Array(COMMANDS.iter().map(described).collect()),
        Some(b"count") if names.is_empty() => Reply::count(COMMANDS.len()),
        Some(b"list") if names.is_empty() => Reply::Array(
            COMMANDS
                .iter()
                .map(|command| Reply::bulk(command.name))
                .collect(),
        ),
        Some(b"info") if names.is_empty() => Reply::Array(COMMANDS.iter().map(described).collect()),
        Some(b"info") => Reply::Array(
            chosen()
                .map(|known| known.map_or(Reply::Null, described))
                .collect(),
        ),
        Some(b"docs") if names.is_empty() => Reply::Map(COMMANDS.iter().map(documented).collect()),
        Some(b"docs") => Reply::Map(chosen().flatten().map(documented).collect()),
        Some(b"getkeys") if names.len() < 2 => Reply::wrong_arity("command|getkeys"),
        Some(b"getkeys") => keys_of(names),
        _ => other_subcommand("COMMAND", help::COMMAND, request),
    }
}

fn keys_of(request: &[bytes::Bytes]) -> Reply {
    let request = Request::from(request);
    let Some(command) = request.first().and_then(|name| command::find(name)) else {
        return Reply::error("Invalid command specified");
    };
    if !command.takes(request.len()) {
        return Reply::error("Invalid number of arguments specified for command");
    }
    let keys: Vec<_> = command
        .keys_of(&request)
        .map(|key| Reply::Bulk(key.clone()))
        .collect();
    if keys.is_empty() {
        return Reply::error("The command has no key arguments");
    }
    Reply::Array(keys)
}

fn documented(command: &Command) -> (Reply, Reply) {
    let docs = Reply::map([
        ("summary", Reply::bulk(command.summary)),
        ("group", Reply::bulk(command.group)),
    ]);
    (Reply::bulk(command.name), docs)
}

/// The ten fields by which Redis describes a command.
fn described(command: &Command) -> Reply {
    let (first, last, step) = match command.keys {
        Keys::None | Keys::Everything | Keys::Counted | Keys::LaterCounted | Keys::Streams => {
            (0, 0, 0)
        }
        Keys::First | Keys::FirstAndCounted => (1, 1, 1),
        Keys::FirstTwo => (1, 2, 1),
        Keys::AllButFirst => (2, -1, 1),
        Keys::AllButLast => (1, -2, 1),
        Keys::All => (1, -1, 1),
        Keys::Pairs => (1, -1, 2),
    };
    let flags = command.flags.split_whitespace();
    let none = || Reply::Array(Vec::new());
    Reply::Array(vec![
        Reply::bulk(command.name),
        Reply::Integer(command.arity),
        Reply::Set(flags.map(Reply::simple).collect()),
        Reply::Integer(first),
        Reply::Integer(last),
        Reply::Integer(step),
        Reply::Set(Vec::new()),
        none(),
        none(),
        none(),
    ])
}
