//! Applies the style rules to this repository.

mod documents;
mod layers;
mod repository;

use std::path::Path;

/// The root of the repository.
fn top() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .expect("tests/tidy is two levels below the repository root")
}
