//! Wraps every exported function: errors become a status and a filled `rk_error`, panics become
//! `RK_INTERNAL`. Out parameters are cleared first, so a caller that frees them after a failure frees NULL.

use std::any::Any;
use std::ffi::c_char;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::input::size_of_u32;
use ringkeep_surface::{Detail, Error, ErrorKind, Result, errors};

use crate::entry::rk_entry;
use crate::input;
use crate::types::{rk_error, rk_status};

pub(crate) const OUT_IS_NULL: &str = "out is NULL: pass a pointer that receives the result";

/// Runs the body of an exported function. If `err->size` is wrong, returns `RK_INVALID_ARGUMENT` and runs
/// nothing.
///
/// # Safety
/// `err` is NULL or points to a writable `rk_error` of at least `err->size` bytes.
pub(crate) unsafe fn guard(
    err: *mut rk_error,
    body: impl FnOnce() -> Result<rk_status>,
) -> rk_status {
    // SAFETY: guaranteed by this function's caller.
    let Some(report) = (unsafe { Report::of(err) }) else {
        return errors::status(ErrorKind::InvalidArgument);
    };
    let outcome = catch_unwind(AssertUnwindSafe(body)).unwrap_or_else(|panic| Err(internal(panic)));
    match outcome {
        Ok(status) => report.done(status),
        Err(error) => report.failed(&error),
    }
}

/// Like `guard`, for a function of a handle that must not be NULL.
///
/// # Safety
/// The same as for `guard`, and `handle` is NULL or valid.
pub(crate) unsafe fn call<H>(
    handle: *const H,
    what: &str,
    err: *mut rk_error,
    body: impl FnOnce(&H) -> Result<rk_status>,
) -> rk_status {
    // SAFETY: guaranteed by this function's caller.
    unsafe { guard(err, || body(input::handle(handle, what)?)) }
}

/// Runs the body of an exported function that returns no status. Returns `nothing` if it panics.
pub(crate) fn guard_or<T>(nothing: T, body: impl FnOnce() -> T) -> T {
    catch_unwind(AssertUnwindSafe(body)).unwrap_or_else(|panic| {
        // Dropping the payload could panic again.
        std::mem::forget(panic);
        nothing
    })
}

/// Renames the operation in an error, for calls that are built on another operation.
pub(crate) fn renamed(operation: &'static str) -> impl Fn(Error) -> Error {
    move |error| {
        Error::new(error.kind(), error.message())
            .maybe_applied_if(error.maybe_applied())
            .with_detail(error.detail().clone())
            .during(operation)
    }
}

fn internal(panic: Box<dyn Any + Send>) -> Error {
    let text = match (panic.downcast_ref::<&str>(), panic.downcast_ref::<String>()) {
        (Some(text), _) => (*text).to_owned(),
        (None, Some(text)) => text.clone(),
        (None, None) => "a panic".to_owned(),
    };
    std::mem::forget(panic);
    Error::new(ErrorKind::Internal, format!("a bug in Ringkeep: {text}")).maybe_applied_if(true)
}

/// Converts an error to the struct that callbacks receive.
pub(crate) fn error_struct(error: &Error) -> Box<rk_error> {
    let mut made = Box::new(empty());
    fill(&mut made, error);
    made
}

pub(crate) fn empty() -> rk_error {
    rk_error {
        size: size_of_u32::<rk_error>(),
        code: errors::OK,
        needed: 0,
        received: 0,
        maybe_applied: 0,
        retryable: 0,
        message: [0; 512],
        found: std::ptr::null_mut(),
        request: [0; 72],
    }
}

fn fill(into: &mut rk_error, error: &Error) -> rk_status {
    into.code = errors::status(error.kind());
    if let Detail::Quorum {
        needed, received, ..
    } = error.detail()
    {
        into.needed = i32::try_from(*needed).unwrap_or(i32::MAX);
        into.received = i32::try_from(*received).unwrap_or(i32::MAX);
    } else {
        into.needed = 0;
        into.received = 0;
    }
    into.maybe_applied = error.maybe_applied().into();
    into.retryable = error.retryable().into();
    // The message of an invalid request already says what to do.
    let more = match error.kind() {
        ErrorKind::InvalidArgument | ErrorKind::NoSuchBucket => String::new(),
        kind => format!(" (`ringkeep tools error {}` says more)", kind.code()),
    };
    write_text(&mut into.message, &error.to_string(), &more);
    write_text(&mut into.request, error.request().unwrap_or_default(), "");
    into.code
}

/// Writes `text`, truncated if necessary, followed by `more` and a zero byte.
fn write_text(into: &mut [c_char], text: &str, more: &str) {
    // A zero byte in the text, such as one from a key, would end the message early.
    let text = text.replace('\0', "\\0");
    let most = into.len().saturating_sub(1 + more.len());
    let mut end = text.len().min(most);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    let bytes = text
        .bytes()
        .take(end)
        .chain(more.bytes())
        .chain(std::iter::once(0));
    for (place, byte) in into.iter_mut().zip(bytes) {
        *place = byte.cast_signed() as c_char;
    }
}

/// The caller's `rk_error`, whose size has been checked.
struct Report {
    err: *mut rk_error,
    found: Out<rk_entry>,
}

impl Report {
    /// Returns `None` if the struct is too small or misaligned.
    ///
    /// # Safety
    /// The same as for `guard`, and `err->found` is NULL or writable.
    unsafe fn of(err: *mut rk_error) -> Option<Self> {
        if err.is_null() {
            return Some(Self {
                err,
                found: Out(std::ptr::null_mut()),
            });
        }
        if !err.is_aligned() {
            return None;
        }
        // SAFETY: not NULL, aligned, and readable as the caller guarantees. The size is the first field.
        let size = unsafe { (&raw const (*err).size).read() };
        // A program built with a later header passes a longer struct that begins with the same fields.
        if size < size_of_u32::<rk_error>() {
            return None;
        }
        // SAFETY: the size covers the field, and the caller guarantees that it is NULL or writable.
        let found = unsafe { Out::clear((&raw const (*err).found).read()) };
        Some(Self { err, found })
    }

    fn done(self, status: rk_status) -> rk_status {
        if !self.err.is_null() {
            // SAFETY: checked by `of`. The caller lends it for the duration of the call.
            let err = unsafe { &mut *self.err };
            err.code = status;
            err.needed = 0;
            err.received = 0;
            err.maybe_applied = 0;
            err.retryable = 0;
            err.message[0] = 0;
            err.request[0] = 0;
        }
        status
    }

    fn failed(self, error: &Error) -> rk_status {
        if self.err.is_null() {
            return errors::status(error.kind());
        }
        if let Some(entry) = rk_entry::found(error) {
            self.found.give(entry);
        }
        // SAFETY: checked by `of`. The caller lends it for the duration of the call.
        fill(unsafe { &mut *self.err }, error)
    }
}

/// An out parameter. It is cleared when this is created.
pub(crate) struct Out<T>(*mut *mut T);

// SAFETY: the caller of an asynchronous function lends the place to the thread of its callback.
unsafe impl<T: Send> Send for Out<T> {}

impl<T> Out<T> {
    /// # Safety
    /// `place` is NULL or writable.
    pub(crate) unsafe fn clear(place: *mut *mut T) -> Self {
        if !place.is_null() {
            // SAFETY: not NULL, and writable as the caller guarantees.
            unsafe { place.write_unaligned(std::ptr::null_mut()) };
        }
        Self(place)
    }

    /// Fails if the out parameter is NULL.
    pub(crate) fn required(self) -> Result<Self> {
        if self.0.is_null() {
            Err(Error::invalid(OUT_IS_NULL))
        } else {
            Ok(self)
        }
    }

    /// Whether the caller wants the result.
    pub(crate) fn wanted(&self) -> bool {
        !self.0.is_null()
    }

    /// Like `give`, for an object that `take_back` may still revoke.
    pub(crate) fn lend(&self, object: T) {
        Self(self.0).give(object);
    }

    /// Frees the object that `lend` wrote and clears the out parameter.
    ///
    /// # Safety
    /// The caller has not seen the object yet, so it cannot have freed it.
    pub(crate) unsafe fn take_back(&self) {
        if self.wanted() {
            // SAFETY: not NULL, and `lend` wrote a valid object there.
            unsafe {
                free(self.0.read_unaligned());
                self.0.write_unaligned(std::ptr::null_mut());
            }
        }
    }

    /// Transfers the object to the caller, who frees it with the `_free` function of its type.
    pub(crate) fn give(self, object: T) {
        if self.wanted() {
            // SAFETY: not NULL, and writable as the caller of `clear` guarantees.
            unsafe { self.0.write_unaligned(Box::into_raw(Box::new(object))) };
        }
    }
}

/// Frees an object that was transferred through an out parameter.
///
/// # Safety
/// `object` is NULL or came from `Out::give`, and is not used again.
pub(crate) unsafe fn free<T>(object: *mut T) {
    if !object.is_null() {
        guard_or((), || {
            // SAFETY: the object came from a `Box`, and the caller gives up ownership.
            drop(unsafe { Box::from_raw(object) });
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_is_an_internal_error_with_its_text() {
        let mut err = empty();
        // SAFETY: `err` is a local variable.
        let status = unsafe { guard(&raw mut err, || panic!("planted {}", 7)) };
        assert_eq!((status, err.code), (errors::INTERNAL, errors::INTERNAL));
        let text: Vec<u8> = err
            .message
            .iter()
            .map(|byte| byte.cast_unsigned())
            .take_while(|byte| *byte != 0)
            .collect();
        assert!(String::from_utf8(text).unwrap().contains("planted 7"));
        assert_eq!(guard_or(5, || panic!("planted")), 5);
    }

    #[test]
    fn a_long_message_is_cut_at_a_character() {
        let mut err = empty();
        fill(&mut err, &Error::invalid("ü".repeat(400)));
        let text: Vec<u8> = err
            .message
            .iter()
            .map(|byte| byte.cast_unsigned())
            .take_while(|byte| *byte != 0)
            .collect();
        assert_eq!(text.len(), 510);
        assert!(String::from_utf8(text).is_ok());
    }

    #[test]
    fn an_error_of_the_wrong_size_is_refused_untouched() {
        let mut err = rk_error {
            size: 8,
            code: 77,
            ..empty()
        };
        // SAFETY: `err` is a local variable.
        let status = unsafe { guard(&raw mut err, || panic!("must not run")) };
        assert_eq!(
            (status, err.code),
            (errors::status(ErrorKind::InvalidArgument), 77)
        );
    }
}
