//! Tests large collections on a view in memory: their contents against a model, their costs, and their pages' end.

use std::collections::BTreeMap;
use std::collections::VecDeque;

use proptest::prelude::*;

use super::*;
use crate::{Redis, find};
use ringkeep_base::Env;
use ringkeep_base::ids::Time;
use ringkeep_commands::collections::anchor_due_ms;
use ringkeep_commands::{Call, Command, Done, Extension, FoundValue, Lines, ShardRules, pack};

const HELD_BYTES_MAX: usize = 1 << 30;

/// A shard that counts its lookups and the bytes that it writes.
#[derive(Default)]
struct Shard {
    records: BTreeMap<Bytes, Bytes>,
    lines: Lines,
    now_ms: u64,
    lookups: usize,
    written: usize,
}

fn found(value: &Bytes) -> FoundValue {
    FoundValue {
        version: Time(1),
        expires: None,
        value: value.clone(),
    }
}

impl View for Shard {
    /// A damaged head can claim any number of entries. A node refuses that in the same way.
    fn hold(&mut self, bytes: usize) -> Result<usize> {
        let left = HELD_BYTES_MAX.checked_sub(bytes);
        left.ok_or_else(ringkeep_commands::replies_too_large)
    }

    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn value_bytes_max(&self) -> usize {
        8 << 20
    }

    fn get(&mut self, key: &Bytes) -> Result<Option<FoundValue>> {
        self.lookups += 1;
        Ok(self.records.get(key).map(found))
    }

    fn range(
        &mut self,
        from: &Bytes,
        to: &Bytes,
        limit: usize,
        _: usize,
    ) -> Result<Vec<(Bytes, FoundValue)>> {
        let records = self.records.range(from.clone()..to.clone()).take(limit);
        Ok(records
            .map(|(key, value)| (key.clone(), found(value)))
            .collect())
    }

    fn lines(&mut self) -> Result<&mut Lines> {
        Ok(&mut self.lines)
    }

    fn put(&mut self, key: &Bytes, value: Bytes, _: Expiry) -> Result<()> {
        self.written += key.len() + value.len();
        self.records.insert(key.clone(), value);
        Ok(())
    }

    fn delete(&mut self, key: &Bytes) -> Result<()> {
        self.written += key.len();
        self.records.remove(key);
        Ok(())
    }
}

impl Shard {
    fn run(&mut self, line: &str) -> Reply {
        let words: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
        let command = find(&words[0]).unwrap();
        if let Some(basic) = command.basic() {
            return basic.call(words[1..].to_vec()).run(self).unwrap();
        }
        self.run_call(&command.call(words[1].clone(), &words[1..], false, None))
            .unwrap()
    }

    fn run_call(&mut self, call: &Call) -> Done {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let env = &Env::system(runtime.handle().clone()).unwrap();
        let rules = ShardRules {
            env,
            colocated: true,
            scripts: true,
            key_bytes_max: 99,
            script_bytes_max: 64 << 20,
            has_key: &|_| true,
        };
        Redis::default().run(self, call, rules)
    }

    /// Does the work of the sweep until no anchor is due.
    fn sweep(&mut self) {
        let now_ms = self.now_ms;
        let is_due = |(key, value): &(&Bytes, &Bytes)| {
            anchor_due_ms(key, value).is_some_and(|due| due <= now_ms)
        };
        while let Some(anchor) = self.records.iter().find(is_due).map(|(key, _)| key.clone()) {
            collect(self, &Command::Collect.call([anchor, pack([512])])).unwrap();
        }
    }

    /// Appends the numbers of a range to the list `k`, each with this many digits.
    fn push(&mut self, numbers: Range<usize>, digits: usize) {
        let values: Vec<_> = numbers.map(|number| format!("{number:0digits$}")).collect();
        self.run(&format!("rpush k {}", values.join(" ")));
    }

    /// The lookups and the written bytes of a command.
    fn cost(&mut self, line: &str) -> (usize, usize) {
        self.lookups = 0;
        self.written = 0;
        self.run(line);
        (self.lookups, self.written)
    }
}

#[test]
fn a_small_collection_is_one_record() {
    let mut shard = Shard::default();
    [
        "hset h a 1 b 2",
        "sadd s a b",
        "zadd z 1 a 2 b",
        "rpush l a b",
        "xadd x * a 1",
    ]
    .iter()
    .for_each(|line| drop(shard.run(line)));
    assert_eq!(shard.records.len(), 5);
}

#[test]
fn the_ends_of_a_long_list_cost_a_few_pages_however_many_elements_have_passed() {
    let mut shard = Shard::default();
    for round in 0..3 {
        shard.push(round * 20_000..(round + 1) * 20_000, 100);
        for line in ["rpush k job", "lpop k", "lindex k 9000", "lset k 9000 job"] {
            let (lookups, written) = shard.cost(line);
            assert!(
                lookups <= 6 && written < 4_000,
                "{line}: {lookups} lookups, {written} bytes"
            );
        }
        shard.run("lpop k 15000");
    }
}

#[test]
fn most_pushes_and_pops_of_a_long_list_use_only_its_head() {
    let mut shard = Shard::default();
    shard.push(0..20_000, 100);
    let push = format!("rpush k {:0100}", 7);
    let lookups: usize = (0..1_000)
        .map(|_| shard.cost(&push).0 + shard.cost("lpop k").0)
        .sum();
    assert!(lookups < 2_000 * 3 / 2, "{lookups} lookups");
    assert!(
        shard.records.len() < 20_000 / 8,
        "the pages are not full: {}",
        shard.records.len()
    );
}

#[test]
fn a_sliding_window_drops_any_number_of_members_at_once_and_frees_their_names_later() {
    let mut shard = Shard::default();
    for round in 0..20 {
        let members =
            (round * 5_000..(round + 1) * 5_000).map(|number| format!(" {number} m{number}"));
        shard.run(&format!("zadd k{}", members.collect::<String>()));
        let (lookups, written) = shard.cost(&format!("zremrangebyscore k 0 ({}", round * 5_000));
        assert!(
            lookups < 20 && written < 20_000,
            "{lookups} lookups, {written} bytes"
        );
        shard.sweep();
        assert!(
            shard.records.len() < 800,
            "{} records in round {round}",
            shard.records.len()
        );
    }
    for (line, reply) in [
        ("zcard k", 5_000),
        ("zrem k m94999 m95000", 1),
        ("zadd k nx 1 m94998", 1),
    ] {
        assert_eq!(shard.run(line), Reply::Integer(reply), "{line}");
    }
    assert_eq!(shard.run("zscore k m94997"), Reply::Null);
    let Reply::Array(page) = shard.run("zscan k 0 match m94* count 4096") else {
        panic!()
    };
    assert!(
        matches!(&page[1], Reply::Array(found) if found.len() <= 2),
        "{page:?}"
    );
    assert_eq!(shard.run("zunionstore other 1 k"), Reply::Integer(5_000));
    ["zpopmin k 4998", "del other"]
        .iter()
        .for_each(|line| drop(shard.run(line)));
    shard.sweep();
    assert_eq!(
        (shard.records.len(), shard.run("zrank k m99999")),
        (1, Reply::Integer(1))
    );
}

#[test]
fn counting_an_intersection_ends_at_its_limit() {
    let mut shard = Shard::default();
    let members = (0..20_000)
        .map(|number| number.to_string())
        .collect::<Vec<_>>()
        .join(" ");
    shard.run(&format!("sadd s {members}"));
    assert_eq!(shard.run("sintercard 2 s s limit 300"), Reply::Integer(300));
    assert!(20 * shard.cost("sintercard 2 s s limit 10").0 < shard.cost("sintercard 2 s s").0);
}

#[test]
fn a_large_element_is_not_written_again_when_it_gets_a_neighbour() {
    let mut shard = Shard::default();
    let large = "v".repeat(50_000);
    for number in 0..200 {
        for line in [
            format!("rpush k {large}"),
            format!("lpush k {number}{large}"),
            format!("hset h {number} {large}"),
        ] {
            assert!(shard.cost(&line).1 < 60_000, "{} {number}", &line[..5]);
        }
    }
}

#[test]
fn removing_many_elements_writes_little_and_frees_their_pages_later() {
    for (line, left) in [
        ("del k", 0),
        ("ltrim k 9000 9000", 1),
        ("pexpire k 0", 0),
        ("rename other k", 1),
    ] {
        let mut shard = Shard::default();
        shard.push(0..20_000, 100);
        if line.contains("other") {
            shard.run("set other v");
        }
        assert!(
            shard.cost(line).1 < 10_000 && shard.records.len() > 1_000,
            "{line}"
        );
        shard.sweep();
        assert_eq!(shard.records.len(), left, "{line}");
    }
}

#[test]
fn pages_stay_as_long_as_a_key_has_them() {
    let mut shard = Shard::default();
    shard.push(0..500, 100);
    shard.run("rename k renamed");
    // These get the same name in the same millisecond.
    shard.push(500..1_000, 100);
    shard.run("del k");
    shard.push(1_000..1_500, 100);
    shard.now_ms += CHECK_INTERVAL_MS;
    shard.sweep();
    for (key, number) in [("renamed", 250), ("k", 1_250)] {
        assert_eq!(
            shard.run(&format!("lindex {key} 250")),
            Reply::bulk(format!("{number:0100}"))
        );
        shard.run(&format!("set {key} v"));
    }
    shard.now_ms += CHECK_INTERVAL_MS;
    shard.sweep();
    assert_eq!(shard.records.len(), 2);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_list_of_any_height_has_the_elements_of_its_model(steps in prop::collection::vec((0..8, 0..3_000_usize, 1..900_usize), 1..25)) {
        let mut shard = Shard::default();
        let mut model = VecDeque::new();
        for (kind, at, count) in steps {
            match kind {
                0 | 1 => {
                    shard.push(at..at + count, at % 700);
                    model.extend((at..at + count).map(|number| format!("{number:0digits$}", digits = at % 700)));
                }
                2 => {
                    shard.run(&format!("ltrim k {} -{count}", at / 9));
                    model.truncate((model.len() + 1).saturating_sub(count));
                    model.drain(..model.len().min(at / 9));
                }
                3 if at < model.len() => {
                    model[at] = "x".repeat(count * 9);
                    shard.run(&format!("lset k {at} {}", model[at]));
                }
                4 => {
                    let values = (0..count / 9).map(|number| format!("{number:0digits$}", digits = at % 200));
                    for value in values {
                        shard.run(&format!("lpush k {value}"));
                        model.push_front(value);
                    }
                }
                5 => for _ in 0..count / 9 {
                    let (line, value) = if at % 2 == 0 { ("lpop k", model.pop_front()) } else { ("rpop k", model.pop_back()) };
                    prop_assert_eq!(shard.run(line), Reply::value(value.map(Bytes::from)));
                },
                6 if at < model.len() => {
                    let value = model[at].clone();
                    shard.run(&format!("lrem k 0 {value}"));
                    model.retain(|other| *other != value);
                }
                _ => shard.sweep(),
            }
        }
        shard.sweep();
        prop_assert_eq!(shard.run("lpop k 99999"), match model.is_empty() {
            true => Reply::NullArray,
            false => Reply::Array(model.into_iter().map(Reply::bulk).collect()),
        });
        shard.sweep();
        prop_assert_eq!(shard.records.len(), 0);
    }

    /// A writer can store any bytes with the command of a restore.
    #[test]
    fn damaged_pages_cause_errors_but_no_panic(which in 0..99_usize, at in 0..400_usize, byte: u8) {
        let mut shard = Shard::default();
        shard.push(0..300, 20);
        let which = which % shard.records.len();
        let value = shard.records.values_mut().nth(which).unwrap();
        let mut bytes = value.to_vec();
        bytes[at % value.len().min(60)] = byte;
        *value = bytes.into();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let env = &Env::system(runtime.handle().clone()).unwrap();
        let rules = ShardRules { env, colocated: true, scripts: true, key_bytes_max: 99, script_bytes_max: 64 << 20, has_key: &|_| true };
        for line in ["lrange k 0 -1", "lpush k a", "lset k 150 b", "lrem k 0 b", "rpop k 200"] {
            let words: Vec<_> = line.split(' ').map(Bytes::from).collect();
            let call = find(&words[0]).unwrap().call(words[1].clone(), &words[1..], false, None);
            let _any = Redis::default().run(&mut shard, &call, rules);
        }
    }
}

#[test]
fn a_carrier_cannot_hide_a_basic_command() {
    let arguments = ["k", "\0", "set", "k", "v"].map(Bytes::from);
    let mut shard = Shard::default();
    let done = shard.run_call(&Command::ExtensionWrite.call(arguments));
    assert!(done.is_err());
    assert!(shard.records.is_empty());
}
