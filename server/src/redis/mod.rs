//! The Redis gateway: serves RESP2 and RESP3 on a separate port, over the same store API as all language
//! bindings. `docs/REDIS.md` lists the differences from Redis.
//!
//! `request` and `reply` implement the protocol without I/O. `command` is the table of commands, and the
//! modules beside it implement them. `connection` runs the commands of one client; `gateway` accepts clients.
//!
//! A command that reads and then writes is an edit of a `draft`, without I/O. `atomic` runs edits in strong
//! buckets, one or those of a `transaction`, and `eventual` runs single ones in eventual buckets.

mod access;
mod answers;
mod atomic;
mod buffers;
mod cluster;
pub mod command;
mod connection;
mod cursors;
mod decimal;
mod docs;
pub mod draft;
mod edits;
mod eventual;
mod expiry;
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
mod strings;
mod transaction;

pub use gateway::{Gateway, GatewaySettings};
