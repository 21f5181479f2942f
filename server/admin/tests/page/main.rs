//! Tests the web server over HTTP without a browser: responses match their description, and invalid requests
//! get clear errors.

#![expect(clippy::unwrap_used, reason = "a test that finds something else than it expects fails")]

mod alerts;
mod api;
mod described;
mod names;
mod talk;
mod wrong;
