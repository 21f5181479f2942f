//! Tests of transactions on a view without an engine.

use super::*;
use ringkeep_commands::Expiry::{AfterMs, AtMs, Bucket, Keep, Never};
use ringkeep_commands::{Expected, ValueError};

const POLICY: ExpiryPolicy = ExpiryPolicy {
    now_ms: 1_000,
    timer: 1,
    uptime_ms: 50,
    elected_ms: 0,
};
const RULES: Rules = Rules {
    ttl_ms: None,
    value_bytes_max: 8,
    update_bytes_max: 1 << 20,
    colocated: false,
};

/// A store with `a` = 1 at version 5, `soon` = 1 for 50 ms, a lock, and `old`, which has expired.
fn stored(name: &[u8]) -> Option<Record> {
    let record = |value: &'static str, expiry| {
        Some(Record {
            version: Time(5),
            expiry,
            value: value.into(),
        })
    };
    match name {
        b"a" => record("1", None),
        b"soon" => record(
            "1",
            Some(Expiry {
                at_ms: 1_050,
                countdown: None,
            }),
        ),
        b"lock" => record(
            "1",
            Some(
                ExpiryPolicy {
                    uptime_ms: 20,
                    ..POLICY
                }
                .countdown(100),
            ),
        ),
        b"old" => record(
            "9",
            Some(Expiry {
                at_ms: 1_000,
                countdown: None,
            }),
        ),
        _ => None,
    }
}

/// Parses commands that are separated by semicolons.
fn calls(lines: &str) -> Vec<Call> {
    let call = |line: &str| {
        let mut words = line.split(' ');
        let name = words.next().unwrap().to_lowercase();
        let command = Command::ALL
            .iter()
            .find(|command| command.spec().name == name)
            .unwrap();
        command.call(words.map(|word| Bytes::from(word.to_owned())))
    };
    lines.split("; ").map(call).collect()
}

fn run(rules: Rules, calls: &[Call]) -> Result<(Outcome, WriteSet)> {
    execute(
        calls,
        &|| POLICY,
        rules,
        &mut Allowance::new(1_000),
        &mut |name| Ok(stored(name)),
    )
}

/// The replies, and the changes as `key=value` or `key`.
fn done(calls: &[Call]) -> (Vec<Reply>, Vec<String>) {
    let (Outcome::Done { replies, .. }, writes) = run(RULES, calls).unwrap() else {
        panic!("refused")
    };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let shown = |(key, record): (Bytes, Option<Record>)| {
        text(&key)
            + &record
                .map(|record| format!("={}", text(&record.value)))
                .unwrap_or_default()
    };
    (
        replies.into_vec(),
        writes.0.into_iter().map(shown).collect(),
    )
}

#[test]
fn a_transaction_stops_as_soon_as_its_changes_are_too_large() {
    let rules = Rules {
        value_bytes_max: 8 << 20,
        colocated: true,
        ..RULES
    };
    let set = |number: u32| Command::Set.call([number.to_string().into(), vec![7; 2 << 20].into()]);
    let calls: Vec<_> = (0..20).map(set).collect();
    let mut room = Allowance::new(100_000);
    let error = execute(&calls, &|| POLICY, rules, &mut room, &mut |_| Ok(None)).unwrap_err();
    assert!(error.to_string().contains("split it"), "{error}");
    assert!(room.worked < 8 << 20, "{} bytes", room.worked);
}

#[test]
fn commands_see_what_earlier_commands_did() {
    let mut all = calls("INCRBY a 4; DECRBY a 7; APPEND a x; GET a; DEL a");
    all.push(Call::check("a", Expected::Absent));
    let (replies, changes) = done(&all);
    assert_eq!(replies[..3], [5, -2, 3].map(Reply::Integer));
    assert_eq!(
        (replies[3].bytes().unwrap(), changes),
        (&"-2x".into(), vec!["a".to_owned()])
    );
}

#[test]
fn a_failed_check_undoes_earlier_commands_and_shows_the_present_value() {
    let check = |expected| Call::check("a", expected);
    assert!(
        done(&[check(Expected::Version(Time(5))), check(Expected::Present)])
            .1
            .is_empty()
    );
    for expected in [Expected::Absent, Expected::Version(Time(4))] {
        let (outcome, writes) = run(RULES, &[Call::put("b", "1", Never), check(expected)]).unwrap();
        let found = stored(b"a").map(Record::into_found);
        assert_eq!(
            (outcome, writes),
            (Outcome::Refused { index: 1, found }, WriteSet::default())
        );
    }
}

#[test]
fn an_expired_value_is_absent_and_its_deletion_is_a_change() {
    for (line, reply, change) in [
        ("GET old", Reply::Null, "old"),
        ("INCR old", Reply::Integer(1), "old=1"),
        ("REFRESH old", Reply::Integer(0), "old"),
    ] {
        assert_eq!(done(&calls(line)), (vec![reply], vec![change.to_owned()]));
    }
    let (outcome, writes) = run(RULES, &[Call::check("old", Expected::Present)]).unwrap();
    assert_eq!(
        (outcome, writes.0.len()),
        (
            Outcome::Refused {
                index: 0,
                found: None
            },
            1
        )
    );
}

#[test]
fn expiry_comes_from_the_call_or_the_bucket_and_outlives_changes() {
    let expires = |calls: &[Call]| {
        let (_, writes) = run(
            Rules {
                ttl_ms: Some(90),
                ..RULES
            },
            calls,
        )
        .unwrap();
        writes.0[0]
            .1
            .as_ref()
            .unwrap()
            .expiry
            .map(|expiry| expiry.at_ms)
    };
    let put = |expiry| Call::put("b", "1", expiry);
    let with = |expiry, command: Command| Call {
        expiry,
        ..command.call(["b".into()])
    };
    assert_eq!(
        [Never, Bucket, Keep].map(|one| expires(&[put(one)])),
        [None, Some(1_090), Some(1_090)]
    );
    for calls in [
        [put(AfterMs(7)), with(AfterMs(9), Command::Incr)],
        [put(AfterMs(7)), put(Keep)],
        [put(Never), put(AtMs(1_007))],
        [put(Never), with(AfterMs(7), Command::Refresh)],
        [Call::delete("b"), with(AfterMs(7), Command::Incr)],
    ] {
        assert_eq!(expires(&calls), Some(1_007), "{calls:?}");
    }
    for (lines, expected) in [
        ("INCR soon", Some(1_050)),
        ("APPEND soon 0", Some(1_050)),
        ("SETRANGE soon 0 2", Some(1_050)),
        ("INCRBYFLOAT soon 1", Some(1_050)),
        ("SET soon 2 KEEPTTL", Some(1_050)),
        ("PEXPIRE soon 70; INCR soon", Some(1_070)),
        ("PERSIST soon; INCR soon", None),
        ("DEL soon; INCR soon", Some(1_090)),
    ] {
        assert_eq!(expires(&calls(lines)), expected, "{lines}");
    }
}

#[test]
fn a_restore_stores_its_record_even_if_that_has_expired_and_changes_no_other() {
    let page = Inner::Page.key(b"a", [1]).unwrap();
    for key in ["old".into(), "new".into(), page] {
        let restore = Call {
            expiry: AtMs(500),
            ..Command::Restore.call([key.clone(), "1".into()])
        };
        let record = Record {
            version: Time(0),
            expiry: Some(Expiry {
                at_ms: 500,
                countdown: None,
            }),
            value: "1".into(),
        };
        assert_eq!(
            run(RULES, &[restore]).unwrap().1.0[..],
            [(key, Some(record))]
        );
    }
}

#[test]
fn commands_on_large_values_are_refused_after_a_bounded_number_of_bytes() {
    let large = Record {
        version: Time(5),
        expiry: None,
        value: vec![0; 4 << 20].into(),
    };
    let rules = Rules {
        value_bytes_max: 8 << 20,
        ..RULES
    };
    for call in calls("CHECK a *; APPEND a x; SETRANGE a 8000000 x") {
        let mut reads = 0;
        let mut read = |_: &[u8]| {
            reads += 1;
            Ok(Some(large.clone()))
        };
        let error = execute(
            &vec![call; 1_024],
            &|| POLICY,
            rules,
            &mut Allowance::new(0),
            &mut read,
        )
        .map(drop)
        .unwrap_err();
        assert!(
            error.message().contains("split it") && reads < 10,
            "{reads} reads: {error}"
        );
    }
}

#[test]
fn a_checkpoint_stores_the_remaining_time_of_a_lock_and_keeps_its_version() {
    assert!(done(&calls("CHECKPOINT a; CHECKPOINT soon")).1.is_empty());
    let stored = Record {
        version: Time(5),
        expiry: Some(POLICY.countdown(70)),
        value: "1".into(),
    };
    assert_eq!(
        run(RULES, &calls("CHECKPOINT lock")).unwrap().1.0[..],
        [("lock".into(), Some(stored))]
    );
}

#[test]
fn a_command_that_fails_changes_nothing_and_the_others_run() {
    for value in ["x", "+1", "01", "-0", ""] {
        let (replies, changes) = done(&calls(&format!("SET b {value}; INCR b; INCR a")));
        assert_eq!(
            replies,
            [
                Reply::Ok,
                Reply::ValueError(ValueError::NotAnInteger),
                Reply::Integer(2)
            ]
        );
        assert_eq!(changes, ["a=2".to_owned(), format!("b={value}")]);
    }
    for (line, error) in [
        ("INCRBY a 9223372036854775807", ValueError::Overflow),
        ("APPEND a 12345678", ValueError::TooLong),
    ] {
        assert_eq!(
            done(&calls(line)),
            (vec![Reply::ValueError(error)], Vec::new())
        );
    }
    let error = run(RULES, &calls("INCR a; SET b 123456789")).unwrap_err();
    assert!(error.message().contains("more than 8"), "{error}");
}
