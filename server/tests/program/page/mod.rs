//! Tests the web server over HTTP without a browser: responses match their description, and invalid requests
//! get clear errors.

mod alerts;
mod api;
mod described;
mod names;
mod talk;
pub(crate) mod tokens;
mod wrong;
