//! Segments: damage is found, readers download little, and merges drop only garbage.

use std::time::Duration;

use bytes::Bytes;

use super::{Fixture, MEMORY_BYTES, beat, drain, put, record, shard};
use crate::segment::{FRAME_BYTES, LENGTH_BYTES, SEGMENTS, sealed_length};
use crate::{Change, Content, Head, ObjectFaults};
use ringkeep_base::{ErrorKind, Throttle};
use ringkeep_causality::Payload;

async fn assert_damaged(fixture: &Fixture, name: &str) {
    let read = fixture.read(&fixture.head()).await.map(drop);
    let verified = fixture.archive.verify(None, &|_| {}).await.map(drop);
    for error in [read.unwrap_err(), verified.unwrap_err()] {
        assert_eq!(error.kind(), ErrorKind::Corruption);
        assert!(error.message().contains(name), "{error}");
    }
}

/// Commits one run with ten keys of 20 kB in each shard.
async fn commit_shards(fixture: &Fixture, shards: u16) {
    let mut writer = fixture.archive.writer(&fixture.head());
    for number in 0..shards {
        writer.begin_shard(shard(number), true);
        for key in 0..10 {
            writer
                .add(&[key], put(fixture.noise(20_000)))
                .await
                .unwrap();
        }
    }
    let run = writer.finish().await.unwrap().unwrap();
    fixture.append(&run, shards).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn each_flipped_byte_each_truncation_and_a_missing_segment_are_corruption() {
    let fixture = Fixture::new(1).await;
    let large = vec![7; FRAME_BYTES + 1];
    let changes = [("a", put("1")), ("b", put(large)), ("c", Change::Delete)];
    fixture.commit(&changes).await;
    let name = &fixture.names(SEGMENTS)[0];
    let intact = fixture.objects.contents()[name].clone();
    for at in 0..intact.len() {
        let mut flipped = intact.to_vec();
        flipped[at] ^= 1;
        for damaged in [flipped.into(), intact.slice(..at)] {
            fixture.objects.overwrite(name, damaged);
            assert_damaged(&fixture, name).await;
        }
    }
    fixture.objects.remove(name);
    assert_damaged(&fixture, name).await;
}

#[tokio::test(start_paused = true)]
async fn swapped_segments_and_swapped_frames_are_corruption() {
    let fixture = Fixture::new(1).await;
    fixture.commit(&[("a", put("1"))]).await;
    fixture.commit(&[("a", put("2"))]).await;
    let names = fixture.names(SEGMENTS);
    let other = fixture.objects.contents()[&names[1]].clone();
    fixture.objects.overwrite(&names[0], other);
    assert_damaged(&fixture, &names[0]).await;

    let fixture = Fixture::new(1).await;
    fixture
        .commit(&[("a", put(fixture.noise(2 * FRAME_BYTES)))])
        .await;
    let name = &fixture.names(SEGMENTS)[0];
    let mut bytes = fixture.objects.contents()[name].to_vec();
    let second = LENGTH_BYTES + sealed_length(&bytes).unwrap();
    let length = LENGTH_BYTES + sealed_length(&bytes[second..]).unwrap();
    bytes[second..].rotate_left(length);
    fixture.objects.overwrite(name, bytes.into());
    assert_damaged(&fixture, name).await;
}

#[tokio::test(start_paused = true)]
async fn a_run_without_changes_uploads_nothing() {
    let fixture = Fixture::new(1).await;
    let mut writer = fixture.archive.writer(&fixture.head());
    writer.begin_shard(shard(0), false);
    writer.begin_shard(shard(1), true);
    writer.add(b"a", put("1")).await.unwrap();
    writer.discard_shard();
    assert_eq!(writer.bytes(), 0);
    assert_eq!(writer.finish().await.unwrap(), None);
    assert!(fixture.names(SEGMENTS).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_key_or_a_shard_out_of_order_spoils_the_run() {
    let fixture = Fixture::new(1).await;
    let mut writer = fixture.archive.writer(&fixture.head());
    writer.begin_shard(shard(0), false);
    writer.add(b"a", put("1")).await.unwrap();
    let error = writer.add(b"a", put("2")).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidArgument);
    assert!(writer.finish().await.is_err());
    let mut writer = fixture.archive.writer(&fixture.head());
    writer.begin_shard(shard(1), true);
    writer.begin_shard(shard(0), true);
    assert!(writer.finish().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_shard_is_discarded_after_parts_of_it_were_uploaded() {
    let fixture = Fixture::new(1).await;
    let mut writer = fixture.archive.writer(&fixture.head());
    writer.begin_shard(shard(0), false);
    writer.add(b"kept", put("1")).await.unwrap();
    writer.begin_shard(shard(1), false);
    for key in 0..30 {
        writer
            .add(&[key], put(fixture.noise(20_000)))
            .await
            .unwrap();
    }
    assert!(fixture.names(SEGMENTS).len() > 1);
    writer.discard_shard();
    writer.begin_shard(shard(1), false);
    writer.add(b"again", put("2")).await.unwrap();
    let run = writer.finish().await.unwrap().unwrap();
    let head = fixture.append(&run, 2).await.unwrap();
    assert_eq!(fixture.keys(&head).await, ["kept", "again"]);
}

#[tokio::test(start_paused = true)]
async fn a_reader_goes_on_after_errors_and_dropped_calls() {
    let fixture = Fixture::new(1).await;
    commit_shards(&fixture, 4).await;
    fixture.commit(&[("z", put(fixture.noise(300_000)))]).await;
    let expected = fixture.read(&fixture.head()).await.unwrap();
    fixture.objects.set_faults(ObjectFaults {
        latency: Duration::from_millis(50),
        fail_percent: 80,
        ..ObjectFaults::default()
    });
    let mut reader = fixture.archive.reader(&fixture.head(), None, None);
    let mut items = Vec::new();
    let mut errors = 0;
    let mut drops = 0;
    loop {
        let limit = Duration::from_millis(fixture.env.random_below(5_000));
        match fixture
            .env
            .deadline(limit)
            .limit(reader.next(200_000))
            .await
        {
            Ok(Ok(next)) if next.is_empty() => break,
            Ok(Ok(next)) => items.extend(next),
            Ok(Err(_)) => errors += 1,
            Err(_) => drops += 1,
        }
    }
    assert!(errors > 0 && drops > 0, "{errors} {drops}");
    assert!(items == expected);
}

#[tokio::test(start_paused = true)]
async fn a_reader_skips_replaced_large_values_and_the_segments_before_its_start() {
    let fixture = Fixture::new(1).await;
    fixture.commit(&[("a", put(fixture.noise(4 << 20)))]).await;
    fixture.commit(&[("a", put("small"))]).await;
    assert_eq!(fixture.keys(&fixture.head()).await, ["a"]);
    assert!(fixture.archive.traffic().downloaded_bytes < 2 * MEMORY_BYTES);

    let fixture = Fixture::new(1).await;
    commit_shards(&fixture, 10).await;
    let after = Some((shard(9), Bytes::from(vec![4])));
    let reader = fixture.archive.reader(&fixture.head(), None, after);
    assert_eq!(drain(reader).await.unwrap().len(), 5);
    let downloaded = fixture.archive.traffic().downloaded_bytes;
    assert!(downloaded < fixture.head().stored_bytes() / 4);
}

#[tokio::test(start_paused = true)]
async fn a_reader_opens_all_runs_at_once() {
    let fixture = Fixture::new(1).await;
    for _ in 0..50 {
        fixture.commit(&[("a", put("1"))]).await;
    }
    let latency = Duration::from_millis(100);
    fixture.objects.set_faults(ObjectFaults {
        latency,
        ..ObjectFaults::default()
    });
    let gets = fixture.objects.counts().gets;
    let began = fixture.env.now();
    fixture.read(&fixture.head()).await.unwrap();
    assert!(fixture.env.now() - began < 2 * latency);
    assert_eq!(fixture.objects.counts().gets - gets, 50);
}

#[tokio::test(start_paused = true)]
async fn a_base_drops_only_the_tombstones_of_earlier_generations() {
    let fixture = Fixture::new(1).await;
    let dead = Change::Merge(record(1, 1, Payload::Tombstone));
    let live = Change::Merge(record(1, 1, Payload::Value("1".into())));
    let expired = Change::Put(Content::Value {
        bytes: "1".into(),
        expires: Some(1),
    });
    let changes = [("dead", dead.clone()), ("expired", expired), ("live", live)];
    fixture.commit(&changes).await;
    let succeed = |head: &mut Head| {
        head.generation = 2;
        Ok(())
    };
    fixture.archive.change(&succeed).await.unwrap();
    fixture.commit(&[("recent", dead)]).await;
    fixture.merge(0..2).await.unwrap();
    let keys = fixture.keys(&fixture.head()).await;
    assert_eq!(keys, ["expired", "live", "recent"]);
}

#[tokio::test(start_paused = true)]
async fn a_merge_keeps_later_runs_and_yields_to_another_merge() {
    let fixture = Fixture::new(1).await;
    fixture.commit(&[("a", put("1"))]).await;
    fixture.commit(&[("b", put("1"))]).await;
    let stale = fixture.head();
    fixture.commit(&[("a", Change::Delete)]).await;
    let throttle = Throttle::new(fixture.env.clone());
    for expected in [true, false] {
        let merged = fixture.archive.merge_runs(&stale, 0..2, &beat, &throttle);
        assert_eq!(merged.await.unwrap(), expected);
        assert_eq!(fixture.head().runs.len(), 2);
        assert_eq!(fixture.keys(&fixture.head()).await, ["b"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_busy_archive_needs_at_most_30_uploads_a_minute_and_no_listing() {
    let fixture = Fixture::new(1).await;
    let throttle = Throttle::new(fixture.env.clone());
    let before = fixture.objects.counts();
    for _ in 0..12 * 12 {
        fixture.commit(&[("a", put("1"))]).await;
        fixture
            .archive
            .compact(u64::MAX, &beat, &throttle)
            .await
            .unwrap();
    }
    assert!(fixture.head().runs.len() < 64);
    let after = fixture.objects.counts();
    assert!(after.puts - before.puts <= 12 * 30);
    assert_eq!((after.gets - before.gets, after.lists), (128, before.lists));
}

#[tokio::test(start_paused = true)]
async fn a_read_back_notices_a_missing_oldest_segment_behind_many_new_bytes() {
    let fixture = Fixture::new(1).await;
    fixture.commit(&[("old", put("1"))]).await;
    let oldest = fixture.names(SEGMENTS).remove(0);
    for _ in 0..20 {
        fixture
            .commit(&[("new", put(fixture.noise(450_000)))])
            .await;
    }
    fixture.archive.read_back().await.unwrap();
    let content = fixture.objects.contents()[&oldest].clone();
    fixture.objects.remove(&oldest);
    let error = fixture.archive.read_back().await.unwrap_err();
    assert!(error.message().contains(&oldest), "{error}");
    fixture.archive.recheck(&error).await.unwrap_err();
    fixture.objects.overwrite(&oldest, content);
    let before = fixture.archive.traffic().downloaded_bytes;
    fixture.archive.recheck(&error).await.unwrap();
    assert_eq!(fixture.archive.traffic().downloaded_bytes, before + 1);
}
