//! Forwards the library's log records to a function of the program.

use std::ffi::{CString, c_char, c_int, c_void};

use ringkeep_surface::errors;
use ringkeep_surface::log::{LogLevel, forward, stop_forwarding};

use crate::guard::guard;
use crate::types::{User, rk_error, rk_status};

/// Receives one log record at a time, on a thread of the library. target names the component, such as
/// ringkeep::audit. Both strings are borrowed until the function returns. It may call the library.
pub type rk_log_fn = Option<
    unsafe extern "C" fn(
        user: *mut c_void,
        level: c_int,
        target: *const c_char,
        message: *const c_char,
    ),
>;

/// Passes all log records up to a level (RK_LOG_ERROR to RK_LOG_DEBUG) to fn. This replaces an earlier
/// function; fn NULL stops logging. Both wait until the earlier function has returned, so do not hold a lock
/// that it takes. Afterwards it is not called again. Records go through a bounded queue, so a slow fn never
/// delays an operation. If the queue is full, records are dropped, and a record of ringkeep::log reports how
/// many.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_log_to(
    level: c_int,
    r#fn: rk_log_fn,
    user: *mut c_void,
    err: *mut rk_error,
) -> rk_status {
    let body = || {
        let Some(call) = r#fn else {
            stop_forwarding();
            return Ok(errors::OK);
        };
        let level = LogLevel::from_number(level)?;
        let user = User::new(user);
        forward(level, move |record| {
            let user = &user;
            // A zero byte would end the string early.
            let text = |text: &str| CString::new(text.replace('\0', "\\0")).unwrap_or_default();
            let target = text(record.target);
            let message = text(&record.message);
            // SAFETY: the caller's function, called as the header says.
            unsafe {
                call(
                    user.get(),
                    record.level as c_int,
                    target.as_ptr(),
                    message.as_ptr(),
                )
            };
        })?;
        Ok(errors::OK)
    };
    // SAFETY: the caller passes NULL or a valid pointer.
    unsafe { guard(err, body) }
}
