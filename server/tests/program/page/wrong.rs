//! Tests invalid requests and ports that are already in use.

use ringkeep::{Env, ErrorKind, Node, Settings};
use ringkeep_admin as admin;
use ringkeep_testing::Logged;
use tokio::net::TcpStream;

use super::talk::{Served, settings};

#[tokio::test]
async fn invalid_requests_get_a_clear_answer_and_do_not_stop_the_node() {
    let served = Served::open(settings()).await;
    assert_eq!(
        served
            .send(b"\x16\x03\x01 what is this\r\n\r\n")
            .await
            .status,
        400
    );
    let long = format!(
        "GET / HTTP/1.1\r\nhost: localhost\r\nx: {}\r\n\r\n",
        "x".repeat(1 << 20)
    );
    assert_eq!(served.send(long.as_bytes()).await.status, 431);
    let many = format!(
        "GET / HTTP/1.1\r\nhost: localhost\r\n{}\r\n",
        "x: y\r\n".repeat(1_000)
    );
    assert_eq!(served.send(many.as_bytes()).await.status, 431);
    let cases = [
        (
            "GET",
            "/nowhere",
            "",
            404,
            "there is nothing at \"/nowhere\"",
        ),
        ("POST", "/api/v1/status", "{}", 405, "takes GET, not POST"),
        ("GET", "/api/v1/repair", "", 405, "takes POST, not GET"),
        ("GET", "/api/v1/explain", "", 400, "give either key"),
        (
            "GET",
            "/api/v1/explain?key=a&colour=red",
            "",
            400,
            "unknown field `colour`",
        ),
        (
            "GET",
            "/api/v1/explain?key_hex=abc",
            "",
            400,
            "key_hex is not",
        ),
        (
            "GET",
            "/api/v1/explain?key=k&bucket=none",
            "",
            404,
            "\"none\"",
        ),
        ("GET", "/api/v1/ring?bucket=none", "", 404, "\"none\""),
        (
            "GET",
            "/api/v1/history?after_ms=-1",
            "",
            400,
            "after_ms=\"-1\"",
        ),
        ("POST", "/api/v1/repair", "{", 400, "EOF"),
        (
            "POST",
            "/api/v1/leave",
            "{\"id\": 1}",
            400,
            "expected a string",
        ),
        (
            "POST",
            "/api/v1/remove",
            "{\"id\": \"nobody\"}",
            400,
            "nobody",
        ),
    ];
    let headers = "host: localhost\r\ncontent-type: application/json\r\n";
    for (method, path, body, status, text) in cases {
        let answer = served.ask(method, path, headers, body).await;
        assert_eq!(answer.status, status, "{method} {path}: {answer:?}");
        assert!(
            answer.json()["message"].as_str().unwrap().contains(text),
            "{path}: {answer:?}"
        );
        assert_eq!(
            answer.head.contains("\r\nallow: "),
            status == 405,
            "{answer:?}"
        );
    }
    let large = format!("{{\"id\": \"{}\"}}", "x".repeat(10_000));
    assert_eq!(served.post("/api/v1/leave", &large).await.status, 413);
    assert_eq!(served.get("/health").await.body, "alive\n");
}

#[tokio::test]
async fn no_other_web_page_reads_or_acts() {
    let served = Served::open(settings()).await;
    let json = "content-type: application/json\r\n";
    for (headers, status) in [
        ("host: evil.example\r\n", 421),
        ("host: localhost\r\norigin: http://evil.example\r\n", 403),
        ("host: localhost\r\norigin: http://localhost:8000\r\n", 403),
        ("host: localhost\r\norigin: null\r\n", 403),
        ("host: localhost\r\norigin: http://localhost\r\n", 202),
    ] {
        let answer = served
            .ask("POST", "/api/v1/repair", &format!("{headers}{json}"), "{}")
            .await;
        assert_eq!(answer.status, status, "{headers}: {answer:?}");
    }
    let form = served
        .ask(
            "POST",
            "/api/v1/repair",
            "host: localhost\r\ncontent-type: text/plain\r\n",
            "{}",
        )
        .await;
    assert_eq!(form.status, 415);
    assert_eq!(
        served
            .ask("GET", "/metrics", "host: evil.example\r\n", "")
            .await
            .status,
        421
    );
    let page = served.get("/").await;
    assert!(
        page.head.contains("frame-ancestors 'none'") && !page.head.contains("access-control"),
        "{page:?}"
    );
}

#[tokio::test]
async fn refused_requests_are_counted_and_logged() {
    let logged = Logged::here();
    let served = Served::open(settings()).await;
    let headers =
        "host: localhost\r\norigin: http://evil.example\r\ncontent-type: application/json\r\n";
    assert_eq!(
        served
            .ask("POST", "/api/v1/repair", headers, "{}")
            .await
            .status,
        403
    );
    let audited = logged.with("ringkeep::audit");
    assert!(
        audited.len() == 1 && audited[0].contains("/api/v1/repair"),
        "{audited:?}"
    );
    let metrics = served.get("/metrics").await.body;
    assert!(
        metrics.contains("ringkeep_refused_total{reason=\"page_access\"} 1\n"),
        "{metrics}"
    );
}

#[tokio::test]
async fn commands_need_a_token_if_other_machines_can_reach_the_page() {
    let open = Settings {
        admin: Some("0.0.0.0:0".to_owned()),
        insecure: true,
        ..settings()
    };
    let served = Served::open(open).await;
    assert_eq!(served.get("/api/v1/keys").await.status, 403);
    assert_eq!(served.post("/api/v1/discard", "{}").await.status, 403);
    assert_eq!(served.get("/api/v1/status").await.status, 200);
    let answer = served.post("/api/v1/repair", "{}").await;
    assert_eq!(answer.status, 403, "{answer:?}");
    assert!(
        answer.json()["message"]
            .as_str()
            .unwrap()
            .contains("tls.tokens"),
        "{answer:?}"
    );
}

#[tokio::test]
async fn idle_connections_do_not_block_new_ones() {
    let served = Served::open(settings()).await;
    let mut idle = Vec::new();
    while idle.len() < 200 {
        idle.push(TcpStream::connect(served.page.address()).await.unwrap());
    }
    assert_eq!(served.get("/health").await.body, "alive\n");
}

#[tokio::test]
async fn a_port_in_use_is_reported_before_data_is_created() {
    let served = Served::open(settings()).await;
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("data");
    let taken = || Settings {
        admin: Some(served.page.address().to_owned()),
        path: Some(path.clone()),
        ..settings()
    };
    let env = || Env::system(tokio::runtime::Handle::current()).unwrap();
    let error = admin::open(taken(), env()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Io);
    assert!(
        error.to_string().contains(&format!(
            "admin: cannot listen on {}",
            served.page.address()
        )),
        "{error}"
    );
    assert!(!path.exists());
    let error = Node::open(taken(), env()).await.unwrap_err();
    assert!(error.message().contains("ringkeep_admin::open"), "{error}");
    let open = Settings {
        admin: Some("0.0.0.0:0".to_owned()),
        ..settings()
    };
    assert!(
        admin::open(open, env())
            .await
            .unwrap_err()
            .message()
            .contains("admin on 0.0.0.0 accepts other machines")
    );
}

#[tokio::test]
async fn the_page_ends_with_its_node() {
    let Served { node, page } = Served::open(settings()).await;
    let address = page.address().to_owned();
    node.close(None).await.unwrap();
    // The port is free once the task that owned it has been dropped.
    while tokio::net::TcpListener::bind(&address).await.is_err() {
        tokio::task::yield_now().await;
    }
}
