//! The Redis gateway: serves RESP2 and RESP3 on a separate port, over the same store API as all language
//! bindings. `docs/REDIS.md` lists the differences from Redis.
//!
//! `request` and `reply` implement the protocol without I/O. `command` is the table of commands, and the
//! modules beside it implement them. `connection` runs the commands of one client; `gateway` accepts clients.
//!
//! Commands on keys come from the crate `commands`. `keys` sends them to the leaders of a strong bucket, and
//! `eventual` runs them here for an eventual one.

mod access;
mod answers;
mod buffers;
mod cluster;
pub mod command;
mod connection;
mod cursors;
mod docs;
mod eventual;
mod gateway;
pub mod glob;
mod help;
mod keys;
pub mod keyspace;
pub mod reply;
pub mod request;
mod scan;
pub mod session;
mod siblings;
mod transaction;

pub use gateway::{Gateway, GatewaySettings};
