//! Keeps the cluster's data in its archive, and loads it from there (see decision 0064):
//!
//! - `Archiver` runs on one member at a time. In each `pass`, it polls all members and uploads what has changed in
//!   `strong` and `eventual` shards.
//! - `closing` uploads the replicas of a member that ends, and `access` checks earlier that it can.
//! - `arrival` checks that the other members find the uploads, before a wait or a close succeeds.
//! - `recovery` declares members dead, and `restore` loads their shards. For a new cluster, these are all.
//! - `watermark` refuses directories from old disk images, and `power` remembers power failures.
//! - All of them change the head through `HeadWriter`. `ArchiveStatus` has what every member knows.

mod access;
mod archiver;
mod arrival;
mod closing;
mod disks;
mod eventual;
mod head;
mod healing;
mod loader;
mod poll;
mod power;
mod recovery;
mod requests;
mod restore;
mod status;
mod strong;
mod upload;
mod verdict;
mod watermark;

pub(crate) use archiver::{is_archiver, start_archiving, usual_lag};
pub(crate) use closing::{CLOSING_TIME, archive_at_close, yield_place};
pub(crate) use head::HeadWriter;
pub(crate) use power::note_power_failure;
pub(crate) use recovery::{Plan, waive_stranded};
pub(crate) use requests::{answer_archive, await_archived};
pub(crate) use restore::{Check, check_inheritable, head_to_take_over};
pub(crate) use status::{ArchiveStatus, is_permanent};
pub(crate) use verdict::is_verdict_pending;
