//! Stress test with real threads. Each worker writes its own keys and verifies them, while other threads
//! flush, compact and take snapshots. `RINGKEEP_STEPS` sets the steps per worker; `make soak` runs many.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::tests::settings;
use super::{DiskEngine, DiskSettings};
use crate::engine::{Batch, Engine};
use crate::key::DATA;

const WORKERS: u8 = 3;
const KEYS: u64 = 500;

/// A worker thread with the expected content of its keys.
struct Worker<'a> {
    engine: &'a DiskEngine,
    number: u8,
    /// Part of each key. The worker drops the key range of a generation, then uses the next one.
    generation: u32,
    random: u64,
    model: BTreeMap<Bytes, Bytes>,
}

impl Worker<'_> {
    fn draw(&mut self, bound: u64) -> u64 {
        // Marsaglia, Xorshift RNGs, 2003.
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random % bound
    }

    /// A key of a generation. Key 0 is the lower bound of its range.
    fn key(&self, generation: u32, key: u64) -> Bytes {
        Bytes::from(
            [
                &[DATA, self.number][..],
                &generation.to_be_bytes(),
                &key.to_be_bytes(),
            ]
            .concat(),
        )
    }

    fn change(&mut self) {
        let mut batch = Batch::new();
        for _ in 0..=self.draw(10) {
            let drawn = self.draw(KEYS);
            let key = self.key(self.generation, drawn);
            if self.draw(4) == 0 {
                batch.delete(key.clone());
                self.model.remove(&key);
            } else {
                let length = usize::try_from(self.draw(400)).unwrap();
                let value = Bytes::from(vec![u8::try_from(self.draw(256)).unwrap(); length]);
                batch.put(key.clone(), value.clone());
                self.model.insert(key, value);
            }
        }
        self.engine.apply(batch).unwrap();
    }

    /// Writes a large sorted batch.
    fn put_sorted(&mut self) {
        let mut batch = Batch::new();
        let first = self.draw(KEYS - 100);
        for number in first..first + 100 {
            let key = self.key(self.generation, number);
            let value = Bytes::from(self.random.to_string());
            batch.put(key.clone(), value.clone());
            self.model.insert(key, value);
        }
        self.engine.apply(batch).unwrap();
    }

    fn check(&self) {
        let from = self.key(0, 0);
        let to = self.key(u32::MAX, 0);
        let page = self
            .engine
            .scan(&from, &to, usize::MAX, usize::MAX)
            .unwrap();
        assert_eq!(
            page.items,
            Vec::from_iter(self.model.clone()),
            "worker {}",
            self.number
        );
    }

    fn work(&mut self, steps: u64) {
        for _ in 0..steps {
            match self.draw(100) {
                0..66 => self.change(),
                66..70 => self.put_sorted(),
                70..95 => {
                    let drawn = self.draw(KEYS);
                    let key = self.key(self.generation, drawn);
                    assert_eq!(
                        self.engine.get(&key).unwrap().as_ref(),
                        self.model.get(&key)
                    );
                }
                95..99 => self.check(),
                _ => {
                    let next = self.generation + 1;
                    self.engine
                        .drop_range(&self.key(self.generation, 0), &self.key(next, 0))
                        .unwrap();
                    self.generation = next;
                    self.model.clear();
                }
            }
        }
        self.check();
    }
}

#[test]
fn threads_see_their_own_changes_during_flushes_and_merges() {
    let steps = std::env::var("RINGKEEP_STEPS")
        .ok()
        .and_then(|steps| steps.parse().ok())
        .unwrap_or(20_000);
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("data");
    let small = || DiskSettings {
        memtable_bytes: 256 << 10,
        table_bytes: 4 << 10,
        ..settings()
    };
    let engine = DiskEngine::open(&path, small()).unwrap();
    // Written once and never changed, so every snapshot must contain them.
    let kept = |number: u32| Bytes::from([&[DATA, WORKERS][..], &number.to_be_bytes()].concat());
    let mut batch = Batch::new();
    (0..1_000).for_each(|number| batch.put(kept(number), Bytes::from_static(b"kept")));
    engine.apply(batch).unwrap();

    let ended = AtomicBool::new(false);
    let new = |number| Worker {
        engine: &engine,
        number,
        generation: 0,
        random: u64::from(number) + 1,
        model: BTreeMap::new(),
    };
    let models = std::thread::scope(|scope| {
        let workers = (0..WORKERS).map(|number| {
            scope.spawn(move || {
                let mut worker = new(number);
                worker.work(steps);
                worker.model
            })
        });
        let workers: Vec<_> = workers.collect();
        scope.spawn(|| {
            while !ended.load(Ordering::Acquire) {
                engine.flush().unwrap();
                engine.reclaim().unwrap();
            }
        });
        scope.spawn(|| {
            while !ended.load(Ordering::Acquire) {
                let snapshot = engine.snapshot(&kept(0), &kept(u32::MAX)).unwrap();
                let items: Vec<_> = snapshot.map(Result::unwrap).collect();
                assert_eq!(items.len(), 1_000);
            }
        });
        let models: Vec<_> = workers
            .into_iter()
            .map(std::thread::ScopedJoinHandle::join)
            .collect();
        ended.store(true, Ordering::Release);
        models
    });
    engine.close().unwrap();
    drop(engine);
    let engine = DiskEngine::open(&path, small()).unwrap();
    for (number, model) in (0..).zip(models) {
        let page = engine
            .scan(&[DATA, number], &[DATA, number + 1], usize::MAX, usize::MAX)
            .unwrap();
        assert_eq!(
            page.items,
            Vec::from_iter(model.unwrap()),
            "worker {number}"
        );
    }
}
