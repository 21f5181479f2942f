//! Control messages: protobuf on the wire, domain types inside. Conversions validate every value, so that
//! invalid input from peers or disks becomes an error.

use bytes::Bytes;
use prost::Message;

use ringkeep_base::{Epoch, Error, ErrorKind, Result};
use ringkeep_ring::Topology;

/// Maximum size of a client's control request in bytes. It contains at most a key, path or data centres.
pub const CLIENT_BYTES_MAX: usize = 16 << 10;

mod buckets;
mod patch;
pub mod proto;
mod topology;

pub use proto::control::Kind;

/// Encodes a topology, for Paxos, storage and peers.
#[must_use]
pub fn encode_topology(topology: &Topology) -> Bytes {
    proto::Topology::from(topology).encode_to_vec().into()
}

/// Decodes and validates a topology.
///
/// # Errors
/// `InvalidArgument` if the topology is invalid.
pub fn decode_topology(bytes: &[u8]) -> Result<Topology> {
    let message =
        proto::Topology::decode(bytes).map_err(|e| Error::invalid(format!("topology: {e}")))?;
    Topology::try_from(message)
}

/// Encodes a control message.
#[must_use]
pub fn encode(kind: Kind) -> Bytes {
    proto::Control { kind: Some(kind) }.encode_to_vec().into()
}

/// Decodes a control message. Topologies and members in it are validated later, when they are converted.
///
/// # Errors
/// `InvalidArgument` if the message is invalid or of an unknown kind.
pub fn decode(bytes: &Bytes) -> Result<Kind> {
    let message = proto::Control::decode(bytes.clone())
        .map_err(|e| Error::invalid(format!("control message: {e}")))?;
    message
        .kind
        .ok_or_else(|| Error::invalid("a control message of an unknown kind"))
}

/// Rejects requests over the size limit for clients, before they are decoded.
///
/// # Errors
/// `InvalidArgument` with both sizes.
pub fn check_client_length(bytes: &Bytes) -> Result<()> {
    let length = bytes.len();
    if length <= CLIENT_BYTES_MAX {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "a control request of {length} bytes; a client's has {CLIENT_BYTES_MAX} at most"
    )))
}

impl From<Epoch> for proto::Epoch {
    fn from(epoch: Epoch) -> Self {
        Self {
            era: epoch.era,
            number: epoch.number,
        }
    }
}

impl From<proto::Epoch> for Epoch {
    fn from(epoch: proto::Epoch) -> Self {
        Self {
            era: epoch.era,
            number: epoch.number,
        }
    }
}

/// Converts an optional epoch. `None` becomes epoch 0, before the cluster was founded.
#[must_use]
pub fn epoch(epoch: Option<proto::Epoch>) -> Epoch {
    epoch.map(Epoch::from).unwrap_or_default()
}

impl From<&Error> for proto::Failure {
    fn from(error: &Error) -> Self {
        Self {
            code: error.kind().code().to_owned(),
            message: error.to_string(),
            maybe_applied: error.maybe_applied(),
            detail: crate::failure::plain_tag(error.detail()).into(),
        }
    }
}

impl From<proto::Failure> for Error {
    fn from(failure: proto::Failure) -> Self {
        let kind = ErrorKind::from_code(&failure.code).unwrap_or(ErrorKind::Internal);
        let message: String = failure.message.chars().take(1_024).collect();
        let detail = u8::try_from(failure.detail)
            .ok()
            .and_then(crate::failure::plain_detail);
        Error::new(kind, message)
            .maybe_applied_if(failure.maybe_applied)
            .with_detail(detail.unwrap_or_default())
    }
}

/// Converts an error reply into an error. Returns every other message unchanged.
///
/// # Errors
/// The error that the peer sent.
pub fn accept_reply(kind: Kind) -> Result<Kind> {
    match kind {
        Kind::Error(failure) => Err(failure.into()),
        other => Ok(other),
    }
}

/// The error for a reply whose kind does not match the request.
#[must_use]
pub fn unexpected_reply(to: &str) -> Error {
    Error::invalid(format!("unexpected answer to {to}"))
}
