//! Random runs, merges and points in time agree with a map, also while the bucket has faults.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::{Fixture, drain, mark, record, shard};
use crate::{Change, Content, Head, Item, ObjectFaults, RunWriter};
use ringkeep_base::BucketId;
use ringkeep_causality::{Payload, decode, encode};
use ringkeep_ring::shard::ShardId;

const SHARDS: u16 = 6;

type Keys = BTreeMap<Bytes, Content>;

#[derive(Clone, Default)]
struct Model(BTreeMap<ShardId, Keys>);

impl Model {
    fn items(&self) -> Vec<Item> {
        let mut items = Vec::new();
        for (&shard, keys) in &self.0 {
            for (key, content) in keys.clone() {
                items.push(Item {
                    shard,
                    key,
                    content,
                });
            }
        }
        items
    }
}

fn apply(keys: &mut Keys, key: Bytes, change: Change) {
    let content = match (change, keys.remove(&key)) {
        (Change::Delete, _) => return,
        (Change::Put(content), _) => content,
        (Change::Merge(new), Some(Content::Record(old))) => {
            let merged = decode(&old).unwrap().merge(&decode(&new).unwrap());
            Content::Record(encode(&merged))
        }
        (Change::Merge(new), _) => Content::Record(new),
    };
    keys.insert(key, content);
}

fn any_change(fixture: &Fixture) -> Change {
    let env = &fixture.env;
    let size = match env.random_below(40) {
        0 => 65_530 + env.random_below(80_000),
        1..6 => env.random_below(30_000),
        _ => env.random_below(20),
    };
    let bytes = fixture.noise(size as usize);
    let node = env.random_below(3) as u32;
    let sibling = record(
        node,
        1 + env.random_below(1 << 60),
        Payload::Value(bytes.clone()),
    );
    match env.random_below(6) {
        0 => Change::Delete,
        1 => Change::Put(Content::Value {
            bytes,
            expires: Some(env.random_below(3)).filter(|ms| *ms > 0),
        }),
        2 => Change::Put(Content::Record(sibling)),
        _ => Change::Merge(sibling),
    }
}

async fn write_shard(fixture: &Fixture, writer: &mut RunWriter, keys: &mut Keys) {
    for key in ["", "a", "ab", "b", "c", "d", "e", "f"] {
        if fixture.env.random_below(2) == 0 {
            let change = any_change(fixture);
            writer.add(key.as_bytes(), change.clone()).await.unwrap();
            apply(keys, key.into(), change);
        }
    }
}

async fn write_run(fixture: &Fixture, model: &mut Model) {
    let one_in = |bound| fixture.env.random_below(bound) == 0;
    let mut writer = fixture.archive.writer(&fixture.head());
    for shard in (0..SHARDS).map(shard) {
        if one_in(3) {
            writer.begin_shard(shard, one_in(2));
            write_shard(fixture, &mut writer, &mut Keys::new()).await;
            writer.discard_shard();
        }
        if one_in(20) {
            model.0.remove(&shard);
        } else if one_in(2) {
            let clears = !model.0.contains_key(&shard) || one_in(8);
            let keys = model.0.entry(shard).or_default();
            if clears {
                keys.clear();
            }
            writer.begin_shard(shard, clears);
            write_shard(fixture, &mut writer, keys).await;
        }
    }
    let run = writer.finish().await.unwrap();
    let generation = fixture.head().generation + u32::from(one_in(10));
    let commit = |head: &mut Head| {
        run.iter().for_each(|run| head.append(run));
        head.marks = model.0.keys().map(|shard| (*shard, mark())).collect();
        head.generation = generation;
        Ok(())
    };
    fixture.archive.change(&commit).await.unwrap();
}

async fn check(seed: u64, faults: ObjectFaults) {
    let fixture = Fixture::new(seed).await;
    let env = &fixture.env;
    fixture.objects.set_faults(faults);
    let mut model = Model::default();
    let mut points = vec![(env.unix_ms(), model.clone())];
    for _ in 0..25 {
        fixture.advance(10);
        let runs = fixture.head().runs.len() as u64;
        if runs > 2 && env.random_below(4) == 0 {
            let start = env.random_below(runs - 1);
            let end = start + 2 + env.random_below(runs - start - 1);
            assert!(fixture.merge(start as usize..end as usize).await.unwrap());
        } else {
            write_run(&fixture, &mut model).await;
        }
        points.push((env.unix_ms(), model.clone()));
    }
    let other = fixture.other(None);
    for (time_ms, model) in points {
        let point = other.point(Some(time_ms + 5)).await.unwrap();
        assert!(point.time_ms <= time_ms);
        let mut expected = model.items();
        let items = fixture.read(&point.head).await.unwrap();
        assert!(items == expected, "seed {seed} at {time_ms}");

        let bucket = Some(BucketId(env.random_below(3) as u32)).filter(|bucket| bucket.0 < 2);
        let after = (shard(env.random_below(4) as u16), Bytes::from("ab"));
        expected.retain(|item| bucket.is_none_or(|bucket| item.shard.bucket == bucket));
        expected.retain(|item| (item.shard, item.key.clone()) > after);
        let items = drain(other.reader(&point.head, bucket, Some(after))).await;
        assert!(items.unwrap() == expected, "seed {seed} at {time_ms}");
    }
    other.verify(None, &|_| {}).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn each_point_has_the_keys_of_its_time() {
    for seed in 0..12 {
        check(seed, ObjectFaults::default()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn failures_lost_answers_and_late_writes_change_no_point() {
    let faults = ObjectFaults {
        latency: Duration::from_millis(80),
        fail_percent: 3,
        lost_answer_percent: 3,
        late_percent: 5,
        late_by: Duration::from_secs(1),
        conflict_percent: 3,
        ..ObjectFaults::default()
    };
    for seed in 20..26 {
        check(seed, faults).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_seed_repeats_all_names_and_sizes_but_no_content() {
    let mut results = Vec::new();
    for _ in 0..2 {
        let fixture = Fixture::new(1).await;
        let mut model = Model::default();
        for _ in 0..5 {
            write_run(&fixture, &mut model).await;
        }
        results.push(fixture.objects.contents());
    }
    assert!(results[0].keys().eq(results[1].keys()));
    for (first, second) in results[0].values().zip(results[1].values()) {
        assert_eq!(first.len(), second.len());
        assert!(first != second);
    }
}
