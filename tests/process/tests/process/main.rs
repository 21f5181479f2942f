//! Fault tests with clusters of real processes in network namespaces.

#![expect(clippy::print_stdout, reason = "`--nocapture` shows how far a test is")]

mod deploy;
mod ring;
mod strong;
mod work;
