//! Tests arguments that are given in the wrong place: secrets are not repeated, and URLs create no directories.

use crate::cli::{contains, run};
use crate::serving::{Ran, Serving};

#[test]
fn no_message_shows_a_secret_that_was_given_in_the_wrong_place() {
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    run(&["tools", "certs", &file("")]).ok();
    let key = std::fs::read_to_string(file("member.key.pem")).unwrap();
    let line = key.lines().nth(1).unwrap();
    let ca = format!("tls.ca={}", file("ca.pem"));
    let cert = format!("tls.cert={}", file("member.pem"));
    let serve = |key: &str| {
        let key = format!("tls.key={key}");
        run(&[
            "serve",
            "--listen",
            "127.0.0.1:0",
            "--set",
            &ca,
            "--set",
            &cert,
            "--set",
            &key,
        ])
    };
    for ran in [
        serve(&key),
        serve(line),
        run(&["status", line]),
        run(&["serve", "--json", "--config", line]),
    ] {
        assert!(ran.code == 2 && !ran.err.contains(line), "{ran:?}");
    }
    // A parser would quote the only line of this file.
    std::fs::write(file("joined.pem"), format!("{} x", key.replace('\n', " "))).unwrap();
    let ran = serve(&file("joined.pem"));
    assert!(
        ran.err
            .trim_end()
            .ends_with("it contains no private key in PEM format"),
        "{ran:?}"
    );
}

#[test]
fn a_url_is_refused_as_a_path() {
    let node = Serving::start(&["--create"]);
    let directory = tempfile::tempdir().unwrap();
    for arguments in [
        &["cluster", "backup", "s3:/x/y"][..],
        &["serve", "--path", "s3://x/y"],
        &["tools", "certs", "s3://x/y"],
        &["export", "s3://x/y"],
    ] {
        let ran = Ran::from(
            node.command(arguments)
                .current_dir(&directory)
                .output()
                .unwrap(),
        );
        assert_eq!(ran.code, 2, "{ran:?}");
        contains(&ran.err, &["is a URL"]);
    }
    assert_eq!(std::fs::read_dir(&directory).unwrap().count(), 0);
}
