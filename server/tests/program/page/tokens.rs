//! Tests the web server of a node that requires tokens: who may read, who may change something, and that the
//! audit log names the token.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use crate::serving::{Ran, Serving, command};

/// Returns the status of the response to a request with this token.
fn asked(node: &Serving, request: &str, token: &str, body: &str) -> u16 {
    let mut stream = TcpStream::connect(&node.admin).unwrap();
    let host = &node.admin;
    let length = body.len();
    write!(
        stream,
        "{request} HTTP/1.1\r\nhost: {host}\r\nauthorization: Bearer {token}\r\ncontent-type: application/json\r\n\
         content-length: {length}\r\nconnection: close\r\n\r\n{body}"
    )
    .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer.split(' ').nth(1).unwrap().parse().unwrap()
}

/// Starts a node that requires tokens. Returns it with a reader's and an admin's token.
pub(crate) fn guarded(folder: &Path) -> (Serving, String, String) {
    let path = |name: &str| folder.join(name).to_str().unwrap().to_owned();
    let made = |arguments: &[&str]| Ran::from(command(arguments).output().unwrap()).ok();
    made(&["tools", "certs", &path("certs")]);
    let file = path("tokens.toml");
    let token = |name, role| {
        made(&["tools", "token", name, "--role", role, "--file", &file])
            .trim()
            .to_owned()
    };
    let (eyes, boss) = (token("eyes", "reader"), token("boss", "admin"));
    let settings = [
        format!("tls.tokens={file}"),
        format!("tls.ca={}", path("certs/ca.pem")),
        format!("tls.cert={}", path("certs/member.pem")),
        format!("tls.key={}", path("certs/member.key.pem")),
    ];
    let mut serve = vec!["--create"];
    settings
        .iter()
        .for_each(|setting| serve.extend(["--set", setting]));
    (Serving::start(&serve), eyes, boss)
}

#[test]
fn tokens_grant_viewing_or_commands_and_commands_are_logged() {
    let folder = tempfile::tempdir().unwrap();
    let (mut node, eyes, boss) = guarded(folder.path());
    let looks = |token: &str| asked(&node, "GET /api/v1/status", token, "");
    assert_eq!(
        [looks("guessed"), looks(&eyes), looks(&boss)],
        [401, 200, 200]
    );
    let acts = |token: &str| asked(&node, "POST /api/v1/repair", token, "{}");
    assert_eq!([acts("guessed"), acts(&eyes)], [401, 403]);
    assert!((200..300).contains(&acts(&boss)));
    while !node.wait_for("log")["detail"]
        .as_str()
        .unwrap()
        .contains("token boss by the page")
    {}
}
