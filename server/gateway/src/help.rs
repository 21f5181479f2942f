//! The `HELP` texts of commands with subcommands, mostly taken from Redis, and the error
//! for unknown subcommands.

use super::reply::Reply;
use super::request::Request;

pub(super) const CLIENT: &[&str] = &[
    "CLIENT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "GETNAME",
    "    Return the name of the current connection.",
    "ID",
    "    Return the ID of the current connection.",
    "INFO",
    "    Return information about the current client connection.",
    "LIST",
    "    Return information about the connections of this client to this node.",
    "SETINFO <option> <value>",
    "    Accept the name and version of a client library, and ignore them.",
    "SETNAME <name>",
    "    Assign the name <name> to the current connection.",
];

pub(super) const CLUSTER: &[&str] = &[
    "CLUSTER <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "INFO",
    "    Return information about the cluster.",
    "KEYSLOT <key>",
    "    Return the hash slot for <key>.",
    "MYID",
    "    Return the node id.",
    "NODES",
    "    Return the nodes, each with its slots, as lines of text.",
    "SHARDS",
    "    Return information about slot range mappings and the nodes associated with them.",
    "SLOTS",
    "    Return information about slots range mappings.",
];

pub(super) const COMMAND: &[&str] = &[
    "COMMAND <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "(no subcommand)",
    "    Return details about all commands.",
    "COUNT",
    "    Return the total number of commands.",
    "DOCS [<command-name> ...]",
    "    Return documentation details about the commands, or about all.",
    "GETKEYS <full-command>",
    "    Return the keys from a full command.",
    "INFO [<command-name> ...]",
    "    Return details about the commands, or about all.",
    "LIST",
    "    Return a list of all commands.",
];

pub(super) const CONFIG: &[&str] = &[
    "CONFIG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "GET <pattern>",
    "    Return parameters matching the glob-like <pattern> and their values.",
];

pub(super) const PUBSUB: &[&str] = &[
    "PUBSUB <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CHANNELS [<pattern>]",
    "    List the channels that have subscribers on this node.",
    "NUMPAT",
    "    Count the patterns that have subscribers on this node.",
    "NUMSUB [<channel> ...]",
    "    Count the subscribers of channels on all nodes.",
];

pub(super) const SCRIPT: &[&str] = &[
    "SCRIPT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "EXISTS <sha1> [<sha1> ...]",
    "    Say which of these scripts this node knows.",
    "FLUSH [ASYNC|SYNC]",
    "    Let this node forget all scripts.",
    "KILL",
    "    Do nothing: a script ends at its limits.",
    "LOAD <script>",
    "    Let this node remember a script, and return its hash.",
];

/// Handles `HELP` and unknown subcommands of a command.
pub(super) fn other_subcommand(command: &str, known: &[&'static str], request: &Request) -> Reply {
    let name = request
        .get(1)
        .map(|name| name.get(..128).unwrap_or(name))
        .unwrap_or_default();
    if !name.eq_ignore_ascii_case(b"help") {
        let name = String::from_utf8_lossy(name);
        return Reply::error(format!("unknown subcommand '{name}'. Try {command} HELP."));
    }
    if request.len() > 2 {
        return Reply::wrong_arity(&format!("{}|help", command.to_ascii_lowercase()));
    }
    let last = ["HELP", "    Prints this help."];
    Reply::Array(
        known
            .iter()
            .copied()
            .chain(last)
            .map(Reply::simple)
            .collect(),
    )
}
