//! The format of a backup file: the JSON lines of an export, between lines that begin the file, begin a bucket and
//! end the file. The last line has a checksum of all others. `docs/FORMATS.md` has the details.

use std::collections::BTreeMap;
use std::io::BufRead;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use crate::entry::Value;
use crate::export::{parse, read_line, write_line};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::versions::VersionRange;
use ringkeep_ring::{BucketSettings, Kind};

/// The newest format that this release reads.
const FORMAT_MAX: u8 = VersionRange::SUPPORTED.most;
/// The most buckets and discards in a file together. A restore keeps them in memory.
const MARKS_MAX: usize = 1 << 16;

/// A line without a key.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Mark {
    /// The first line.
    RingkeepBackup { format: u8, taken_ms: u64 },
    /// The following keys belong to this bucket.
    Bucket(BucketSettings),
    /// This many keys before this line do not count. A stream cannot be rewound to read a shard again.
    Discard(u64),
    /// The last line.
    End { xxh3: String },
}

/// Encodes a file piece by piece.
pub(super) struct Writer {
    pending: Vec<u8>,
    hash: Box<Xxh3>,
}

impl Writer {
    /// Writes the version that the cluster uses, so that the file survives a rollback. A client of the previous release
    /// writes its own.
    pub(super) fn new(version_in_use: u8, taken_ms: u64) -> Result<Self> {
        let format = version_in_use.min(FORMAT_MAX);
        let mut writer = Self {
            pending: Vec::new(),
            hash: Box::default(),
        };
        writer.mark(&Mark::RingkeepBackup { format, taken_ms })?;
        Ok(writer)
    }

    pub(super) fn bucket(&mut self, settings: &BucketSettings) -> Result<()> {
        self.mark(&Mark::Bucket(settings.clone()))
    }

    pub(super) fn key(&mut self, key: &[u8], values: &[Value]) -> Result<()> {
        ringkeep_base::buffer::reserve(
            &mut self.pending,
            values.iter().map(|value| value.bytes.len()).sum(),
        );
        write_line(&mut self.pending, key, values).map_err(|error| Error::io("the backup", error))
    }

    pub(super) fn discard(&mut self, keys: u64) -> Result<()> {
        self.mark(&Mark::Discard(keys))
    }

    /// Adds the last line.
    pub(super) fn end(&mut self) -> Result<()> {
        let mut hash = self.hash.clone();
        hash.update(&self.pending);
        self.mark(&Mark::End {
            xxh3: format!("{:016x}", hash.digest()),
        })
    }

    pub(super) fn pending_bytes(&self) -> usize {
        self.pending.len()
    }

    /// Takes the bytes that were encoded since the last call.
    pub(super) fn take(&mut self) -> Vec<u8> {
        self.hash.update(&self.pending);
        std::mem::take(&mut self.pending)
    }

    fn mark(&mut self, mark: &Mark) -> Result<()> {
        serde_json::to_writer(&mut self.pending, mark)
            .map_err(|error| Error::invalid(error.to_string()))?;
        self.pending.push(b'\n');
        Ok(())
    }
}

/// Everything in a file except its keys.
#[derive(Default)]
pub(super) struct Contents {
    pub(super) taken_ms: u64,
    pub(super) buckets: Vec<BucketSettings>,
    /// The lines that do not count: the first of each range, and the one after it.
    discarded: BTreeMap<u64, u64>,
    /// Set once the whole file has been read.
    pub(super) checksum: Option<u64>,
}

impl Contents {
    pub(super) fn is_discarded(&self, line: u64) -> bool {
        self.discarded
            .range(..=line)
            .next_back()
            .is_some_and(|(_, end)| line < *end)
    }
}

/// Decodes and checks a file. A key is not valid until the whole file has been read: a later line may discard it.
pub(super) struct Reader<R> {
    input: R,
    hash: Box<Xxh3>,
    /// The number of the last line without a key.
    marked: u64,
    /// The lines and bytes that were read.
    pub(super) line: u64,
    pub(super) bytes: u64,
    /// The contents so far. The last bucket is that of the last key.
    pub(super) contents: Contents,
}

impl<R: BufRead> Reader<R> {
    pub(super) fn new(input: R) -> Self {
        Self {
            input,
            hash: Box::default(),
            marked: 0,
            line: 0,
            bytes: 0,
            contents: Contents::default(),
        }
    }

    /// Returns the next key with its values, or `None` after the last line.
    ///
    /// # Errors
    /// `InvalidArgument` if the input is no backup, `Corruption`, `VersionMismatch`, `Io`.
    pub(super) fn next(&mut self) -> Result<Option<(Bytes, Vec<Value>)>> {
        while self.contents.checksum.is_none() {
            let line = self.read_line()?;
            let before = self.hash.digest();
            self.hash.update(&line);
            if self.line == 1 {
                self.begin(&line)?;
            } else if !line.ends_with(b"\n") {
                return Err(self.truncated());
            } else if line.starts_with(b"{\"key") {
                let (key, values) = parse(&line).map_err(|error| self.damaged(error.message()))?;
                return match self.contents.buckets.last() {
                    Some(bucket) if bucket.kind == Kind::Eventual || values.len() == 1 => {
                        Ok(Some((key, values)))
                    }
                    _ => Err(self.damaged("the key does not fit its bucket")),
                };
            } else {
                let mark = serde_json::from_slice(&line)
                    .map_err(|_| self.damaged("it cannot be parsed"))?;
                self.note(mark, before)?;
            }
            self.marked = self.line;
        }
        Ok(None)
    }

    fn read_line(&mut self) -> Result<Vec<u8>> {
        let line = read_line(&mut self.input).map_err(|error| Error::io("the backup", error))?;
        self.bytes += line.len() as u64;
        self.line += 1;
        Ok(line)
    }

    fn begin(&mut self, line: &[u8]) -> Result<()> {
        match serde_json::from_slice(line) {
            Ok(Mark::RingkeepBackup { format, taken_ms }) if (1..=FORMAT_MAX).contains(&format) => {
                self.contents.taken_ms = taken_ms;
            }
            Ok(Mark::RingkeepBackup { format, .. }) => {
                let text = format!(
                    "the backup has the format {format}, not {FORMAT_MAX}: upgrade Ringkeep"
                );
                return Err(Error::new(ErrorKind::VersionMismatch, text));
            }
            Err(error) if error.is_eof() => return Err(self.truncated()),
            _ => {
                return Err(Error::invalid(
                    "the file is not a backup of a cluster: its first line differs. Use import for an export",
                ));
            }
        }
        Ok(())
    }

    /// Handles a line without a key. `checksum` covers the lines before it.
    fn note(&mut self, mark: Mark, checksum: u64) -> Result<()> {
        if self.contents.buckets.len() + self.contents.discarded.len() >= MARKS_MAX {
            return Err(self.damaged("there are too many buckets"));
        }
        match mark {
            Mark::Bucket(settings) => {
                settings
                    .validate()
                    .map_err(|error| self.damaged(error.message()))?;
                self.contents.buckets.push(settings);
            }
            Mark::Discard(keys) if keys < self.line - self.marked => {
                self.contents.discarded.insert(self.line - keys, self.line);
            }
            Mark::End { xxh3 } if xxh3 != format!("{checksum:016x}") => {
                return Err(Error::corrupt(
                    "the backup is damaged: its checksum differs. Use another one",
                ));
            }
            Mark::End { .. } if self.read_line()?.is_empty() => {
                self.contents.checksum = Some(checksum);
            }
            _ => return Err(self.damaged("it is out of place")),
        }
        Ok(())
    }

    fn damaged(&self, why: &str) -> Error {
        let why: String = why.chars().take(200).collect();
        Error::corrupt(format!(
            "the backup is damaged in line {}: {why}. Use another one",
            self.line
        ))
    }

    fn truncated(&self) -> Error {
        Error::corrupt(format!(
            "the backup is truncated after {} bytes. Use another one",
            self.bytes
        ))
    }
}

#[cfg(test)]
mod fuzz {
    use super::*;
    use ringkeep_ring::Replicas;

    fn sample() -> Vec<u8> {
        let value = |bytes: &'static [u8], expires| Value {
            bytes: Bytes::from_static(bytes),
            expires,
        };
        let mut writer = Writer::new(1, 1_700_000_000_000).unwrap();
        writer
            .bucket(&BucketSettings::named("default", Replicas::Count(3)))
            .unwrap();
        writer.key(b"a", &[value(b"1", None)]).unwrap();
        writer.key(b"b", &[value(b"old", None)]).unwrap();
        let first = writer.take();
        writer.discard(1).unwrap();
        writer
            .key(b"c", &[value(b"new", Some(1_800_000_000_000))])
            .unwrap();
        writer
            .bucket(&BucketSettings::eventual("carts", Replicas::Count(2)))
            .unwrap();
        writer
            .key(b"\xff", &[value(b"\xfb\xff", None), value(b"", None)])
            .unwrap();
        writer.end().unwrap();
        [first, writer.take()].concat()
    }

    /// The keys that count.
    fn keys(file: &[u8]) -> Result<Vec<Bytes>> {
        let mut reader = Reader::new(file);
        let mut keys = Vec::new();
        while let Some((key, _)) = reader.next()? {
            keys.push((reader.line, key));
        }
        Ok(keys
            .into_iter()
            .filter(|(line, _)| !reader.contents.is_discarded(*line))
            .map(|(_, key)| key)
            .collect())
    }

    #[test]
    fn the_golden_file_is_written_and_read() {
        let golden = include_str!("../../../../tests/vectors/backup.jsonl");
        assert_eq!(String::from_utf8(sample()).unwrap(), golden);
        assert_eq!(keys(golden.as_bytes()).unwrap(), [&b"a"[..], b"c", b"\xff"]);
    }

    #[test]
    fn every_truncation_and_every_changed_bit_is_refused() {
        let file = sample();
        for at in 0..file.len() {
            let error = keys(&file[..at]).unwrap_err();
            assert!(error.message().contains("truncated"), "{at}: {error}");
            for bit in 0..8 {
                let mut damaged = file.clone();
                damaged[at] ^= 1 << bit;
                assert!(keys(&damaged).is_err(), "bit {bit} of byte {at}");
            }
        }
    }

    #[test]
    fn a_missing_or_repeated_line_is_refused() {
        let file = sample();
        let lines: Vec<&[u8]> = file.split_inclusive(|byte| *byte == b'\n').collect();
        for at in 0..lines.len() {
            assert!(
                keys(&[&lines[..at], &lines[at + 1..]].concat().concat()).is_err(),
                "without {at}"
            );
            assert!(
                keys(&[&lines[..=at], &lines[at..]].concat().concat()).is_err(),
                "twice {at}"
            );
        }
    }
}
