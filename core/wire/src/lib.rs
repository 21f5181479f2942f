//! The wire protocol of nodes and clients: frames, messages, connections and transports. Frequent messages
//! have a hand-written layout, and `layout` derives those of the others. Both decode without copying.
//! Input is checked against limits before memory is
//! allocated for it. An invalid frame closes its connection and affects no other.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

mod admin;
mod catch_up;
mod codec;
mod connection;
mod connection_limit;
pub mod control;
mod election;
mod failure;
pub mod feed;
mod frame;
mod grant;
mod handler;
mod hello;
mod ingest;
mod lateness;
mod layout;
mod limits;
pub mod listing;
mod memory;
pub mod merkle;
mod message;
mod pending;
mod principal;
mod read_lease;
mod request;
mod response;
mod rights;
mod scratch;
mod secret;
mod server;
mod shipment;
pub mod snapshot;
pub mod strong;
mod tcp;
mod token;
mod tokens;
mod transaction;
mod transport;

pub use connection::{Connection, Done};
pub use connection_limit::{ConnectionLimit, ConnectionPermit};
pub use frame::{Frame, FrameDecoder, HEADER_BYTES, Kind, Outgoing};
pub use grant::{Grant, NODE_SUFFIX};
pub use handler::{Handled, Handler};
pub use hello::{FIRST_BYTES_MAX, HELLO_BYTES_MAX, Hello, Role};
pub use ingest::Ingest;
pub use lateness::WRITE_LATE_MAX;
pub use limits::{Limits, MERGED_BYTES_MAX, check_record};
pub use memory::{Delivery, LinkQuality, MemoryNetwork, MemoryTransport};
pub use message::{
    Confirmation, Expiry, KEY_BYTES_MAX, PageItem, Route, SETTLED_ITEMS_MAX, SettledItem,
    VALUE_BYTES_MAX, position,
};
pub use principal::principal_at;
pub use request::{GcRequest, PageRequest, Request, ScanPageRequest};
pub use response::Response;
pub use secret::certificates;
pub use server::{Serving, serve};
pub use shipment::{SHIPMENT_OWNERS_MAX, Shipment, ShippedBatch};
pub use tcp::{LocalTransport, SecurePort, SecureStream, TcpTransport, configure};
pub use token::Token;
pub use tokens::{Tokens, hash};
pub use transport::{Arriving, Duplex, FrameReceiver, FrameSender, Listener, Transport};

#[cfg(test)]
mod tests;
