//! Identifies a client across its connections.

use std::net::IpAddr;

use ring::digest::{Context, SHA256};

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

/// The id of the clients at an address that need no authentication.
#[must_use]
pub fn principal_at(address: IpAddr) -> u64 {
    principal_id("address", address.to_string().as_bytes())
}
