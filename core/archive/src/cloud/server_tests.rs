//! Tests `Objects` and `Archive` with the real server of the URL in `TEST_ARCHIVE`. `scripts/test clouds` starts
//! two. Each test writes below a new prefix, so any bucket will do.

use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use url::Url;

use super::tests::{env, errors_of_all_requests};
use super::*;
use crate::requests::{ATTEMPTS, is_passing};
use crate::tests::{beat, complete, drain, mark, shard};
use crate::{Archive, Change, Content, Head, open_objects};
use ringkeep_base::Throttle;
use ringkeep_base::error::ErrorKind;
use ringkeep_base::settings::Secret;

const RACERS: usize = 8;
const RACES: usize = 20;

fn new_url() -> Url {
    let mut url = Url::parse(&std::env::var("TEST_ARCHIVE").unwrap()).unwrap();
    url.set_path(&format!("{}/{:x}", url.path(), env().random()));
    url
}

fn open_at(url: &Url) -> Cloud {
    Cloud::open(url.as_str(), &Variables::of_process(), &env()).unwrap()
}

/// Repeats a write like `Archive`, because SeaweedFS answers some with the status 500 while others run.
async fn put(
    cloud: &Cloud,
    name: &str,
    content: &str,
    condition: Condition,
) -> Option<ObjectVersion> {
    let mut attempts = 1;
    loop {
        match cloud
            .put(name, content.to_owned().into(), condition.clone())
            .await
        {
            Ok(Put::Stored(version)) => return Some(version),
            Ok(Put::Refused) => return None,
            Err(error) => assert!(is_passing(&error) && attempts < ATTEMPTS, "{error}"),
        }
        attempts += 1;
    }
}

async fn create(cloud: &Cloud, name: &str, content: &str) -> ObjectVersion {
    put(cloud, name, content, Condition::Absent).await.unwrap()
}

#[tokio::test]
#[ignore = "needs a server"]
async fn a_write_needs_its_condition() {
    let cloud = open_at(&new_url());
    assert!(cloud.get("head").await.unwrap().is_none());
    let first = create(&cloud, "head", "first").await;
    assert_eq!(put(&cloud, "head", "again", Condition::Absent).await, None);
    let read = cloud.get("head").await.unwrap().unwrap();
    assert_eq!(read.bytes, "first");
    assert_eq!(read.version, first);

    let second = put(&cloud, "head", "second", Condition::Version(first.clone()))
        .await
        .unwrap();
    assert_eq!(
        put(&cloud, "head", "stale", Condition::Version(first)).await,
        None
    );
    assert_eq!(cloud.get("head").await.unwrap().unwrap().bytes, "second");

    cloud.delete("head").await.unwrap();
    cloud.delete("head").await.unwrap();
    assert_eq!(
        put(&cloud, "head", "deleted", Condition::Version(second)).await,
        None
    );
    assert!(cloud.get("head").await.unwrap().is_none());
}

/// Lets several writers write with the same condition. Returns the version of the only one that was stored.
async fn race(cloud: &Cloud, name: &str, round: &str, condition: Condition) -> ObjectVersion {
    let contents: Vec<String> = (0..RACERS)
        .map(|racer| format!("{round} {racer}"))
        .collect();
    let puts = contents
        .iter()
        .map(|content| cloud.put(name, content.clone().into(), condition.clone()));
    let results = join_all(puts).await;
    let stored = cloud.get(name).await.unwrap().unwrap();
    assert!(contents.iter().any(|content| stored.bytes == *content));
    for (content, result) in contents.iter().zip(results) {
        match result {
            Ok(Put::Stored(_)) => assert_eq!(stored.bytes, *content, "two writers have won"),
            Ok(Put::Refused) => {}
            // SeaweedFS sometimes answers a loser with the status 500.
            Err(error) => assert_eq!(error.kind(), ErrorKind::Io, "{error}"),
        }
    }
    stored.version
}

#[tokio::test]
#[ignore = "needs a server"]
async fn one_of_several_concurrent_writes_wins() {
    let cloud = open_at(&new_url());
    let cloud = &cloud;
    // The races run side by side, because one takes seconds in SeaweedFS.
    let races = (0..RACES).map(|number| async move {
        let name = format!("head-{number}");
        let created = race(cloud, &name, "create", Condition::Absent).await;
        race(cloud, &name, "swap", Condition::Version(created)).await;
    });
    join_all(races).await;
}

#[tokio::test]
#[ignore = "needs a server"]
async fn a_range_ends_with_its_object() {
    let cloud = open_at(&new_url());
    create(&cloud, "digits", "0123456789").await;
    for (range, expected) in [
        (0..10, "0123456789"),
        (2..5, "234"),
        (9..10, "9"),
        (7..99, "789"),
        (3..3, ""),
        (10..12, ""),
        (50..60, ""),
    ] {
        let part = cloud.get_range("digits", range.clone()).await.unwrap();
        assert_eq!(part.unwrap(), expected, "{range:?}");
        assert_eq!(cloud.get_range("absent", range).await.unwrap(), None);
    }
}

#[tokio::test]
#[ignore = "needs a server"]
async fn large_and_empty_objects_come_back() {
    let cloud = open_at(&new_url());
    let large = "0123456789abcdefg".repeat(600_000);
    create(&cloud, "large", &large).await;
    assert!(cloud.get("large").await.unwrap().unwrap().bytes == large);
    let part = cloud
        .get_range("large", 4_000_000..9_000_000)
        .await
        .unwrap();
    assert!(part.unwrap() == large[4_000_000..9_000_000]);
    create(&cloud, "empty", "").await;
    assert_eq!(cloud.get("empty").await.unwrap().unwrap().bytes, "");
}

#[tokio::test]
#[ignore = "needs a server"]
async fn a_listing_has_all_pages_and_only_its_directory() {
    let cloud = open_at(&new_url());
    assert!(cloud.list("segments").await.unwrap().is_empty());
    // A page of S3 has 1,000 objects.
    let names: Vec<String> = (0..1_010)
        .map(|number| format!("segments/{number:04}"))
        .collect();
    let creates = stream::iter(&names).map(|name| create(&cloud, name, "x"));
    creates.buffer_unordered(RACERS).count().await;
    for other in ["head", "segments-2/a", "segments/app/head"] {
        create(&cloud, other, "x").await;
    }
    let mut listed = cloud.list("segments").await.unwrap();
    listed.sort();
    assert_eq!(listed, names);
}

#[tokio::test]
#[ignore = "needs a server"]
async fn a_prefix_may_have_any_characters() {
    let url = new_url();
    let mut unusual = url.clone();
    unusual.set_path(&format!("{}/größe +1=~*", url.path()));
    let cloud = open_at(&unusual);
    create(&cloud, "segments/a", "x").await;
    assert_eq!(cloud.list("segments").await.unwrap(), ["segments/a"]);
    assert!(open_at(&url).get("segments/a").await.unwrap().is_none());
    cloud.delete("segments/a").await.unwrap();
    assert!(cloud.get("segments/a").await.unwrap().is_none());
}

#[tokio::test]
#[ignore = "needs a server"]
async fn wrong_credentials_are_unauthorized() {
    let wrong = "d3Jvbmd3cm9uZw==";
    let mut variables = Variables::of_process();
    for name in ["AWS_SECRET_ACCESS_KEY", "AZURE_STORAGE_ACCOUNT_KEY"] {
        variables.0.insert(name.to_owned(), wrong.to_owned());
    }
    let cloud = Cloud::open(new_url().as_str(), &variables, &env()).unwrap();
    for error in errors_of_all_requests(&cloud).await {
        assert_eq!(error.kind(), ErrorKind::Unauthorized, "{error}");
        assert!(!format!("{error:?}").contains(wrong), "{error}");
    }
}

#[tokio::test]
#[ignore = "needs a server"]
async fn a_missing_bucket_is_not_empty() {
    let mut url = new_url();
    url.set_host(Some(&format!("missing-{:x}", env().random())))
        .unwrap();
    let cloud = open_at(&url);
    // This test writes nothing, because SeaweedFS would create the bucket.
    for error in [
        cloud.get("head").await.unwrap_err(),
        cloud.get_range("head", 0..1).await.unwrap_err(),
        cloud.list("segments").await.unwrap_err(),
    ] {
        assert_eq!(error.kind(), ErrorKind::InvalidArgument, "{error}");
    }
}

/// The archive as a new process sees it.
fn archive_at(url: &Url, secret: &str) -> Arc<Archive> {
    let objects = open_objects(url.as_str(), &env()).unwrap();
    Archive::new(env(), objects, Some(&Secret::new(secret)), 256 << 10)
}

fn noise(env: &Env) -> Content {
    let bytes = (0..2_000)
        .flat_map(|_| env.random().to_le_bytes())
        .collect();
    Content::Value {
        bytes,
        expires: None,
    }
}

#[tokio::test]
#[ignore = "needs a server"]
async fn another_process_reads_an_archive_after_its_merge_and_collection() {
    let url = new_url();
    let env = env();
    let archive = archive_at(&url, "right");
    assert!(archive.read_head().await.unwrap().is_none());
    let mut head = archive.create(complete()).await.unwrap();
    let mut written = Vec::new();
    for _ in 0..3 {
        let mut writer = archive.writer(&head);
        writer.begin_shard(shard(0), false);
        for _ in 0..30 {
            let key = format!("{:04}", written.len());
            let content = noise(&env);
            writer
                .add(key.as_bytes(), Change::Put(content.clone()))
                .await
                .unwrap();
            written.push(content);
        }
        let run = writer.finish().await.unwrap().unwrap();
        let append = |head: &mut Head| {
            head.append(&run);
            head.marks.insert(shard(0), mark());
            Ok(())
        };
        head = archive.change(&append).await.unwrap();
    }
    assert!(
        archive
            .merge_runs(&head, 0..3, &beat, &Throttle::new(env))
            .await
            .unwrap()
    );
    archive.collect(Duration::ZERO).await.unwrap();

    let other = archive_at(&url, "right");
    let head = other.read_head().await.unwrap().unwrap();
    assert_eq!(head.runs.len(), 1);
    let items = drain(other.reader(&head, None, None)).await.unwrap();
    assert!(items.into_iter().map(|item| item.content).eq(written));
    assert!(other.history().await.unwrap().len() >= 2);
    assert!(other.verify(None, &|_| {}).await.unwrap() >= 4);

    let error = archive_at(&url, "wrong").read_head().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unauthorized);
    let cloud = open_at(&url);
    for segment in cloud.list("segments").await.unwrap() {
        cloud.delete(&segment).await.unwrap();
    }
    let error = drain(other.reader(&head, None, None)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Corruption);
}

#[tokio::test]
#[ignore = "needs a server"]
async fn concurrent_writers_lose_no_change_of_the_head() {
    const WRITERS: usize = 3;
    const CHANGES: usize = 3;
    let url = &new_url();
    let writers = (0..WRITERS).map(|writer| async move {
        let archive = archive_at(url, "secret");
        archive.create(complete()).await.unwrap();
        for change in 0..CHANGES {
            let name = format!("{writer}{change} ");
            let append = |head: &mut Head| {
                let names = head.name.get_or_insert_default();
                if !names.contains(&name) {
                    names.push_str(&name);
                }
                Ok(())
            };
            archive.change(&append).await.unwrap();
        }
    });
    join_all(writers).await;
    let head = archive_at(url, "secret")
        .read_head()
        .await
        .unwrap()
        .unwrap();
    assert_eq!(
        head.name.as_ref().unwrap().split_whitespace().count(),
        WRITERS * CHANGES
    );
}
