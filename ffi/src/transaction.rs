//! Transactions: several reads and writes in a strong bucket that take effect at one moment.

use ringkeep_surface::{Error, ErrorKind, TransactionHandle, errors};

use crate::bucket::rk_bucket;
use crate::entry::rk_entry;
use crate::guard::{Out, call, free, guard};
use crate::input;
use crate::store::wait;
use crate::types::{rk_bytes, rk_error, rk_opts, rk_status};

/// Several reads and writes that take effect at one moment.
pub struct rk_transaction(TransactionHandle);

fn named(error: Error) -> Error {
    error.during("transaction")
}

/// Begins a transaction in a strong bucket. All its keys need the same {tag}. Nothing is written before
/// rk_transaction_commit. Options: timeout_ms, the limit for the whole transaction, and retry. RK_END: the
/// transaction that retry repeats has taken effect, so there is nothing left to do; *out is NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_begin(
    b: *mut rk_bucket,
    o: *const rk_opts,
    out: *mut *mut rk_transaction,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    let out = unsafe { Out::clear(out) };
    let body = || {
        let out = out.required()?;
        // SAFETY: as above.
        let bucket = unsafe { input::handle(b, "the bucket")? };
        // SAFETY: as above.
        let options = unsafe { input::unconditional_options(o, false)? };
        input::check_atomic(&options)?;
        let transaction =
            bucket
                .handle
                .begin("transaction", options.timeout, options.retry.as_deref())?;
        // `retry` returns false if the earlier call has taken effect.
        if let Some(request) = options.retry
            && !wait(transaction.retry(request))?
        {
            return Ok(errors::END);
        }
        out.give(rk_transaction(transaction));
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, || body().map_err(named)) }
}

/// Reads a key. The commit conflicts if another writer changes the key before it. RK_NOT_FOUND: *out is NULL.
/// All reads come from one snapshot. RK_CONFLICT: another writer has changed a key that was read before; *out is
/// NULL. Skip the remaining steps and call rk_transaction_commit, which writes nothing and returns RK_CONFLICT.
/// A value that the transaction has written itself has neither version nor expiry before the commit.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_transaction_get(
    t: *mut rk_transaction,
    key: rk_bytes,
    out: *mut *mut rk_entry,
    err: *mut rk_error,
) -> rk_status {
    // SAFETY: the caller passes NULL or valid pointers.
    let out = unsafe { Out::clear(out) };
    let body = || {
        let out = out.required()?;
        // SAFETY: as above.
        let transaction = unsafe { input::handle(t, "the transaction")? };
        // SAFETY: as above.
        let key = unsafe { input::bytes(key, "the key")? };
        let entry = match wait(transaction.0.read(key)) {
            Err(error) if error.kind() == ErrorKind::ConditionFailed => {
                return Ok(errors::CONFLICT);
            }
            read => rk_entry::all(&read?),
        };
        if entry.is_empty() {
            return Ok(errors::NOT_FOUND);
        }
        out.give(entry);
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, || body().map_err(named)) }
}

/// Stores a value when the transaction is committed. Options: ttl_ms. Without it, a key that the transaction has
/// read keeps its expiry.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_transaction_put(
    t: *mut rk_transaction,
    key: rk_bytes,
    value: rk_bytes,
    o: *const rk_opts,
    err: *mut rk_error,
) -> rk_status {
    let body = || {
        // SAFETY: the caller passes NULL or valid pointers.
        let transaction = unsafe { input::handle(t, "the transaction")? };
        // SAFETY: as above.
        let (key, value) = unsafe {
            (
                input::bytes(key, "the key")?,
                input::bytes(value, "the value")?,
            )
        };
        // SAFETY: as above.
        let options = unsafe { input::unconditional_options(o, false)? };
        input::check_atomic(&options)?;
        if options.retry.is_some() {
            return Err(Error::invalid(
                "retry is for rk_begin: it repeats the whole transaction",
            ));
        }
        transaction.0.put(key, value, options.ttl)?;
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, || body().map_err(named)) }
}

/// Deletes a key when the transaction is committed.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_transaction_delete(
    t: *mut rk_transaction,
    key: rk_bytes,
    err: *mut rk_error,
) -> rk_status {
    let body = || {
        // SAFETY: the caller passes NULL or valid pointers.
        let transaction = unsafe { input::handle(t, "the transaction")? };
        transaction
            .0
            // SAFETY: as above.
            .delete(unsafe { input::bytes(key, "the key")? })?;
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe { guard(err, || body().map_err(named)) }
}

/// Adds a job to a queue when the transaction is committed, as rk_push does. The name of the queue needs the {tag}
/// of the transaction.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_transaction_push(
    t: *mut rk_transaction,
    queue: rk_bytes,
    value: rk_bytes,
    delay_ms: i64,
    err: *mut rk_error,
) -> rk_status {
    let push = |transaction: &rk_transaction| {
        // SAFETY: the caller passes NULL or valid pointers.
        let (queue, value) = unsafe {
            (
                input::bytes(queue, "the name of the queue")?,
                input::bytes(value, "the value")?,
            )
        };
        transaction.0.push(
            queue,
            value,
            input::duration("delay_ms", delay_ms)?.unwrap_or_default(),
            None,
        )?;
        Ok(errors::OK)
    };
    // SAFETY: as above.
    unsafe {
        call(t, "the transaction", err, |transaction| {
            push(transaction).map_err(named)
        })
    }
}

/// Writes all changes at once. RK_CONFLICT: another writer changed a key that the transaction had read, so
/// nothing was written. The transaction is empty again: run all its steps once more, then commit again. After
/// any other result the transaction has ended, and its functions return RK_INVALID_ARGUMENT.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_transaction_commit(
    t: *mut rk_transaction,
    err: *mut rk_error,
) -> rk_status {
    let body = || {
        // SAFETY: the caller passes NULL or valid pointers.
        let transaction = unsafe { input::handle(t, "the transaction")? };
        Ok(if wait(transaction.0.commit())? {
            errors::OK
        } else {
            errors::CONFLICT
        })
    };
    // SAFETY: as above.
    unsafe { guard(err, || body().map_err(named)) }
}

/// Frees a transaction. Changes that were not committed are dropped.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rk_transaction_free(t: *mut rk_transaction) {
    // SAFETY: guaranteed by this function's caller.
    unsafe { free(t) }
}
