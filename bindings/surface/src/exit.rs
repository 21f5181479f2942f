//! Closes ephemeral nodes when the process ends, so that they hand over their data and leave. This includes
//! nodes that were dropped and are still closing. A forked child never closes those of its parent.

use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;

use parking_lot::Mutex;
use ringkeep_store::Store;

use crate::generations::Generations;
use crate::scope::Scope;

/// How long the exit waits beyond `timeouts.close_ms`. A close never ends if a signal handler has called `exit` on
/// one of the threads that it needs.
const CLOSE_MARGIN: Duration = Duration::from_secs(10);

type Nodes = Mutex<Vec<(Arc<Scope>, Store)>>;

static NODES: Generations<Nodes> = Generations::new();

/// Remembers a store until [`forget`], if it is ephemeral.
pub(crate) fn remember(scope: &Arc<Scope>, store: &Store) {
    if store.backend().settings().ephemeral
        && let Ok(nodes) = NODES.get_or_make(|| Ok(Nodes::default()), drop)
    {
        nodes.lock().push((Arc::clone(scope), store.clone()));
    }
}

/// Forgets a store that has closed.
pub(crate) fn forget(scope: &Arc<Scope>) {
    if let Some(nodes) = NODES.get() {
        nodes.lock().retain(|(known, _)| !Arc::ptr_eq(known, scope));
    }
}

/// Closes all ephemeral nodes of this process at once, and waits for them. The calling thread polls nothing: in
/// `atexit`, its thread-local values are gone.
pub fn close_ephemeral() {
    let Some(nodes) = NODES.get() else { return };
    let (closing, closed) = channel::<()>();
    let mut longest = 0;
    for (scope, store) in std::mem::take(&mut *nodes.lock()) {
        longest = longest.max(store.backend().settings().timeouts.close_ms);
        scope.begin_close();
        let closing = closing.clone();
        scope.handle().spawn(async move {
            // No caller is left to receive the error.
            let _ignored = store.close(None).await;
            drop(closing);
        });
    }
    drop(closing);
    // Ends when the last sender is dropped.
    let _ended = closed.recv_timeout(Duration::from_millis(longest) + CLOSE_MARGIN);
}
