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

const fn docs(
    name: &'static str,
    group: &'static str,
    flags: &'static str,
    summary: &'static str,
) -> Docs {
    Docs {
        name,
        group,
        flags,
        summary,
    }
}

/// Returns the description of a command.
pub(super) fn of(command: &Command) -> Option<Docs> {
    if let Some(&ringkeep_redis::Command {
        name,
        group,
        flags,
        summary,
        ..
    }) = ringkeep_redis::find(command.name.as_bytes())
    {
        return Some(Docs {
            name,
            group,
            flags,
            summary,
        });
    }
    let Run::Keys(command) = command.run else {
        return DOCS.into_iter().find(|docs| docs.name == command.name);
    };
    let Spec {
        name,
        group,
        flags,
        summary,
        ..
    } = *command.spec();
    Some(Docs {
        name,
        group,
        flags,
        summary,
    })
}

const SESSION: &str = "noscript loading stale fast no_auth allow_busy";
const TRANSACTION: &str = "noscript loading stale fast allow_busy";
const SUBSCRIPTION: &str = "pubsub noscript loading stale";

/// The commands that the gateway runs itself.
const DOCS: [Docs; 34] = [
    docs(
        "auth",
        "connection",
        SESSION,
        "Authenticates the connection.",
    ),
    docs(
        "client",
        "connection",
        "",
        "Returns and changes properties of the connection.",
    ),
    docs(
        "cluster",
        "cluster",
        "",
        "Describes the nodes and their hash slots.",
    ),
    docs(
        "command",
        "server",
        "loading stale",
        "Describes the commands.",
    ),
    docs(
        "config",
        "server",
        "",
        "Returns settings by their Redis names.",
    ),
    docs(
        "discard",
        "transactions",
        TRANSACTION,
        "Ends a transaction without running its commands.",
    ),
    docs(
        "echo",
        "connection",
        "loading stale fast",
        "Returns its argument.",
    ),
    docs(
        "exec",
        "transactions",
        "noscript loading stale skip_slowlog",
        "Runs the commands of a transaction.",
    ),
    docs(
        "evalsha",
        "scripting",
        "noscript stale skip_monitor no_mandatory_keys movablekeys",
        "Runs a known script.",
    ),
    docs(
        "evalsha_ro",
        "scripting",
        "readonly noscript stale skip_monitor no_mandatory_keys movablekeys",
        "Runs a known script that only reads.",
    ),
    docs(
        "flushall",
        "server",
        "write",
        "Deletes all keys, one by one.",
    ),
    docs(
        "flushdb",
        "server",
        "write",
        "Deletes all keys, one by one.",
    ),
    docs(
        "hello",
        "connection",
        SESSION,
        "Selects the protocol version, and can authenticate.",
    ),
    docs("info", "server", "loading stale", "Describes this node."),
    docs(
        "multi",
        "transactions",
        TRANSACTION,
        "Begins a transaction.",
    ),
    docs(
        "ping",
        "connection",
        "fast",
        "Returns PONG, or its argument.",
    ),
    docs(
        "psubscribe",
        "pubsub",
        SUBSCRIPTION,
        "Subscribes to patterns.",
    ),
    docs(
        "publish",
        "pubsub",
        "pubsub loading stale fast",
        "Sends a message to the subscribers of a channel.",
    ),
    docs("pubsub", "pubsub", "", "Describes the subscriptions."),
    docs(
        "punsubscribe",
        "pubsub",
        SUBSCRIPTION,
        "Ends subscriptions to patterns.",
    ),
    docs("quit", "connection", SESSION, "Closes the connection."),
    docs(
        "readonly",
        "cluster",
        "loading stale fast",
        "Does nothing: every node answers reads.",
    ),
    docs(
        "readwrite",
        "cluster",
        "loading stale fast",
        "Does nothing: every node accepts writes.",
    ),
    docs(
        "reset",
        "connection",
        SESSION,
        "Resets the connection to its initial state.",
    ),
    docs(
        "ringkeep.read",
        "module",
        "readonly",
        "Returns all siblings of a key and their context.",
    ),
    docs(
        "ringkeep.resolve",
        "module",
        "write",
        "Replaces siblings by one value.",
    ),
    docs(
        "script",
        "scripting",
        "",
        "Loads scripts, and forgets them.",
    ),
    docs(
        "select",
        "connection",
        "loading stale fast",
        "Selects a database.",
    ),
    docs(
        "subscribe",
        "pubsub",
        SUBSCRIPTION,
        "Subscribes to channels.",
    ),
    docs(
        "time",
        "server",
        "loading stale fast",
        "Returns the time of this node.",
    ),
    docs(
        "unsubscribe",
        "pubsub",
        SUBSCRIPTION,
        "Ends subscriptions to channels.",
    ),
    docs(
        "unwatch",
        "transactions",
        TRANSACTION,
        "Stops watching all keys.",
    ),
    docs(
        "wait",
        "generic",
        "noscript",
        "Counts the other replicas that have all confirmed writes.",
    ),
    docs(
        "watch",
        "transactions",
        TRANSACTION,
        "Makes the next transaction fail if a key changes.",
    ),
];

#[cfg(test)]
mod tests {
    use super::super::command::COMMANDS;
    use super::*;

    #[test]
    fn every_command_is_described() {
        for command in COMMANDS.iter() {
            let Docs { flags, group, .. } = of(command).unwrap();
            let needs_writer =
                flags.starts_with("write") || group == "scripting" || command.name == "publish";
            assert_eq!(needs_writer, command.writes, "{}", command.name);
        }
    }
}
