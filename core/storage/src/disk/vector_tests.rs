//! Tests of the on-disk format against tests/vectors/storage.json, for both encoding and decoding.

use bytes::Bytes;
use serde_json::Value;

use super::dropped::Dropped;
use super::frame::Logged;
use super::frame::{Framing, Operations};
use crate::engine::{Batch, Lsn};
use crate::key::{Bounds, data_key, meta_key, split_data_key};
use ringkeep_base::ids::{BucketId, CopyNumber, PartitionId};

fn vectors(name: &str) -> Vec<Value> {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/vectors/storage.json"
    );
    let document: Value = serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap();
    document[name].as_array().unwrap().clone()
}

fn bytes(value: &Value) -> Bytes {
    let digits = value.as_str().unwrap();
    (0..digits.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap())
        .collect()
}

/// Parses a number; 64-bit numbers are stored as text.
fn number(value: &Value) -> u64 {
    value
        .as_u64()
        .unwrap_or_else(|| value.as_str().unwrap().parse().unwrap())
}

#[test]
fn log_bytes_are_as_pinned() {
    for vector in vectors("segments") {
        let framing = Framing::new(number(&vector["number"]));
        let first = Lsn(number(&vector["first"]));
        assert_eq!(framing.header(first)[..], bytes(&vector["bytes"])[..]);
        assert_eq!(framing.read_header(&bytes(&vector["bytes"])), Some(first));
    }
    for vector in vectors("frames") {
        let framing = Framing::new(number(&vector["segment"]));
        let lsn = Lsn(number(&vector["lsn"]));
        let synced = Lsn(number(&vector["synced"]));
        let mut batch = Batch::new();
        for operation in vector["operations"].as_array().unwrap() {
            match &operation["value"] {
                Value::Null => batch.delete(bytes(&operation["key"])),
                value => batch.put(bytes(&operation["key"]), bytes(value)),
            }
        }
        let pinned = bytes(&vector["bytes"]);
        let mut written = Vec::new();
        framing.write(&mut written, lsn, synced, &batch);
        assert_eq!(written, pinned, "{}", vector["name"]);
        let frame = framing.read(&pinned).unwrap();
        assert_eq!(frame.lsn, lsn);
        // The frame stores a 32-bit distance to the last synced batch. Longer distances are not recorded.
        assert_eq!(
            frame.synced,
            if lsn.0 - synced.0 < u32::MAX.into() {
                synced
            } else {
                Lsn(0)
            }
        );
        let read: Vec<_> = Operations::new(frame.payload).map(Option::unwrap).collect();
        let expected: Vec<_> = batch
            .operations()
            .map(|operation| (operation.key.into(), Logged::Whole(operation.value)))
            .collect();
        assert_eq!(read, expected);
    }
}

#[test]
fn keys_are_as_pinned() {
    for vector in vectors("keys") {
        let partition = PartitionId(u16::try_from(number(&vector["partition"])).unwrap());
        let generation = CopyNumber(number(&vector["generation"]));
        let bucket = BucketId(u32::try_from(number(&vector["bucket"])).unwrap());
        let user = bytes(&vector["key"]);
        let key = data_key(partition, generation, bucket, &user);
        assert_eq!(key, bytes(&vector["bytes"]));
        let parts = split_data_key(&key).unwrap();
        assert_eq!(
            (parts.partition, parts.generation, parts.bucket, parts.key),
            (partition, generation, bucket, user)
        );
    }
    for vector in vectors("meta") {
        assert_eq!(
            meta_key(vector["name"].as_str().unwrap()),
            bytes(&vector["bytes"])
        );
    }
    for vector in vectors("dropped") {
        let bounds = Bounds {
            from: bytes(&vector["from"]),
            to: bytes(&vector["to"]),
        };
        assert_eq!(Dropped::key(&bounds), bytes(&vector["bytes"]));
        assert_eq!(Dropped::of_key(&bytes(&vector["bytes"])), Some(bounds));
    }
}

#[test]
fn deltas_are_as_pinned() {
    for vector in vectors("deltas") {
        let [base, value, pinned] = ["base", "value", "bytes"].map(|name| bytes(&vector[name]));
        assert_eq!(crate::delta::decode(&base, &pinned).unwrap(), value);
        assert_eq!(crate::delta::encode(&base, &value).unwrap(), pinned);
    }
}
