//! Names the client for which a request runs, and the room for its results. A member wraps the requests that it sends
//! for a client, so that the receiver charges them to that client's account, and not to the member's.

use std::net::IpAddr;

use bytes::BufMut;
use ring::digest::{Context, SHA256};

use super::codec::Reader;
use super::frame::{Frame, Kind};
use super::request::Request;
use ringkeep_base::account::Principal;
use ringkeep_base::error::{Error, Result};

/// Returns the id of a principal: a hash of its kind, such as "token", and its name.
pub(super) fn principal_id(kind: &str, name: &[u8]) -> u64 {
    let mut hash = Context::new(&SHA256);
    for part in [kind.as_bytes(), b" ", name] {
        hash.update(part);
    }
    hash.finish()
        .as_ref()
        .first_chunk()
        .map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

/// The principal of clients that need no authentication. Those of a local socket have no address.
#[must_use]
pub fn principal_at(address: Option<IpAddr>) -> Principal {
    let name = address
        .map(|address| address.to_string())
        .unwrap_or_default();
    Principal {
        id: principal_id("address", name.as_bytes()),
        writes: true,
    }
}

/// Whether the receiver of a request reads values for the client that caused it.
pub(super) fn is_charged(request: &Request) -> bool {
    request.kind().is_coordinated()
        || matches!(
            request,
            Request::Fetch { .. } | Request::Page { .. } | Request::List(_)
        )
}

/// The client for which a member sends a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Origin {
    pub(super) principal: Principal,
    /// The bytes that the sender has reserved for the results. If it has none, the receiver chooses the room.
    pub(super) room: Option<usize>,
}

/// Begins the body of a `Forwarded` frame. The request follows.
pub(super) fn put(head: &mut Vec<u8>, origin: Origin, kind: Kind) {
    // On the wire, 0 means that no room is reserved, and `u32::MAX` a room without a limit.
    let room = origin.room.map_or(0, |bytes| bytes.max(1));
    head.put_u64_le(origin.principal.id);
    head.put_u8(u8::from(origin.principal.writes));
    head.put_u32_le(u32::try_from(room).unwrap_or(u32::MAX));
    head.put_u8(kind.code());
}

/// Returns the origin of a `Forwarded` frame and the frame inside. Other frames stay as they are.
///
/// # Errors
/// `Corruption` if the body is invalid.
pub(super) fn unwrap(frame: Frame) -> Result<(Option<Origin>, Frame)> {
    if frame.kind != Kind::Forwarded {
        return Ok((None, frame));
    }
    let mut reader = Reader::new(frame.body);
    let principal = Principal {
        id: reader.u64()?,
        writes: reader.bool()?,
    };
    let room = match reader.u32()? {
        0 => None,
        u32::MAX => Some(usize::MAX),
        bytes => Some(bytes as usize),
    };
    let kind = Kind::from_code(reader.u8()?)
        .ok_or_else(|| Error::corrupt("a forwarded frame of no kind"))?;
    Ok((
        Some(Origin { principal, room }),
        Frame {
            kind,
            body: reader.rest(usize::MAX)?,
            ..frame
        },
    ))
}
