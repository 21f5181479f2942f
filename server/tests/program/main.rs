//! Tests of the program `ringkeep`: its commands, its servers and its Redis gateway.

#![expect(
    clippy::unwrap_used,
    reason = "a test that finds something else than it expects fails"
)]

mod archive;
mod backup;
mod browser;
mod changes;
mod cli;
mod clients;
mod conditions;
mod demo;
mod directory;
mod endings;
mod full_disk;
mod locks;
mod misplaced;
mod page;
mod recovery;
mod redis;
mod service;
mod serving;
mod terminal;
mod tmux;
mod variables;
