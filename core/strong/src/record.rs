//! The record of one key in a strong bucket, as replicas store it: version, expiry and value.
//!
//! Values expire by the clock, so that none lives too long. Locks end by elapsed time, so that none ends early.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use bytes::Buf;
use bytes::{BufMut, Bytes};

use ringkeep_base::buffer;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::Time;
use ringkeep_base::planted;
use ringkeep_commands::FoundValue;

/// When a value expires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Expiry {
    /// Unix milliseconds. For a lock this is only an estimate, which readers see.
    pub(crate) at_ms: u64,
    /// The remaining time of a lock.
    pub(crate) countdown: Option<Countdown>,
}

/// The remaining time of a lock when a leader last stored it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Countdown {
    /// Identifies that leader's uptime: its node, and the boot of its machine.
    pub(crate) timer: u64,
    /// Its uptime at that moment, in milliseconds.
    pub(crate) since_ms: u64,
    pub(crate) left_ms: u64,
}

/// A value with its version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Record {
    pub(crate) version: Time,
    pub(crate) expiry: Option<Expiry>,
    pub(crate) value: Bytes,
}

// The first byte of an encoded record. Little-endian numbers of 8 bytes follow: the version at offset 1, with an expiry
// `at_ms` at 9, and with a countdown `timer`, `since_ms` and `left_ms` at 17, 25 and 33. The value comes last.
const PLAIN: u8 = 0;
const EXPIRES: u8 = 1;
const COUNTS_DOWN: u8 = 2;
/// Only in updates: a delta follows instead.
pub(crate) const DELTA: u8 = 3;

impl Record {
    pub(crate) fn encoded_len(&self) -> usize {
        let numbers = match self.expiry {
            None => 1,
            Some(Expiry {
                countdown: None, ..
            }) => 2,
            Some(_) => 5,
        };
        1 + 8 * numbers + self.value.len()
    }

    pub(crate) fn encode(&self) -> Bytes {
        Self::encode_all(std::iter::once(self))
    }

    /// Encodes records into one buffer.
    pub(crate) fn encode_all<'a>(records: impl Iterator<Item = &'a Self> + Clone) -> Bytes {
        let mut bytes = buffer::with_capacity(records.clone().map(Self::encoded_len).sum());
        for record in records {
            record.put(&mut bytes);
        }
        bytes.into()
    }

    fn put(&self, bytes: &mut Vec<u8>) {
        bytes.put_u8(match self.expiry {
            None => PLAIN,
            Some(Expiry {
                countdown: None, ..
            }) => EXPIRES,
            Some(_) => COUNTS_DOWN,
        });
        bytes.put_u64_le(self.version.0);
        if let Some(Expiry { at_ms, countdown }) = self.expiry {
            bytes.put_u64_le(at_ms);
            if let Some(Countdown {
                timer,
                since_ms,
                left_ms,
            }) = countdown
            {
                bytes.put_u64_le(timer);
                bytes.put_u64_le(since_ms);
                bytes.put_u64_le(left_ms);
            }
        }
        bytes.put_slice(&self.value);
    }

    /// Decodes a record. The value is a slice of the input.
    ///
    /// # Errors
    /// `Corruption` if the bytes are invalid.
    pub(crate) fn decode(bytes: &Bytes) -> Result<Self> {
        Self::take(bytes.clone())
    }

    /// Whether an encoded record has no expiry.
    pub(crate) fn is_plain(bytes: &[u8]) -> bool {
        bytes.first() == Some(&PLAIN)
    }

    /// Whether an encoded record is the head of a collection.
    pub(crate) fn is_head(bytes: &[u8]) -> bool {
        let start = if Self::is_plain(bytes) { 9 } else { 17 };
        bytes
            .get(start..)
            .is_some_and(ringkeep_commands::collections::is_collection)
    }

    /// Like `decode`. It saves the allocation that sharing the input costs.
    pub(crate) fn take(mut bytes: Bytes) -> Result<Self> {
        let fault = || {
            Error::corrupt(format!(
                "a record of a strong bucket is damaged: {} bytes",
                bytes.len()
            ))
        };
        let number = |at: usize| {
            let slice = bytes.get(at..).and_then(<[u8]>::first_chunk::<8>);
            slice
                .map(|bytes| u64::from_le_bytes(*bytes))
                .ok_or_else(fault)
        };
        let version = Time(number(1)?);
        let (expiry, start) = match bytes.first() {
            Some(&PLAIN) => (None, 9),
            Some(&EXPIRES) => (
                Some(Expiry {
                    at_ms: number(9)?,
                    countdown: None,
                }),
                17,
            ),
            Some(&COUNTS_DOWN) => {
                let countdown = Countdown {
                    timer: number(17)?,
                    since_ms: number(25)?,
                    left_ms: number(33)?,
                };
                (
                    Some(Expiry {
                        at_ms: number(9)?,
                        countdown: Some(countdown),
                    }),
                    41,
                )
            }
            _ => return Err(fault()),
        };
        bytes.advance(start);
        Ok(Self {
            version,
            expiry,
            value: bytes,
        })
    }

    /// The record in the form that clients receive.
    pub(crate) fn into_found(self) -> FoundValue {
        FoundValue {
            version: self.version,
            expires: self.expiry.map(|expiry| expiry.at_ms),
            value: self.value,
        }
    }
}

/// The clocks of a leader at one moment, by which values and locks expire.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExpiryPolicy {
    /// The wall clock, in Unix milliseconds.
    pub(crate) now_ms: u64,
    /// See `Countdown::timer`.
    pub(crate) timer: u64,
    /// The uptime, in milliseconds.
    pub(crate) uptime_ms: u64,
    /// The uptime at which this node began to lead the shard.
    pub(crate) elected_ms: u64,
}

impl ExpiryPolicy {
    /// The expiry of a lock with this remaining time.
    pub(crate) fn countdown(&self, left_ms: u64) -> Expiry {
        let countdown = Countdown {
            timer: self.timer,
            since_ms: self.uptime_ms,
            left_ms,
        };
        Expiry {
            at_ms: self.now_ms.saturating_add(left_ms),
            countdown: Some(countdown),
        }
    }

    /// The remaining time of a value or a lock, in milliseconds.
    pub(crate) fn left_ms(&self, expiry: Expiry) -> u64 {
        planted!(LocksEndByTheClock => let expiry = Expiry { countdown: None, ..expiry });
        let Some(Countdown {
            timer,
            since_ms,
            left_ms,
        }) = expiry.countdown
        else {
            return expiry.at_ms.saturating_sub(self.now_ms);
        };
        // The uptime of another machine means nothing here. But it stored the lock before this election.
        let since_ms = if timer == self.timer && since_ms <= self.uptime_ms {
            since_ms
        } else {
            self.elected_ms
        };
        left_ms.saturating_sub(self.uptime_ms.saturating_sub(since_ms))
    }

    pub(crate) fn has_expired(&self, record: &Record) -> bool {
        planted!(NewLeadersRestartTtls
            if record.version.unix_ms() < self.now_ms.saturating_sub(self.uptime_ms - self.elected_ms)
                && record.expiry.is_some_and(|expiry| self.now_ms < expiry.at_ms + 60_000)
            => return false);
        record
            .expiry
            .is_some_and(|expiry| self.left_ms(expiry) == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_read_as_it_was_written() {
        let countdown = Some(Countdown {
            timer: 1,
            since_ms: 2,
            left_ms: 3,
        });
        for expiry in [
            None,
            Some(Expiry {
                at_ms: 5,
                countdown: None,
            }),
            Some(Expiry {
                at_ms: 5,
                countdown,
            }),
        ] {
            let record = Record {
                version: Time(7),
                expiry,
                value: Bytes::from_static(b"value"),
            };
            assert_eq!(Record::decode(&record.encode()).unwrap(), record);
        }
        for bytes in [
            &b""[..],
            b"\x00",
            b"\x01\x00\x00\x00\x00\x00\x00\x00\x00",
            b"\x03\x00\x00\x00\x00\x00\x00\x00\x00",
        ] {
            assert!(
                Record::decode(&Bytes::from_static(bytes)).is_err(),
                "{bytes:?}"
            );
        }
    }

    const LEADER: ExpiryPolicy = ExpiryPolicy {
        now_ms: 1_000,
        timer: 1,
        uptime_ms: 50,
        elected_ms: 40,
    };

    #[test]
    fn a_value_expires_by_the_clock_of_any_leader() {
        let expiry = Expiry {
            at_ms: 1_600,
            countdown: None,
        };
        assert_eq!(LEADER.left_ms(expiry), 600);
        assert_eq!(
            ExpiryPolicy {
                now_ms: 1_600,
                timer: 2,
                ..LEADER
            }
            .left_ms(expiry),
            0
        );
    }

    #[test]
    fn a_lock_ends_by_elapsed_time() {
        let lock = LEADER.countdown(600);
        assert_eq!(
            ExpiryPolicy {
                now_ms: 9_000,
                ..LEADER
            }
            .left_ms(lock),
            600,
            "the clock has jumped"
        );
        let reopened = ExpiryPolicy {
            uptime_ms: 450,
            elected_ms: 440,
            ..LEADER
        };
        assert_eq!(
            reopened.left_ms(lock),
            200,
            "the same machine has counted on"
        );
        assert_eq!(
            ExpiryPolicy {
                timer: 2,
                ..reopened
            }
            .left_ms(lock),
            590,
            "another counts from its election"
        );
    }
}
