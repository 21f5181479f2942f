//! Log records that the application must see: why a replica waits, and what it has lost. If nobody receives the log,
//! they go to standard error.

use std::io::Write;

use tracing::Level;

const TARGET: &str = "ringkeep::deployment";

pub(crate) fn info(text: &str) {
    tracing::info!(target: TARGET, "{text}");
    print_unless_logged("INFO", text);
}

pub(crate) fn warn(text: &str) {
    tracing::warn!(target: TARGET, "{text}");
    print_unless_logged("WARNING", text);
}

pub(crate) fn error(text: &str) {
    tracing::error!(target: TARGET, "{text}");
    print_unless_logged("ERROR", text);
}

fn print_unless_logged(level: &str, text: &str) {
    if !tracing::event_enabled!(target: TARGET, Level::ERROR) {
        // One write, because the workers of a server share the stream. A closed stream leaves nobody to tell.
        let _written =
            std::io::stderr().write_all(format!("{level} ringkeep: {text}\n").as_bytes());
    }
}
