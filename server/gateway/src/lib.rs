//! The Redis gateway: serves RESP2 and RESP3 on a separate port, over the same store API as all language
//! bindings. `docs/REDIS.md` lists the differences from Redis.
//!
//! `request` and `reply` implement the protocol without I/O. `command` is the table of commands, and the
//! modules beside it implement them. `gateway` accepts clients. `connection` runs the commands of one, a `batch` at a
//! time, and `socket` moves its bytes.
//!
//! Commands on keys come from the table of the crate `redis`. `keys` sends them to the leaders of a strong bucket.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

mod access;
mod batch;
mod blocking;
mod buffers;
mod channels;
mod cluster;
pub mod command;
mod connection;
mod cursors;
mod gateway;
mod help;
mod keys;
pub mod keyspace;
mod outage;
pub mod reply;
pub mod request;
mod scan;
mod scripts;
mod server_info;
pub mod session;
mod socket;
mod transaction;

pub use gateway::{Gateway, GatewaySettings, Ports, open, warn_of_closed_ports};
use ringkeep_redis::glob;
