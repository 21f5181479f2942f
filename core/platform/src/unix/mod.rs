//! Linux and macOS.

pub mod child;
pub mod console;
pub mod files;
pub mod fork;
mod listener;
pub mod local;
pub mod lock;
pub mod machine;
pub mod net;
pub mod signal;
pub mod sigterm;
mod watchdog;
