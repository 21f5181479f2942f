//! Points in time, and the collection of what no point needs.

use std::time::Duration;

use super::{Fixture, START_MS, beat, full_head, put};
use crate::Head;
use crate::history::HISTORY;
use crate::ledger::DAY_MS;
use crate::probe::{SCRATCH, scratch_name};
use crate::segment::SEGMENTS;
use ringkeep_base::ErrorKind;
use ringkeep_base::dates::rfc3339_ms;

/// Has two segments that only a copy names, and one that the head names.
async fn merged() -> Fixture {
    let fixture = Fixture::new(1).await;
    fixture.commit(&[("a", put("1"))]).await;
    fixture.commit(&[("b", put("1"))]).await;
    fixture.advance(1);
    fixture.merge(0..2).await.unwrap();
    fixture
}

#[tokio::test(start_paused = true)]
async fn an_incomplete_base_is_no_point() {
    let fixture = Fixture::absent(1);
    let kind = async |at_ms| fixture.archive.point(at_ms).await.unwrap_err().kind();
    assert_eq!(kind(None).await, ErrorKind::InvalidArgument);
    let incomplete = Head {
        version: 1,
        ..Head::default()
    };
    fixture.archive.create(incomplete).await.unwrap();
    fixture.commit(&[("a", put("1"))]).await;
    assert_eq!(kind(None).await, ErrorKind::InvalidArgument);
    fixture.advance(10);
    let complete = |head: &mut Head| {
        head.strong_ms = Some(1);
        head.eventual_ms = Some(1);
        Ok(())
    };
    fixture.archive.change(&complete).await.unwrap();
    let point = fixture.archive.point(None).await.unwrap();
    assert_eq!(point.time_ms, START_MS + 10);
    let error = fixture.archive.point(Some(START_MS + 9)).await.unwrap_err();
    assert!(error.message().contains(&rfc3339_ms(point.time_ms)));
}

#[tokio::test(start_paused = true)]
async fn a_point_has_the_buckets_of_its_time() {
    let fixture = Fixture::absent(1);
    fixture.archive.create(full_head()).await.unwrap();
    fixture.advance(10);
    fixture.commit(&[("a", put("1"))]).await;
    fixture.advance(10);
    let drop_bucket = |head: &mut Head| {
        head.buckets.truncate(1);
        Ok(())
    };
    fixture.archive.change(&drop_bucket).await.unwrap();
    for (at_ms, buckets) in [(0, 2), (19, 2), (20, 1)] {
        let point = fixture.archive.point(Some(START_MS + at_ms)).await.unwrap();
        assert_eq!(point.head.buckets.len(), buckets);
    }
    let spans = fixture.archive.history().await.unwrap();
    let spans = spans
        .iter()
        .map(|span| (span.last_ms - START_MS, span.points));
    assert_eq!(spans.collect::<Vec<_>>(), [(10, 2), (20, 1)]);
}

#[tokio::test(start_paused = true)]
async fn segments_outlive_the_last_copy_that_is_kept_by_a_day() {
    let fixture = merged().await;
    fixture.run(&[("orphan", put("1"))]).await;
    fixture
        .objects
        .overwrite(&scratch_name(&fixture.env), "".into());
    fixture.objects.overwrite("segments/1-2", "foreign".into());
    let keep = Duration::from_millis(DAY_MS);
    for (hours, expected) in [(23, [5, 1, 1]), (2, [4, 1, 0]), (24, [2, 0, 0])] {
        fixture.live(hours).await;
        fixture.archive.collect(keep).await.unwrap();
        let counts = [SEGMENTS, HISTORY, SCRATCH].map(|name| fixture.names(name).len());
        assert_eq!(counts, expected);
        fixture.archive.verify(None, &|_| {}).await.unwrap();
    }
    assert_eq!(fixture.keys(&fixture.head()).await, ["a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_jumps_deletes_neither_history_nor_a_run_in_flight() {
    let fixture = merged().await;
    let run = fixture.run(&[("c", put("1"))]).await;
    fixture.advance(365 * DAY_MS);
    fixture.archive.change(&beat).await.unwrap();
    fixture.archive.collect(Duration::ZERO).await.unwrap();
    let head = fixture.append(&run, 1).await.unwrap();
    assert_eq!(fixture.keys(&head).await, ["a", "b", "c"]);
    assert_eq!(fixture.archive.verify(None, &|_| {}).await.unwrap(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_writer_cannot_name_a_segment_that_may_be_collected() {
    let fixture = Fixture::new(1).await;
    let run = fixture.run(&[("a", put("1"))]).await;
    fixture.live(13).await;
    let error = fixture.append(&run, 1).await.unwrap_err();
    assert!(error.message().contains("12 hours"), "{error}");
    fixture.commit(&[("a", put("1"))]).await;
}

#[tokio::test(start_paused = true)]
async fn a_damaged_copy_stops_the_collection() {
    let fixture = merged().await;
    fixture.live(25).await;
    fixture
        .objects
        .overwrite(&fixture.names(HISTORY)[0], "".into());
    let error = fixture.archive.collect(Duration::MAX).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Corruption);
    assert_eq!(fixture.names(SEGMENTS).len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_missing_copy_is_noticed_unless_it_is_the_oldest() {
    let fixture = merged().await;
    for key in ["c", "d"] {
        fixture.advance(10);
        fixture.commit(&[(key, put("1"))]).await;
        fixture.advance(10);
        fixture.merge(0..2).await.unwrap();
    }
    let (archive, names) = (&fixture.archive, fixture.names(HISTORY));
    let at_ms = Some(START_MS + 15);
    archive.verify(None, &|_| {}).await.unwrap();
    archive.point(at_ms).await.unwrap();
    fixture.objects.remove(&names[1]);
    let error = archive.verify(None, &|_| {}).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Corruption);
    assert_eq!(archive.point(at_ms).await.unwrap_err().kind(), error.kind());
    fixture.objects.remove(&names[0]);
    archive.verify(None, &|_| {}).await.unwrap();
}
