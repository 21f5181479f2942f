//! Detects requests that arrive after their sender has given up, for example after a stall of the process or
//! the link. Each request id contains its send time by the sender's clock. The offset between the two clocks
//! is taken from the fastest recent request, as in LEDBAT (RFC 6817, section 3.4).

use std::time::Duration;

use super::request::Request;
use super::response::Response;
use crate::ScanPageRequest;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_commands::Call;

/// The lower bits of a request id identify the request. The bits above them are the time stamp.
pub(super) const ID_BITS: u32 = 40;
/// Time stamps count milliseconds since the connection began, modulo 4.6 hours.
const MASK: u64 = (1 << (u64::BITS - ID_BITS)) - 1;

/// How long a measured clock offset is valid. One of the machines may have been suspended since.
const OFFSET_TTL: Duration = Duration::from_secs(2);
/// A write that arrives this late is refused, even if time is left. Its sender does not wait much longer for a
/// side that answers nothing, and may then write something newer.
pub const WRITE_LATE_MAX: Duration = Duration::from_secs(2);
/// Maximum clock offset at the first request. Both clocks start at the handshake, so it is small.
const FIRST_OFFSET_MS_MAX: u64 = 1_000;

/// Returns the time stamp for a request that is sent at this age of the connection.
pub(super) fn stamp(age: Duration) -> u64 {
    (millis(age) & MASK) << ID_BITS
}

/// How long ago the request with this id was sent. `now` is the age of its connection.
pub(super) fn age_of(id: u64, now: Duration) -> Duration {
    Duration::from_millis(millis(now).wrapping_sub(id >> ID_BITS) & MASK)
}

fn millis(age: Duration) -> u64 {
    u64::try_from(age.as_millis()).unwrap_or(u64::MAX)
}

/// The estimated clock offset between both sides.
#[derive(Debug, Default)]
pub(super) struct Arrivals {
    /// How far this side's clock is ahead, by the fastest recent request. `None` before the first request.
    ahead: Option<u64>,
    /// When the current measurement began.
    measuring_since: Duration,
    /// The smallest offset of the current measurement so far.
    next_ahead: u64,
    /// The age of the connection at the last request.
    pub(super) latest: Duration,
}

impl Arrivals {
    /// Returns how much longer this request took than the fastest recent one. `now` is the connection's age.
    pub(super) fn late(&mut self, id: u64, now: Duration) -> Duration {
        self.latest = now;
        let ahead = millis(now).wrapping_sub(id >> ID_BITS) & MASK;
        // The offset to compare with. After `OFFSET_TTL`, the smallest one of the last measurement replaces it.
        let known = match self.ahead {
            None => {
                self.measuring_since = now;
                self.next_ahead = ahead;
                if distance(ahead, 0) < FIRST_OFFSET_MS_MAX {
                    ahead
                } else {
                    FIRST_OFFSET_MS_MAX
                }
            }
            Some(_) if now.saturating_sub(self.measuring_since) > OFFSET_TTL => {
                self.measuring_since = now;
                std::mem::replace(&mut self.next_ahead, ahead)
            }
            Some(known) => known,
        };
        let least = |one: u64, other: u64| if is_before(one, other) { one } else { other };
        self.next_ahead = least(ahead, self.next_ahead);
        self.ahead = Some(least(ahead, known));
        Duration::from_millis(if is_before(ahead, known) {
            0
        } else {
            distance(ahead, known)
        })
    }
}

/// How far `one` is after `other`. Time stamps wrap around, so they cannot be compared directly.
fn distance(one: u64, other: u64) -> u64 {
    one.wrapping_sub(other) & MASK
}

/// Whether `one` is before `other`: a distance of more than half the range stands for a negative one.
fn is_before(one: u64, other: u64) -> bool {
    distance(one, other) > MASK / 2
}

/// Subtracts the delay of a request from its timeout. Control requests have none and use `patience`.
///
/// # Errors
/// The refusal to send if the timeout has passed. The sender has given up and may have acted on that. Also for
/// a write that is later than `WRITE_LATE_MAX`. If its sender still waits, it asks another member.
pub(super) fn spend(
    request: &mut Request,
    late: Duration,
    patience: Duration,
) -> Result<(), Response> {
    let is_in_time = match request {
        Request::Read { timeout_ms, .. }
        | Request::Write { timeout_ms, .. }
        | Request::Scan(ScanPageRequest { timeout_ms, .. }) => {
            *timeout_ms =
                timeout_ms.saturating_sub(u32::try_from(late.as_millis()).unwrap_or(u32::MAX));
            late.is_zero() || *timeout_ms > 0
        }
        Request::Transact(batch) if !late.is_zero() && batch.calls().any(Call::writes) => {
            // The sender of several transactions waits twice as long as the leader may.
            let share = if batch.transactions.len() > 1 {
                late / 2
            } else {
                late
            };
            let spent_ms = u32::try_from(share.as_millis()).unwrap_or(u32::MAX);
            batch.timeout_ms = batch.timeout_ms.saturating_sub(spent_ms);
            batch.timeout_ms > 0
        }
        Request::Control(_) => late < patience,
        _ => true,
    };
    if !is_in_time {
        return Err(Response::Late {
            ms: u32::try_from(late.as_millis()).unwrap_or(u32::MAX),
        });
    }
    if matches!(request, Request::Write { .. }) && late >= WRITE_LATE_MAX {
        let text = format!(
            "the write waited {} ms until this node read it",
            late.as_millis()
        );
        return Err(Response::Failed(Error::new(ErrorKind::Overloaded, text)));
    }
    Ok(())
}

/// The error that the sender of a late request gets.
pub(super) fn refused(ms: u32) -> Error {
    let text = format!("the request arrived {ms} ms late, after its deadline");
    Error::new(ErrorKind::Timeout, text)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::message::{Expiry, Route};
    use ringkeep_base::ids::{BucketId, Epoch, PartitionId, Time, TraceId};
    use ringkeep_causality::Payload;
    use ringkeep_ring::RequestedLevel;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Returns the measured delay in milliseconds at a side whose clock is `ahead`.
    fn late(arrivals: &mut Arrivals, sent: u64, under_way: u64, ahead: u64) -> u64 {
        millis(arrivals.late(stamp(ms(sent)), ms(sent + under_way + ahead)))
    }

    #[test]
    fn a_request_is_late_by_the_time_that_it_waited() {
        for ahead in [0, 70, 900] {
            let mut arrivals = Arrivals::default();
            assert_eq!(late(&mut arrivals, 1, 10, ahead), 0, "{ahead}");
            assert_eq!(late(&mut arrivals, 3_600_000, 8, ahead), 0);
            let waited: Vec<_> = [9_000, 5_000, 20]
                .map(|wait| late(&mut arrivals, 3_700_000 - wait, wait, ahead))
                .into();
            assert_eq!(waited, [8_992, 4_992, 12]);
            assert_eq!(late(&mut arrivals, 3_700_001, 9, ahead), 1);
        }
    }

    #[test]
    fn the_first_request_can_be_late() {
        assert_eq!(late(&mut Arrivals::default(), 5, 30_000, 0), 29_000);
    }

    #[test]
    fn a_write_that_waited_long_is_refused_although_time_is_left() {
        let route = Route {
            bucket: BucketId(0),
            partition: PartitionId(0),
            epoch: Epoch::default(),
            sloppy: false,
            trace: TraceId::default(),
        };
        let mut write = Request::Write {
            route,
            key: Bytes::new(),
            change: Payload::Tombstone,
            expires: Expiry::Never,
            context: None,
            need: RequestedLevel::Default,
            floor: Time(0),
            timeout_ms: 10_000,
        };
        assert!(spend(&mut write, ms(1_999), ms(5_000)).is_ok());
        let Err(Response::Failed(refused)) = spend(&mut write, WRITE_LATE_MAX, ms(5_000)) else {
            panic!("the write was accepted");
        };
        assert_eq!(
            (refused.kind(), refused.maybe_applied()),
            (ErrorKind::Overloaded, false)
        );
    }

    #[test]
    fn a_clock_that_slept_is_believed_again_soon() {
        let mut arrivals = Arrivals::default();
        assert_eq!(late(&mut arrivals, 100, 1, 0), 0);
        assert_eq!(late(&mut arrivals, 200, 1, 60_000), 60_000);
        let believed = (1..100)
            .find(|at| late(&mut arrivals, 200 + at * 50, 1, 60_000) == 0)
            .unwrap();
        assert!(believed * 50 <= 2_100, "{believed}");
    }
}
