//! The Tokio runtime of the process: started on first use and never stopped. A forked child starts its own.

use crate::generations::Generations;
use ringkeep_base::error::{Error, ErrorKind, Result};
use tokio::runtime::{Builder, Handle, Runtime};

use crate::log;

/// Default limit for worker threads. More threads do not help an embedded store; the setting `threads` can
/// exceed it.
const THREADS_DEFAULT_MAX: usize = 4;

static RUNTIMES: Generations<Runtime> = Generations::new();

/// Returns the handle of this process's runtime. Only the first call uses `threads`; 0 means one per core, up
/// to the default limit.
pub(crate) fn handle(threads: u32) -> Result<Handle> {
    let runtime = RUNTIMES.get_or_make(|| build(threads), Runtime::shutdown_background)?;
    Ok(runtime.handle().clone())
}

fn build(threads: u32) -> Result<Runtime> {
    let threads = match usize::try_from(threads).unwrap_or(usize::MAX) {
        0 => std::thread::available_parallelism()
            .map_or(1, usize::from)
            .min(THREADS_DEFAULT_MAX),
        given => given,
    };
    Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name("ringkeep")
        .on_thread_start(|| {
            ringkeep_platform::signal::leave_to_application();
            log::capture_this_thread();
        })
        .enable_all()
        .build()
        .map_err(|error| Error::io("the runtime's threads could not be started", error))
}

/// The error of a handle that was inherited through a fork.
pub(crate) fn forked() -> Error {
    Error::new(
        ErrorKind::Forked,
        "this handle was inherited through fork: open a new one in this process",
    )
}

/// The error of every call after `close`.
pub(crate) fn closed() -> Error {
    Error::new(ErrorKind::Closed, "the store was closed: open a new one")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_process_has_one_runtime() {
        let first = handle(0).unwrap();
        let others: Vec<_> = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..4)
                .map(|_| scope.spawn(|| handle(0).unwrap().id()))
                .collect();
            threads
                .into_iter()
                .map(|thread| thread.join().unwrap())
                .collect()
        });
        assert!(others.iter().all(|id| *id == first.id()));
    }
}
