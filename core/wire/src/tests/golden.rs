//! Golden tests of the protocol: every message must encode to the bytes in `tests/vectors` and decode from
//! them. Frames are in `wire.json`, control messages in `control.json`. `UPDATE_VECTORS=1` writes the
//! files, but only adds to `control.json`. Never change the vectors of a released version.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};

use super::{control_samples, samples};
use crate::control;
use crate::{Frame, FrameDecoder, Hello, Kind, Outgoing, Request, Response};
use ringkeep_base::ids::TraceId;

use ringkeep_base::versions::VersionRange;

const TRACE: TraceId = TraceId(0x1122_3344_5566_7788);

fn folder() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../tests/vectors")
}

fn read(path: &Path) -> BTreeMap<String, String> {
    let text = std::fs::read_to_string(path).unwrap_or_else(|error| {
        panic!(
            "{}: {error}; create it with UPDATE_VECTORS=1",
            path.display()
        )
    });
    serde_json::from_str(&text).unwrap()
}

fn write(path: &Path, vectors: &BTreeMap<String, String>) {
    // Other tests may read the file at the same time.
    let draft = path.with_extension("draft");
    std::fs::write(
        &draft,
        serde_json::to_string_pretty(vectors).unwrap() + "\n",
    )
    .unwrap();
    std::fs::rename(draft, path).unwrap();
}

fn golden() -> BTreeMap<String, String> {
    read(&folder().join("wire.json"))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Encodes a whole frame.
pub(super) fn frame(kind: Kind, id: u64, encode: impl FnOnce(&mut Vec<u8>) -> Bytes) -> Vec<u8> {
    let mut head = Vec::new();
    let tail = encode(&mut head);
    let version = if kind == Kind::Hello {
        0
    } else {
        VersionRange::SUPPORTED.most
    };
    let frame = Outgoing {
        version,
        kind,
        id,
        head: &head,
        tail: &tail,
    };
    let mut bytes = Vec::new();
    frame.append_to(&mut bytes);
    assert_eq!(bytes, [&frame.header(), &head[..], &tail[..]].concat());
    bytes
}

fn encoded() -> BTreeMap<String, String> {
    let mut vectors = BTreeMap::new();
    let mut add = |name: &str, frame: Vec<u8>| {
        assert!(
            vectors.insert(name.to_owned(), hex(&frame)).is_none(),
            "{name} twice"
        );
    };
    let hello = |head: &mut Vec<u8>| {
        samples::hello().encode(head);
        Bytes::new()
    };
    add("hello", frame(Kind::Hello, 0, hello));
    for (name, request) in samples::requests(TRACE) {
        let encode = |head: &mut Vec<u8>| request.encode(head).clone();
        add(
            &format!("request: {name}"),
            frame(request.kind(), 0x0102_0304_0506_0708, encode),
        );
    }

    for (name, response) in samples::responses() {
        let encode = |head: &mut Vec<u8>| response.encode(head).clone();
        add(
            &format!("response: {name}"),
            frame(response.kind(), 9, encode),
        );
    }
    vectors
}

fn bytes_of(hex: &str) -> BytesMut {
    (0..hex.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap())
        .collect()
}

fn described(frame: Frame) -> String {
    match frame.kind {
        Kind::Hello => format!("{:?}", Hello::decode(frame.body).unwrap()),

        kind if kind.is_response() => format!("{:?}", Response::decode(kind, frame.body).unwrap()),
        kind => format!("{:?}", Request::decode(kind, frame.body).unwrap()),
    }
}

#[test]
fn every_message_has_its_golden_bytes() {
    let encoded = encoded();
    if std::env::var_os("UPDATE_VECTORS").is_some() {
        write(&folder().join("wire.json"), &encoded);
    }
    assert_eq!(encoded, golden());
}

#[test]
fn golden_bytes_decode_to_their_messages() {
    let mut kinds = std::collections::BTreeSet::new();
    let mut found = BTreeMap::new();
    for (name, hex) in golden() {
        let frame = FrameDecoder::new(1 << 20)
            .decode(&mut bytes_of(&hex))
            .unwrap()
            .unwrap();
        kinds.insert(frame.kind);
        found.insert(name, described(frame));
    }
    assert_eq!(
        kinds.into_iter().collect::<Vec<_>>(),
        Kind::ALL,
        "every kind has a vector"
    );

    let hello = [("hello".to_owned(), format!("{:?}", samples::hello()))];
    let requests = samples::requests(TRACE)
        .into_iter()
        .map(|(n, m)| (format!("request: {n}"), format!("{m:?}")));
    let responses = samples::responses()
        .into_iter()
        .map(|(n, m)| (format!("response: {n}"), format!("{m:?}")));
    let expected: BTreeMap<_, _> = hello.into_iter().chain(requests).chain(responses).collect();
    assert_eq!(found, expected);
}

#[test]
fn control_messages_keep_their_golden_bytes_and_these_decode_to_them() {
    let path = folder().join("control.json");
    let messages = control_samples::messages();
    if std::env::var_os("UPDATE_VECTORS").is_some() {
        // Existing vectors come from released versions. Only add new ones.
        let mut vectors = if path.exists() {
            read(&path)
        } else {
            BTreeMap::new()
        };
        for (name, message) in &messages {
            vectors
                .entry((*name).to_owned())
                .or_insert_with(|| hex(&control::encode(message.clone())));
        }
        write(&path, &vectors);
    }
    let golden = read(&path);
    for (name, message) in &messages {
        let stored = golden
            .get(*name)
            .unwrap_or_else(|| panic!("{name} is missing: add it with UPDATE_VECTORS=1"));
        let decoded = control::decode(&bytes_of(stored).freeze()).unwrap();
        assert_eq!(format!("{decoded:?}"), format!("{message:?}"), "{name}");
        assert_eq!(&hex(&control::encode(decoded)), stored, "{name}");
        assert_eq!(&hex(&control::encode(message.clone())), stored, "{name}");
    }
    assert_eq!(golden.len(), messages.len(), "every vector has its message");
}

#[test]
fn every_kind_of_control_message_has_a_sample() {
    let tag = |(_, kind)| control::encode(kind)[0];
    let sampled: BTreeSet<u8> = control_samples::messages().into_iter().map(tag).collect();
    assert_eq!(Vec::from_iter(sampled), control::TAGS);
}

#[test]
fn the_topology_of_the_samples_is_sound_and_keeps_every_field() {
    let topology = control_samples::topology();
    let bytes = control::encode_topology(&topology);
    assert_eq!(control::decode_topology(&bytes).unwrap(), topology);
}
