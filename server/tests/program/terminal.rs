//! Tests the interactive commands in a real terminal, with tmux: sends keystrokes and reads the screen.

use crate::serving::{Serving, signal};
use crate::tmux::Terminal;

#[test]
#[ignore = "needs tmux"]
fn the_demonstration_is_steered_by_single_keys() {
    let terminal = Terminal::start(&["tools", "demo"], "");
    terminal.see(&["node 3   up", "k kill a node"]);
    terminal.press(&["k"]);
    terminal.see(&["node 3   killed", "Two of three are a majority"]);
    terminal.press(&["h"]);
    terminal.see(&["node 3   up", "All three have everything"]);
    terminal.press(&["p"]);
    terminal.see(&["node 1   cut off"]);
    terminal.press(&["h"]);
    terminal.see(&["node 1   up"]);
    terminal.press(&["q"]);
    // The previous screen content is restored.
    terminal.see(&["ended with 0"]);
    assert!(!terminal.screen().contains("k kill a node"));
}

#[test]
#[ignore = "needs tmux"]
fn the_shell_completes_and_remembers() {
    let node = Serving::start(&["--create"]);
    let terminal = Terminal::start(&["tools", "shell"], &node.address);
    terminal.prompts();
    terminal.enter(
        &["pu", "Tab", "'a greeting' hello"],
        "ringkeep> put 'a greeting' hello",
    );
    terminal.enter(&["keys sc", "Tab"], "ringkeep> keys scan");
    terminal.see(&["a greeting", "a cluster of 1"]);
    terminal.enter(&["get a", "Tab"], "ringkeep> get 'a greeting'");
    terminal.see(&["ringkeep> get 'a greeting'\nhello"]);
    terminal.enter(&["get nothing"], "ringkeep> get nothing");
    terminal.see(&["no such key"]);
    terminal.enter(&["gett"], "ringkeep> gett");
    terminal.see(&["unrecognized subcommand 'gett'"]);
    terminal.press(&["C-l"]);
    terminal.enter(&["Up", "Up", "Up"], "ringkeep> get 'a greeting'");
    terminal.see(&["ringkeep> get 'a greeting'\nhello"]);
    terminal.press(&["C-d"]);
    terminal.see(&["ended with 0"]);
}

#[test]
#[ignore = "needs tmux"]
fn an_interrupt_ends_the_command_and_not_the_shell() {
    let node = Serving::start(&["--create"]);
    let terminal = Terminal::start(&["tools", "shell"], &node.address);
    terminal.prompts();
    terminal.press(&["cluster events", "Enter"]);
    // The test cannot see when the command starts to listen, so create buckets until it prints an event.
    let result = |number| {
        node.run(&["buckets", "create", &format!("b{number}")]).ok();
        terminal.screen().contains("topology_changed")
    };
    assert!((0..200).any(result), "{}", terminal.screen());
    terminal.press(&["C-c"]);
    terminal.prompts();
    terminal.enter(&["get nothing"], "ringkeep> get nothing");
    terminal.see(&["no such key"]);
    terminal.press(&["exit", "Enter"]);
    terminal.see(&["ended with 0"]);
}

#[test]
#[ignore = "needs tmux"]
fn progress_bars_appear_only_on_a_terminal() {
    let node = Serving::start(&["--create"]);
    assert_eq!(node.run(&["cluster", "repair"]).err, "");
    let terminal = Terminal::start(&["cluster", "repair"], &node.address);
    terminal.see(&["##########] 100%", "repair done", "ended with 0"]);
    node.fill("default", 1_000);
    let terminal = Terminal::start(&["buckets", "clear", "default"], &node.address);
    terminal.see(&["768 keys\n1000 keys deleted", "ended with 0"]);
}

#[test]
#[ignore = "needs tmux"]
fn a_command_that_holds_a_lock_gets_ctrl_c_once() {
    let node = Serving::start(&["--create"]);
    let script = "'trap \"echo caught\" INT; trap \"echo asked\" USR1; echo begun; \
                  read name </dev/tty; echo $name $PPID; while :; do sleep 0.1; done'";
    let terminal = Terminal::start(
        &["lock", "report", "--", "sh", "-c", script, "</dev/null"],
        &node.address,
    );
    terminal.see(&["begun"]);
    // The command can read from the terminal, and prints the process id of `ringkeep lock`.
    terminal.press(&["parent", "Enter"]);
    terminal.see(&["parent "]);
    let screen = terminal.screen();
    let lock = screen
        .lines()
        .find_map(|line| line.strip_prefix("parent "))
        .unwrap()
        .trim()
        .parse()
        .unwrap();
    // This is what Ctrl-C sends to `ringkeep lock`. It must not pass it on.
    signal(lock, "-INT");
    signal(lock, "-USR1");
    terminal.see(&["asked"]);
    assert!(
        !terminal.screen().contains("caught"),
        "{}",
        terminal.screen()
    );
    terminal.press(&["C-c"]);
    terminal.see(&["caught"]);
}

#[test]
#[ignore = "needs tmux"]
fn recover_shows_its_plan_and_asks() {
    let first = Serving::start(&["--create"]);
    let others = [0, 1].map(|_| Serving::start(&["--seeds", &first.address]));
    first.until_healthy(3);
    drop(others);
    for (answer, outcome) in [("n", "nothing was changed"), ("y", "recover done")] {
        let terminal = Terminal::start(&["cluster", "recover"], &first.address);
        terminal.see(&["Plan: nobody is declared dead", "Go on? [y/N]"]);
        terminal.press(&[answer, "Enter"]);
        terminal.see(&[outcome]);
    }
}
