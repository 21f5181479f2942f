//! Forwards log records to a JavaScript function.

use napi::Status;
use napi::bindgen_prelude::{FnArgs, Function};
use napi::threadsafe_function::ThreadsafeFunctionCallMode;
use napi_derive::napi;
use ringkeep_surface::log::{LogLevel, LogRecord, forward, stop_forwarding};

/// Calls a function with each record (level, target, message) on its JavaScript thread. This does not keep
/// the thread alive.
#[napi]
pub(crate) fn log_to(
    level: String,
    to: Function<'_, FnArgs<(String, String, String)>, ()>,
) -> napi::Result<()> {
    let failed = |error: ringkeep_surface::Error| napi::Error::from_reason(error.to_string());
    let level = level.parse::<LogLevel>().map_err(failed)?;
    let to = to
        .build_threadsafe_function::<FnArgs<(String, String, String)>>()
        .weak::<true>()
        .callee_handled::<false>()
        .max_queue_size::<1024>()
        .build()?;
    let send = move |record: LogRecord| {
        let parts = (
            record.level.name().to_owned(),
            record.target.to_owned(),
            record.message,
        );
        to.call(parts.into(), ThreadsafeFunctionCallMode::NonBlocking) == Status::Ok
    };
    let mut lost = 0;
    forward(level, move |record| {
        // A call fails if the thread is busy or ending. Dropped records are counted and reported before the
        // next record.
        if lost > 0 && send(LogRecord::of_lost(lost)) {
            lost = 0;
        }
        let counts = record.lost.max(1);
        if lost > 0 || !send(record) {
            lost += counts;
        }
    })
    .map_err(failed)
}

/// Stops forwarding.
#[napi]
pub(crate) fn log_end() {
    stop_forwarding();
}

/// Hides the secrets in a message.
#[napi]
pub(crate) fn redact(message: String) -> String {
    ringkeep_surface::redact(&message).into_owned()
}
