//! Tests the JSON API against its OpenAPI description and against the effects of requests.

use std::collections::BTreeSet;
use std::time::Duration;

use ringkeep_admin::{ROUTES, Right};
use ringkeep_ring::{BucketSettings, Replicas, Resolver};
use serde_json::Value;

use super::described::{answer_to, check, description};
use super::talk::{Served, settings};

#[test]
fn the_description_names_everything_that_is_served_and_nothing_else() {
    let description = description();
    let mut described = BTreeSet::new();
    for (path, methods) in description["paths"].as_object().unwrap() {
        described.extend(
            methods
                .as_object()
                .unwrap()
                .keys()
                .map(|method| (method.to_uppercase(), path.as_str())),
        );
    }
    let page = |path: &str| {
        path == "/"
            || [".svg", ".txt", "openapi.json"]
                .iter()
                .any(|end| path.ends_with(*end))
    };
    let served = ROUTES
        .iter()
        .filter(|route| !page(route.path))
        .map(|route| (route.method.to_owned(), route.path));
    assert_eq!(described, served.collect());
    assert!(
        ROUTES
            .iter()
            .all(|route| (route.method == "POST") == (route.right >= Right::Write))
    );
}

#[tokio::test]
async fn the_page_links_to_documents_that_the_node_serves() {
    let node = Served::open(settings()).await;
    let page = node.get("/").await.body;
    let links: Vec<&str> = page
        .split("href=\"/docs/")
        .skip(1)
        .filter_map(|rest| rest.split('"').next())
        .collect();
    assert_eq!(links.len(), 8, "{links:?}");
    for link in links {
        let (document, text) = link.split_once("#:~:text=").unwrap();
        let answer = node.get(&format!("/docs/{document}")).await;
        assert_eq!(answer.status, 200, "{answer:?}");
        assert!(
            answer.body.contains(&text.replace("%20", " ")),
            "{document} has no {text}"
        );
    }
}

#[tokio::test]
async fn every_answer_is_as_described() {
    let ring = Served::ring(2).await;
    let node = &ring[0].node;
    let carts = BucketSettings {
        resolver: Resolver::Siblings,
        ..BucketSettings::eventual("carts", Replicas::Count(3))
    };
    node.create_bucket(carts).await.unwrap();
    for value in ["a", "b", "c"] {
        node.bucket("carts").put("k", value).await.unwrap();
    }
    node.bucket("carts").put("alone", "a").await.unwrap();
    let mail = node.default_bucket().strong().queue("mail").max_attempts(1);
    mail.push(&b"\xff\x1b"[..]).await.unwrap();
    let job = mail.claim().await.unwrap().unwrap();
    job.fail("no server").await.unwrap();
    let description = description();
    let mut seen = Vec::new();
    for (path, query) in [
        ("/api/v1/status", ""),
        ("/api/v1/ring", ""),
        ("/api/v1/history", "?after_ms=0"),
        ("/api/v1/buckets", ""),
        ("/api/v1/events", ""),
        ("/api/v1/explain", "?bucket=carts&key=k"),
        ("/api/v1/siblings", "?bucket=carts"),
        ("/api/v1/keys", "?bucket=carts&prefix=k"),
        ("/api/v1/size", "?bucket=carts"),
        ("/api/v1/dead", "?key=mail"),
    ] {
        let answer = ring[0].get(&format!("{path}{query}")).await;
        assert_eq!(answer.status, 200, "{answer:?}");
        check(
            &description,
            answer_to(&description, "get", path),
            &answer.json(),
            path,
        );
        seen.push(answer.json());
    }
    assert_eq!(seen[0]["members"].as_array().unwrap().len(), 2);
    // On a busy machine, a running member can be suspected for a moment.
    while ring[0].get("/api/v1/status").await.json()["health"] != "healthy" {}
    assert_eq!(seen[0]["members"][1]["id"], ring[1].node.id());
    assert_eq!(seen[1]["owners"].as_array().unwrap().len(), 256);
    assert_eq!(seen[7]["rows"][0]["siblings"], 3);
    assert_eq!(seen[8]["bytes"], "kabcalonea".len());
    assert_eq!(seen[9]["rows"][0]["value"], r"\xff\u{1b}");
    assert_eq!(seen[9]["rows"][0]["error"], "no server");
    assert_eq!(seen[5]["replicas"][1]["record"]["values"], 3);
    assert_eq!(
        (&seen[6]["looked_at"], &seen[6]["keys"][0]["siblings"]),
        (&2.into(), &3.into())
    );
    assert!(seen[6]["keys"][1].is_null() && seen[6]["next"].is_null());
    assert_eq!(
        ring[0]
            .get("/api/v1/siblings?bucket=carts&after_hex=6b")
            .await
            .json()["looked_at"],
        0
    );
}

#[tokio::test]
async fn the_keys_that_have_changed_last_are_listed_with_their_values() {
    let ring = Served::ring(2).await;
    let path = "/api/v1/changes?prefix=job:";
    let db = ring[1].node.default_bucket();
    assert_eq!(ring[0].get(path).await.json(), serde_json::json!([]));
    for key in ["job:1", "other", "job:2"] {
        db.put(key, "x".repeat(300)).await.unwrap();
    }
    db.delete("job:1").await.unwrap();
    let listed = loop {
        let listed = ring[0].get(path).await.json();
        if !listed[1].is_null() {
            break listed;
        }
    };
    let description = description();
    check(
        &description,
        answer_to(&description, "get", "/api/v1/changes"),
        &listed,
        path,
    );
    let rows = listed.as_array().unwrap().iter();
    let mut rows: Vec<_> = rows
        .map(|row| (row["key"].as_str(), row["value"].as_str().map(str::len)))
        .collect();
    rows.sort_unstable();
    assert_eq!(rows, [(Some("job:1"), None), (Some("job:2"), Some(200))]);
}

#[tokio::test]
async fn the_ring_names_the_leaders_of_a_strong_bucket() {
    let ring = Served::ring(2).await;
    let carts = BucketSettings::eventual("carts", Replicas::Count(3));
    ring[0].node.create_bucket(carts).await.unwrap();
    ring[0]
        .node
        .default_bucket()
        .put("seat", "Ada")
        .await
        .unwrap();
    let leaders = async |path: &str| match &ring[0].get(path).await.json()["leaders"] {
        Value::Array(leaders) if leaders.len() == 256 => leaders.clone(),
        other => panic!("{path} gives {other}"),
    };
    // The first elections may take longer than a request waits.
    while !leaders("/api/v1/ring")
        .await
        .iter()
        .all(|leader| *leader == 1 || *leader == 2)
    {}
    assert!(
        leaders("/api/v1/ring?bucket=carts")
            .await
            .iter()
            .all(Value::is_null)
    );
}

#[tokio::test]
async fn members_are_repaired_sent_away_and_removed() {
    let ring = Served::ring(3).await;
    let description = description();
    for (path, body) in [
        ("/api/v1/repair", "{}".to_owned()),
        (
            "/api/v1/leave",
            format!("{{\"id\": {:?}}}", ring[1].node.id()),
        ),
    ] {
        let answer = ring[0].post(path, &body).await;
        assert_eq!(answer.status, 202, "{answer:?}");
        check(
            &description,
            answer_to(&description, "post", path),
            &answer.json(),
            path,
        );
    }
    let id = ring[2].node.id();
    while ring[0].node.status().await.unwrap().members.len() > 2 {
        ring[0].node.env().sleep(Duration::from_millis(20)).await;
    }
    ring[2].node.kill();
    let body = format!("{{\"id\": {id:?}}}");
    let mut answer = ring[0].post("/api/v1/remove", &body).await;
    while answer.status == 400 {
        assert!(format!("{answer:?}").contains("is running"), "{answer:?}");
        ring[0].node.env().sleep(Duration::from_millis(20)).await;
        answer = ring[0].post("/api/v1/remove", &body).await;
    }
    let task = answer.json()["task"].clone();
    loop {
        let status = ring[0].get("/api/v1/status").await.json();
        let tasks = status["tasks"].as_array().unwrap();
        if tasks
            .iter()
            .any(|found| found["id"] == task && found["state"] == "done")
        {
            assert_eq!(status["members"].as_array().unwrap().len(), 1);
            return;
        }
        ring[0].node.env().sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn a_node_is_ready_once_it_serves_its_quorums() {
    let alone = Served::open(settings()).await;
    assert_eq!(
        (
            alone.get("/health").await.status,
            alone.get("/ready").await.status
        ),
        (200, 200)
    );
    let nowhere = ringkeep::Settings {
        listen: Some("127.0.0.1:0".to_owned()),
        seeds: vec!["127.0.0.1:1".to_owned()],
        ..settings()
    };
    let waiting = Served::open(nowhere).await;
    assert_eq!(waiting.get("/health").await.status, 200);
    assert_eq!(
        (
            alone.get("/healthy").await.status,
            waiting.get("/healthy").await.status
        ),
        (200, 503)
    );
    assert_eq!(
        (
            alone.get("/started").await.status,
            waiting.get("/started").await.status
        ),
        (200, 503)
    );
    let ready = waiting.get("/ready").await;
    assert_eq!(ready.status, 503, "{ready:?}");
    assert!(ready.body.starts_with("not ready: "), "{ready:?}");
    assert_eq!(
        waiting.get("/api/v1/ring").await.json()["error"],
        "QUORUM_UNAVAILABLE"
    );
}
