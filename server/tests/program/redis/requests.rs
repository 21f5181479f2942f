//! Tests the Redis protocol parser: requests in pieces, and input that is not a valid request.

use bytes::{BufMut, Bytes, BytesMut};
use proptest::collection::vec;
use proptest::prelude::{Just, Strategy, any, prop_oneof};
use ringkeep_gateway::request::{Malformed, Parser, Request, RequestLimits};

/// Parses input that arrives in pieces. Returns the requests and the error that ended parsing, if any.
fn parsed(pieces: &[&[u8]], limits: RequestLimits) -> (Vec<Vec<Bytes>>, Option<Malformed>) {
    let mut parser = Parser::new(limits);
    let mut input = BytesMut::new();
    let mut requests = Vec::new();
    for piece in pieces {
        input.extend_from_slice(piece);
        loop {
            match parser.next(&mut input) {
                Ok(Some(request)) => {
                    assert!(
                        !request.is_empty(),
                        "a request has at least the command name"
                    );
                    requests.push(request.to_vec());
                }
                Ok(None) => break,
                Err(malformed) => return (requests, Some(malformed)),
            }
        }
    }
    (requests, None)
}

fn encoded(requests: &[Vec<Vec<u8>>]) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    for request in requests {
        bytes.put_slice(format!("*{}\r\n", request.len()).as_bytes());
        for argument in request {
            bytes.put_slice(format!("${}\r\n", argument.len()).as_bytes());
            bytes.put_slice(argument);
            bytes.put_slice(b"\r\n");
        }
    }
    bytes.to_vec()
}

fn requests() -> impl Strategy<Value = Vec<Vec<Vec<u8>>>> {
    vec(vec(vec(any::<u8>(), 0..40), 1..6), 1..6)
}

/// Generates bytes that resemble the protocol.
fn nearly() -> impl Strategy<Value = Vec<u8>> {
    let part = prop_oneof![
        Just(b"*2\r\n".to_vec()),
        Just(b"*-1\r\n".to_vec()),
        Just(b"*0\r\n".to_vec()),
        Just(b"$3\r\nGET\r\n".to_vec()),
        Just(b"$-1\r\n".to_vec()),
        Just(b"$99999999999999999999\r\n".to_vec()),
        Just(b"PING\r\n".to_vec()),
        Just(b"SET \"a b\\x41\" 'c'\n".to_vec()),
        Just(b"\"open\r\n".to_vec()),
        Just(b"\r\n".to_vec()),
        vec(any::<u8>(), 0..12),
    ];
    vec(part, 0..12).prop_map(|parts| parts.concat())
}

/// Property tests with damaged and random input.
mod fuzz {
    use bytes::Bytes;
    use proptest::prelude::{any, proptest};
    use ringkeep_fuzzing::any_damage;
    use ringkeep_gateway::request::RequestLimits;

    use super::{encoded, nearly, parsed, requests};

    /// Checks that the result does not depend on how the input is split, and is not larger than the input.
    fn check(bytes: &[u8]) {
        let whole = parsed(&[bytes], RequestLimits::default());
        assert!(whole.0.iter().flatten().map(Bytes::len).sum::<usize>() <= bytes.len());
        let pieces: Vec<_> = bytes.chunks(1).collect();
        assert_eq!(parsed(&pieces, RequestLimits::default()), whole);
    }

    proptest! {
        #[test]
        fn requests_come_whole_wherever_the_network_cuts_them(requests in requests(), cut in any::<usize>(), size in 1..9_usize) {
            let bytes = encoded(&requests);
            let expected: Vec<Vec<Bytes>> =
                requests.iter().map(|request| request.iter().cloned().map(Bytes::from).collect()).collect();
            let (before, after) = bytes.split_at(cut % (bytes.len() + 1));
            assert_eq!(parsed(&[before, after], RequestLimits::default()), (expected.clone(), None));
            let pieces: Vec<_> = bytes.chunks(size).collect();
            assert_eq!(parsed(&pieces, RequestLimits::default()), (expected, None));
        }

        #[test]
        fn a_malformed_request_is_refused_at_the_same_byte_however_it_is_split(bytes in nearly()) {
            check(&bytes);
        }

        #[test]
        fn damaged_requests_are_others_or_are_refused(requests in requests(), damage in any_damage()) {
            check(&damage.of(&encoded(&requests)));
        }
    }
}

fn fault(bytes: &[u8]) -> String {
    let limits = RequestLimits {
        arguments: 4,
        argument_bytes: 100,
        bytes: 150,
    };
    parsed(&[bytes], limits)
        .1
        .map(|fault| fault.to_string())
        .unwrap_or_default()
}

#[test]
fn protocol_errors_have_the_same_text_as_in_redis() {
    for (bytes, expected) in [
        ("*5\r\n", "invalid multibulk length"),
        ("*x\r\n", "invalid multibulk length"),
        ("*01\r\n", "invalid multibulk length"),
        ("*1\r\n$101\r\n", "invalid bulk length"),
        ("*1\r\n$-1\r\n", "invalid bulk length"),
        ("*1\r\n:1\r\n", "expected '$', got ':'"),
        ("*1\r\n\r\n", "expected '$', got '\\r'"),
        (
            "*1\r\n$1\r\nab\r\n",
            "a bulk string is longer than its length",
        ),
        ("\"a\r\n", "unbalanced quotes in request"),
        ("'a'b\r\n", "unbalanced quotes in request"),
    ] {
        assert_eq!(
            fault(bytes.as_bytes()),
            format!("Protocol error: {expected}"),
            "{bytes:?}"
        );
    }
    let long = "a".repeat(70_000);
    assert_eq!(
        fault(long.as_bytes()),
        "Protocol error: too big inline request"
    );
    assert_eq!(
        fault(format!("*{long}").as_bytes()),
        "Protocol error: too big mbulk count string"
    );
    assert_eq!(
        fault(format!("*1\r\n${long}").as_bytes()),
        "Protocol error: too big bulk count string"
    );
    let two = format!("*2\r\n$90\r\n{}\r\n$90\r\n", "a".repeat(90));
    assert_eq!(
        fault(two.as_bytes()),
        "Protocol error: invalid bulk length",
        "the two lengths together exceed the limit"
    );
}

#[test]
fn inline_commands_are_split_as_redis_splits_them() {
    let words = |line: &str| -> Vec<Vec<u8>> {
        let (requests, fault) = parsed(&[line.as_bytes()], RequestLimits::default());
        assert_eq!(fault, None, "{line}");
        requests
            .into_iter()
            .flatten()
            .map(|word| word.to_vec())
            .collect()
    };
    assert_eq!(words("  GET   a \r\n"), [b"GET".to_vec(), b"a".to_vec()]);
    assert_eq!(
        words("SET \"a\\n\\x00b\" 'it\\'s'\n"),
        [b"SET".to_vec(), b"a\n\0b".to_vec(), b"it's".to_vec()]
    );
    assert_eq!(
        words("SET \"\" ''\n"),
        [b"SET".to_vec(), Vec::new(), Vec::new()]
    );
    assert!(words("\r\n\n  \n").is_empty());
}

#[test]
fn a_length_that_is_only_announced_takes_no_memory() {
    let mut parser = Parser::default();
    let mut input = BytesMut::from("*1048576\r\n$16777216\r\n");
    assert_eq!(parser.next(&mut input), Ok(None::<Request>));
    assert!(input.capacity() < 1_024);
    assert!(
        parser.missing(&input) > 16 << 20,
        "the parser reports the missing bytes without allocating them"
    );
}
