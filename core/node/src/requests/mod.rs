//! Requests of clients and other members:
//!
//! - `service` receives them and sends the responses.
//! - `coordinating` and `strong` handle requests for any key: they find its owners, or its leader.
//! - `replicas` serves this node's copies to other members. `pages` lists them, `merkle` compares them, and
//!   `shipments` takes records from other data centres.
//! - `control` passes messages about the cluster to the other parts, and admits joining nodes.
//! - `inquiry` answers questions about the replicas of a key, and about events.

mod checks;
mod control;
mod coordinating;
mod inquiry;
mod merkle;
mod pages;
mod replicas;
mod service;
mod shipments;
mod strong;

pub(crate) use checks::RequestChecks;
pub(crate) use replicas::ReplicaService;
pub(crate) use service::Service;
pub(crate) use strong::operation;
