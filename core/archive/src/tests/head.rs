//! The head: secrets, damage, races, and servers that answer badly.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::{Fixture, beat, complete, full_head, put};
use crate::envelope::{HEAD, MAGIC, with_checksum};
use crate::{Head, ObjectFaults};
use ringkeep_base::{Error, ErrorKind};

#[tokio::test(start_paused = true)]
async fn all_fields_of_a_head_are_read_back() {
    let fixture = Fixture::absent(1);
    assert_eq!(fixture.archive.read_head().await.unwrap(), None);
    fixture.archive.create(full_head()).await.unwrap();
    fixture.commit(&[("a", put("1"))]).await;
    let read = fixture.other(None).create(complete()).await.unwrap();
    assert_eq!(read, fixture.head());
    assert_eq!(read.buckets, full_head().buckets);
    assert!(fixture.names("scratch").is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_unreadable_archive_is_never_absent() {
    let fixture = Fixture::new(1).await;
    fixture.commit(&[("a", put("1"))]).await;
    let kind = async || {
        fixture
            .other(None)
            .create(complete())
            .await
            .unwrap_err()
            .kind()
    };
    let healthy = ObjectFaults::default();
    fixture.objects.set_faults(ObjectFaults {
        is_denied: true,
        ..healthy
    });
    assert_eq!(kind().await, ErrorKind::Unauthorized);
    fixture.objects.set_faults(ObjectFaults {
        is_down: true,
        ..healthy
    });
    assert_eq!(kind().await, ErrorKind::Io);
    fixture.objects.set_faults(healthy);

    let intact = fixture.objects.contents()[HEAD].clone();
    for at in 0..intact.len() {
        let mut flipped = intact.to_vec();
        flipped[at] ^= 1;
        for damaged in [flipped.into(), intact.slice(..at)] {
            fixture.objects.overwrite(HEAD, damaged);
            assert_eq!(kind().await, ErrorKind::Corruption);
        }
    }
    fixture
        .objects
        .overwrite(HEAD, with_checksum([MAGIC, &[2]].concat()));
    assert_eq!(kind().await, ErrorKind::VersionMismatch);
    fixture.objects.remove(HEAD);
    assert_eq!(kind().await, ErrorKind::Corruption);
}

#[tokio::test(start_paused = true)]
async fn a_wrong_secret_is_unauthorized_and_changes_nothing() {
    for (right, wrong) in [(Some("a"), Some("b")), (Some("a"), None), (None, Some("a"))] {
        let fixture = Fixture::absent(1);
        fixture.other(right).create(complete()).await.unwrap();
        let before = fixture.objects.contents();
        let archive = fixture.other(wrong);
        for result in [
            archive.create(complete()).await,
            archive.change(&beat).await,
        ] {
            assert_eq!(result.unwrap_err().kind(), ErrorKind::Unauthorized);
        }
        assert_eq!(fixture.objects.contents(), before);
    }
}

#[tokio::test(start_paused = true)]
async fn a_rotation_rewrites_only_the_head_and_keeps_the_history() {
    let mut fixture = Fixture::absent(1);
    fixture.archive = fixture.other(Some("old"));
    fixture.archive.create(complete()).await.unwrap();
    fixture.commit(&[("a", put("1"))]).await;
    let then_ms = fixture.env.unix_ms();
    fixture.advance(1);
    fixture.commit(&[("b", put("1"))]).await;
    fixture.merge(0..2).await.unwrap();
    let mut before = fixture.objects.contents();
    fixture.other(Some("new,old")).change(&beat).await.unwrap();
    let new = fixture.other(Some("new"));
    new.change(&beat).await.unwrap();
    let point = new.point(Some(then_ms)).await.unwrap();
    assert_eq!(fixture.keys(&point.head).await, ["a"]);
    assert!(fixture.archive.read_head().await.is_err());
    let after = fixture.objects.contents();
    before.insert(HEAD.to_owned(), after[HEAD].clone());
    assert_eq!(after, before);
}

#[tokio::test(start_paused = true)]
async fn a_change_counts_once_despite_lost_answers_late_writes_and_passing_conflicts() {
    let fixture = Fixture::absent(1);
    fixture.objects.set_faults(ObjectFaults {
        lost_answer_percent: 10,
        late_percent: 15,
        late_by: Duration::from_millis(300),
        conflict_percent: 10,
        ..ObjectFaults::default()
    });
    fixture.archive.create(complete()).await.unwrap();
    for count in 1..=200 {
        assert_eq!(
            fixture
                .archive
                .change(&beat)
                .await
                .unwrap()
                .roster
                .worked_ms,
            count
        );
    }
}

#[tokio::test(start_paused = true)]
async fn twelve_writers_create_one_archive_and_all_get_through_in_seconds() {
    for seed in 0..10 {
        let fixture = Fixture::absent(seed);
        fixture.objects.set_faults(ObjectFaults {
            latency: Duration::from_millis(100),
            lost_answer_percent: 5,
            ..ObjectFaults::default()
        });
        let archives: Vec<_> = (0..12).map(|_| fixture.other(None)).collect();
        let heads = join_all(archives.iter().map(|archive| archive.create(complete()))).await;
        let heads: Vec<Arc<Head>> = heads.into_iter().map(Result::unwrap).collect();
        assert!(heads.iter().all(|head| *head == heads[0]));
        let began = fixture.env.now();
        for changed in join_all(archives.iter().map(|archive| archive.change(&beat))).await {
            changed.unwrap();
        }
        assert!(fixture.env.now() - began < Duration::from_secs(4));
        assert_eq!(
            fixture
                .archive
                .read_head()
                .await
                .unwrap()
                .unwrap()
                .roster
                .worked_ms,
            12
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_error_of_a_change_counts_only_for_the_present_head() {
    let fixture = Fixture::new(1).await;
    fixture.other(None).change(&beat).await.unwrap();
    let second_beat = |head: &mut Head| match head.roster.worked_ms {
        1 => beat(head),
        _ => Err(Error::invalid("another beat")),
    };
    assert_eq!(
        fixture
            .archive
            .change(&second_beat)
            .await
            .unwrap()
            .roster
            .worked_ms,
        2
    );
    let error = fixture.archive.change(&second_beat).await.unwrap_err();
    assert_eq!(error.message(), "another beat");
}

#[tokio::test(start_paused = true)]
async fn dropped_changes_and_late_reads_never_turn_the_known_head_back() {
    let fixture = Fixture::new(1).await;
    let env = &fixture.env;
    fixture.objects.set_faults(ObjectFaults {
        latency: Duration::from_millis(100),
        ..ObjectFaults::default()
    });
    let write = async {
        for _ in 0..100 {
            let deadline = env.deadline(Duration::from_millis(env.random_below(200)));
            if let Ok(changed) = deadline.limit(fixture.archive.change(&beat)).await {
                changed.unwrap();
            }
        }
    };
    let read = async || {
        for _ in 0..100 {
            let before = fixture.head().counter;
            fixture.archive.read_head().await.unwrap();
            assert!(fixture.head().counter >= before);
        }
    };
    tokio::join!(write, read(), read(), read());
    let head = fixture.archive.change(&beat).await.unwrap();
    assert_eq!(head.roster.worked_ms + 1, head.counter);
}

#[tokio::test(start_paused = true)]
async fn a_server_that_ignores_conditions_gets_no_head() {
    let fixture = Fixture::absent(1);
    fixture.objects.set_faults(ObjectFaults {
        ignores_conditions: true,
        ..ObjectFaults::default()
    });
    let error = fixture.archive.create(complete()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidArgument);
    assert!(fixture.objects.contents().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_deleted_head_stays_deleted_even_if_the_server_would_accept_its_version() {
    let fixture = Fixture::absent(1);
    fixture.objects.set_faults(ObjectFaults {
        ignores_version_if_absent: true,
        ..ObjectFaults::default()
    });
    fixture.archive.create(complete()).await.unwrap();
    fixture.archive.change(&beat).await.unwrap();
    fixture.objects.remove(HEAD);
    let error = fixture.archive.change(&beat).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Corruption);
    assert!(fixture.objects.contents().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_head_refuses_the_run_of_another_archive() {
    let run = Fixture::new(1).await.run(&[("a", put("1"))]).await;
    let error = Fixture::new(2).await.append(&run, 1).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidArgument);
}

#[tokio::test(start_paused = true)]
async fn a_server_that_wants_entity_tags_without_quotes_works() {
    let fixture = Fixture::absent(1);
    fixture.objects.set_faults(ObjectFaults {
        refuses_quotes: true,
        ..ObjectFaults::default()
    });
    fixture.archive.create(complete()).await.unwrap();
    let other = fixture.other(None);
    other.change(&beat).await.unwrap();
    let counter = other.known_head().unwrap().counter;
    let head = fixture.archive.change(&beat).await.unwrap();
    assert_eq!(head.counter, counter + 1);
}

#[tokio::test(start_paused = true)]
async fn a_request_that_was_too_slow_gets_more_time() {
    for (close, delay) in [(25, 3), (500, 7)] {
        let fixture = Fixture::new(1).await;
        let end = fixture
            .archive
            .requests
            .env
            .deadline(Duration::from_secs(close));
        fixture.archive.hurry(end);
        // For each direction.
        fixture.objects.set_delay(Duration::from_secs(delay));
        fixture.archive.read_head().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn parallel_downloads_end_on_a_slow_link() {
    for bytes_per_ms in [600, 20] {
        let fixture = Fixture::new(1).await;
        fixture.objects.overwrite("large", fixture.noise(2 << 20));
        fixture.objects.set_faults(ObjectFaults {
            bytes_per_ms,
            ..ObjectFaults::default()
        });
        let downloads = (0..16).map(|_| fixture.archive.requests.get_range("large", 0..2 << 20));
        assert!(join_all(downloads).await.iter().all(Result::is_ok));
    }
}
