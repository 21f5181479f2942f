//! Descriptions of all commands for the reply of `COMMAND`: group, flags as in Redis, and a summary.

use ringkeep_commands::Spec;

use super::command::{Command, Run};

/// The description of a command.
#[derive(Clone, Copy, Debug)]
pub(super) struct Docs {
    name: &'static str,
    pub(super) group: &'static str,
    /// Separated by spaces.
    pub(super) flags: &'static str,
    pub(super) summary: &'static str,
}

const fn docs(name: &'static str, group: &'static str, flags: &'static str, summary: &'static str) -> Docs {
    Docs { name, group, flags, summary }
}

/// Returns the description of a command.
pub(super) fn of(command: &Command) -> Option<Docs> {
    let Run::Keys(command) = command.run else {
        return DOCS.into_iter().find(|docs| docs.name == command.name);
    };
    let Spec { name, group, flags, summary, .. } = *command.spec();
    Some(Docs { name, group, flags, summary })
}

const SESSION: &str = "noscript loading stale fast no_auth allow_busy";
const TRANSACTION: &str = "noscript loading stale fast allow_busy";

/// The commands that the gateway runs itself.
const DOCS: [Docs; 26] = [
    docs("auth", "connection", SESSION, "Authenticates the connection."),
    docs("client", "connection", "", "Returns and changes properties of the connection."),
    docs("cluster", "cluster", "", "Describes the nodes and their hash slots."),
    docs("command", "server", "loading stale", "Describes the commands."),
    docs("config", "server", "", "Returns settings by their Redis names."),
    docs("dbsize", "server", "readonly fast", "Counts the keys by reading all of them."),
    docs("discard", "transactions", TRANSACTION, "Ends a transaction without running its commands."),
    docs("echo", "connection", "loading stale fast", "Returns its argument."),
    docs(
        "exec",
        "transactions",
        "noscript loading stale skip_slowlog",
        "Runs the commands of a transaction.",
    ),
    docs("flushall", "server", "write", "Deletes all keys, one by one."),
    docs("flushdb", "server", "write", "Deletes all keys, one by one."),
    docs("hello", "connection", SESSION, "Selects the protocol version, and can authenticate."),
    docs("info", "server", "loading stale", "Describes this node."),
    docs("multi", "transactions", TRANSACTION, "Begins a transaction."),
    docs("ping", "connection", "fast", "Returns PONG, or its argument."),
    docs("quit", "connection", SESSION, "Closes the connection."),
    docs("readonly", "cluster", "loading stale fast", "Does nothing: every node answers reads."),
    docs("readwrite", "cluster", "loading stale fast", "Does nothing: every node accepts writes."),
    docs("reset", "connection", SESSION, "Resets the connection to its initial state."),
    docs("ringkeep.read", "module", "readonly", "Returns all siblings of a key and their context."),
    docs("ringkeep.resolve", "module", "write", "Replaces siblings by one value."),
    docs("scan", "generic", "readonly", "Lists the keys page by page."),
    docs("select", "connection", "loading stale fast", "Selects database 0, the only one."),
    docs("time", "server", "loading stale fast", "Returns the time of this node."),
    docs("unwatch", "transactions", TRANSACTION, "Stops watching all keys."),
    docs("watch", "transactions", TRANSACTION, "Makes the next transaction fail if a key changes."),
];

#[cfg(test)]
mod tests {
    use super::super::command::COMMANDS;
    use super::*;

    #[test]
    fn every_command_is_described() {
        for command in COMMANDS.iter() {
            let flags = of(command).unwrap().flags;
            assert_eq!(flags.starts_with("write"), command.writes, "{}", command.name);
        }
    }
}
