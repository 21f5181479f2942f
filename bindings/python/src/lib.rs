//! The native module of the Python package. It only converts between Python objects and `ringkeep-surface`.
//!
//! The first poll of an operation never blocks and runs with the GIL held. If the operation is still pending,
//! the sync API releases the GIL and waits, or yields to gevent; the asyncio API creates a future. No thread
//! of Ringkeep ever acquires the GIL. Both APIs use the same classes: see `call::Caller`.
//!
//! Python without a GIL needs a build of its own. There, "holding the GIL" means that the thread is attached to
//! the interpreter. In both builds, no fork can happen while a thread holds it, so a child inherits no lock that a
//! first poll has taken.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]
#![forbid(unsafe_op_in_unsafe_fn)]

mod bucket;
mod buffers;
mod call;
mod entry;
mod errors;
mod exit;
mod feed;
mod gevent;
mod log;
mod loops;
mod many;
mod mirror;
mod task;
#[rustfmt::skip]
mod operations;
mod options;
mod program;
mod queue;
mod scan;
mod store;
mod strong;
mod testing;
mod view;

use pyo3::prelude::*;
use pyo3::types::PyDict;

/// An argument of any type.
type Object<'py> = Bound<'py, PyAny>;
/// The keyword arguments that a signature does not name.
type Named<'py> = Bound<'py, PyDict>;

#[pymodule(gil_used = false)]
mod _ringkeep {
    use pyo3::prelude::*;

    #[pymodule_export]
    use crate::bucket::Bucket;
    #[pymodule_export]
    use crate::buffers::frozen_key;
    #[pymodule_export]
    use crate::entry::{Context, Entry, Receipt};
    #[pymodule_export]
    use crate::errors::redact;
    #[pymodule_export]
    use crate::exit::{
        are_workers_finishing, begin_termination, close_all, close_at_sigterm, exit_through,
        has_unsaved_nodes, start_watchdog, stop_workers, watch_sigterm,
    };
    #[pymodule_export]
    use crate::feed::Feed;
    #[pymodule_export]
    use crate::gevent::Completions;
    #[pymodule_export]
    use crate::log::{LogListener, log_end, log_listen};
    #[pymodule_export]
    use crate::loops::Pending;
    #[pymodule_export]
    use crate::many::Puts;
    #[pymodule_export]
    use crate::mirror::Mirror;
    #[pymodule_export]
    use crate::program::run_program;
    #[pymodule_export]
    use crate::queue::{Claim, Queue};
    #[pymodule_export]
    use crate::scan::Scan;
    #[pymodule_export]
    use crate::store::{Client, Node, Store, connect_client, open_from_env, open_node};
    #[pymodule_export]
    use crate::strong::{Lock, Transaction};
    #[pymodule_export]
    use crate::task::Task;
    #[pymodule_export]
    use crate::testing::TestCluster;

    #[pymodule_init]
    fn init(module: &Bound<'_, PyModule>) -> PyResult<()> {
        crate::exit::watch_forks();
        module.add("__version__", env!("CARGO_PKG_VERSION"))?;
        Ok(())
    }
}
