//! Tests the environment variables of the program, and the secret in them.

use crate::cli::{contains, run};
use crate::serving::{Ran, Serving, command};

#[test]
fn a_node_and_its_commands_take_the_secret_from_the_environment() {
    let secret = run(&["secret"]).ok();
    assert_ne!(
        run(&["secret", "--json"]).json()["secret"]
            .as_str()
            .unwrap(),
        secret.trim()
    );
    let node = Serving::start_in(
        &["--create"],
        &[("RINGKEEP_SECRET", &secret), ("RINGKEEP_PORT", "tcp://a:1")],
    );
    let ask = |arguments: &[&str]| {
        Ran::from(
            node.command(arguments)
                .env("RINGKEEP_SECRET", &secret)
                .output()
                .unwrap(),
        )
    };
    ask(&["buckets", "create", "carts"]).ok();
    assert_ne!(
        node.run(&["get", "k", "--timeout", "1s"]).code,
        1,
        "a command without the secret was answered"
    );
    for shown in [
        ask(&["status", "--json"]).ok(),
        ask(&["tools", "settings", "--json"]).ok(),
        node.fetch("/metrics"),
    ] {
        assert!(!shown.contains(secret.trim()), "{shown}");
    }
}

#[test]
fn a_secret_on_the_command_line_is_refused() {
    let secret = "secret=correct-horse-battery-staple-pony";
    for arguments in [
        &["serve", "--set", secret],
        &["status", "-c", &format!("ringkeep://a?{secret}")],
    ] {
        let ran = run(arguments);
        assert!(ran.code == 2 && !ran.err.contains("horse"), "{ran:?}");
        contains(&ran.err, &["set RINGKEEP_SECRET instead"]);
    }
}

#[test]
fn a_misspelt_variable_is_refused() {
    for name in ["serve", "status"] {
        let ran = Ran::from(
            command(&[name])
                .env("RINGKEEP_SEED", "a:1")
                .output()
                .unwrap(),
        );
        assert_eq!(ran.code, 2, "{ran:?}");
        contains(&ran.err, &["Did you mean RINGKEEP_SEEDS?"]);
    }
}

#[test]
fn commands_find_the_cluster_by_the_variables_of_its_application() {
    let node = Serving::start(&["--create"]);
    let seeds = format!("127.0.0.1:1, {}", node.address);
    let mut buckets = command(&["buckets", "--timeout", "60s"]);
    buckets
        .env("RINGKEEP_SEEDS", seeds)
        .env("RINGKEEP_EPHEMERAL", "true");
    contains(&Ran::from(buckets.output().unwrap()).ok(), &["default"]);
}
