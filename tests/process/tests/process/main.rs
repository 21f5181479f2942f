//! Fault tests with clusters of real processes in network namespaces.

mod deploy;
mod ring;
mod strong;
mod work;
