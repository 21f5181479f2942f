//! Encodes errors: the kind, whether the request may have been applied, the message and the detail. The
//! operation and the source are not sent. The details of `Conflict`, `ConditionFailed`, `Partial` and `Locked`
//! are not sent either, because those errors are created where they are reported.

use std::collections::BTreeMap;

use bytes::BufMut;

use super::codec::{Reader, clipped, put_short_bytes};
use ringkeep_base::error::{Detail, Error, ErrorKind, Result};

/// Maximum size of a message or a reason in bytes. Longer texts are truncated.
const TEXT_BYTES_MAX: usize = 1_024;

/// Maximum number of replicas in a detail. No quorum is larger.
const REPLICAS_MAX: usize = 64;

const DETAIL_NONE: u8 = 0;
const DETAIL_QUORUM: u8 = 1;
const DETAIL_TOO_MANY_SIBLINGS: u8 = 2;
const DETAIL_REPLIES_TOO_LARGE: u8 = 3;
const DETAIL_FORMER_MEMBER: u8 = 4;
const DETAIL_FOREIGN_CLUSTER: u8 = 5;

const DETAIL_OLD_DIRECTORY: u8 = 7;

/// The tag of a detail without data.
fn plain_tag(detail: &Detail) -> u8 {
    match detail {
        Detail::RepliesTooLarge { .. } => DETAIL_REPLIES_TOO_LARGE,
        Detail::FormerMember => DETAIL_FORMER_MEMBER,
        Detail::ForeignCluster => DETAIL_FOREIGN_CLUSTER,
        Detail::OldDirectory => DETAIL_OLD_DIRECTORY,
        _ => DETAIL_NONE,
    }
}

fn plain_detail(tag: u8) -> Option<Detail> {
    match tag {
        DETAIL_NONE => Some(Detail::None),
        DETAIL_REPLIES_TOO_LARGE => Some(Detail::RepliesTooLarge { bytes: None }),
        DETAIL_FORMER_MEMBER => Some(Detail::FormerMember),
        DETAIL_FOREIGN_CLUSTER => Some(Detail::ForeignCluster),
        DETAIL_OLD_DIRECTORY => Some(Detail::OldDirectory),
        _ => None,
    }
}

/// The wire code of a kind is its index in `ErrorKind::ALL`. New kinds are only ever appended.
fn kind_code(kind: ErrorKind) -> u8 {
    let place = ErrorKind::ALL
        .iter()
        .position(|known| *known == kind)
        .expect("ALL has every kind");
    u8::try_from(place).expect("there are fewer than 256 kinds")
}

pub(super) fn encode(head: &mut Vec<u8>, error: &Error) {
    head.put_slice(&[kind_code(error.kind()), u8::from(error.maybe_applied())]);
    put_short_bytes(head, clipped(error.message(), TEXT_BYTES_MAX).as_bytes());
    match error.detail() {
        Detail::Quorum {
            needed,
            received,
            replicas,
        } => {
            head.put_u8(DETAIL_QUORUM);
            head.put_u32_le(*needed);
            head.put_u32_le(*received);
            head.put_u8(
                u8::try_from(replicas.len().min(REPLICAS_MAX)).expect("REPLICAS_MAX is below 256"),
            );
            for (name, reason) in replicas.iter().take(REPLICAS_MAX) {
                put_short_bytes(head, clipped(name, TEXT_BYTES_MAX).as_bytes());
                put_short_bytes(head, clipped(reason, TEXT_BYTES_MAX).as_bytes());
            }
        }
        Detail::TooManySiblings { limit } => {
            head.put_u8(DETAIL_TOO_MANY_SIBLINGS);
            head.put_u32_le(*limit);
        }

        plain => head.put_u8(plain_tag(plain)),
    }
}

pub(super) fn decode(reader: &mut Reader) -> Result<Error> {
    // A newer peer may send a kind that this version does not know. It becomes `Internal`.
    let kind = ErrorKind::ALL
        .get(usize::from(reader.u8()?))
        .copied()
        .unwrap_or(ErrorKind::Internal);
    let maybe_applied = reader.bool()?;
    let error = Error::new(kind, reader.text(TEXT_BYTES_MAX)?).maybe_applied_if(maybe_applied);
    Ok(match reader.u8()? {
        DETAIL_QUORUM => {
            let needed = reader.u32()?;
            let received = reader.u32()?;
            let count = reader.u8()?;
            let mut replicas = BTreeMap::new();
            for _ in 0..count {
                replicas.insert(reader.text(TEXT_BYTES_MAX)?, reader.text(TEXT_BYTES_MAX)?);
            }
            error.with_detail(Detail::Quorum {
                needed,
                received,
                replicas,
            })
        }
        DETAIL_TOO_MANY_SIBLINGS => error.with_detail(Detail::TooManySiblings {
            limit: reader.u32()?,
        }),

        tag => {
            let unknown = || Error::corrupt(format!("failure has the unknown detail {tag}"));
            error.with_detail(plain_detail(tag).ok_or_else(unknown)?)
        }
    })
}
