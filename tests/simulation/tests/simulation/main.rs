//! Tests with simulated clusters: scripted scenarios and random schedules.

#![expect(clippy::unwrap_used, reason = "a test ends at the first surprise")]

mod application;
mod archive;
mod archive_costs;
mod archive_faults;
mod archive_healing;
mod archive_loads;
mod archive_seeds;
mod archive_waits;
mod availability;
mod batches;
mod buckets;
mod changing_buckets;
mod clocks;
mod clones;
mod deployments;
mod eras;
mod faulty_disks;
mod feeds;
mod joining;
mod large;
mod late_requests;
mod levels;
mod life;
mod local_reads;
mod losses;
mod planted;
mod platform;
mod recover;
mod regions;
mod requests;
mod rollbacks;
mod scenarios;
mod schedules;
mod seeds;
mod senders;
mod settled;
mod size;
mod strong;
mod strong_planted;
mod unsaved;
mod versions;
mod waivers;
