//! Closes ephemeral nodes when the process ends, so that they hand over their data and leave. This includes
//! nodes that were dropped and are still closing. A forked child never closes those of its parent.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::time::Duration;

use parking_lot::Mutex;
use ringkeep_base::Result;
use ringkeep_store::Store;

use crate::generations::Generations;
use crate::scope::Scope;

/// How long the exit waits beyond `timeouts.close_ms`. A close never ends if a signal handler has called `exit` on
/// one of the threads that it needs.
const CLOSE_MARGIN: Duration = Duration::from_secs(10);

#[derive(Clone)]
struct Remembered {
    scope: Arc<Scope>,
    store: Store,
    /// Whether `from_env` has not returned it yet.
    is_starting: bool,
}

type Nodes = Mutex<Vec<Remembered>>;

static NODES: Generations<Nodes> = Generations::new();
static IS_TERMINATING: AtomicBool = AtomicBool::new(false);

/// Remembers a store until [`forget`], if it is ephemeral.
pub(crate) fn remember(scope: &Arc<Scope>, store: &Store, is_starting: bool) {
    forget(scope);
    if store.backend().settings().ephemeral
        && let Ok(nodes) = NODES.get_or_make(|| Ok(Nodes::default()), drop)
    {
        nodes.lock().push(Remembered { scope: Arc::clone(scope), store: store.clone(), is_starting });
    }
}

/// Waits as `from_env` does. A node whose wait is interrupted stops, but stays a member: gunicorn aborts a worker after
/// 30 seconds, and the next one continues its copy.
pub(crate) async fn wait_until_ready(scope: &Arc<Scope>, store: &Store) -> Result<()> {
    /// Stops the store unless it was taken out.
    struct Waiting<'a> {
        scope: &'a Arc<Scope>,
        store: Option<&'a Store>,
    }

    impl Drop for Waiting<'_> {
        fn drop(&mut self) {
            if let Some(store) = self.store.filter(|_| !IS_TERMINATING.load(Ordering::Acquire)) {
                forget(self.scope);
                store.backend().abandon();
            }
        }
    }

    remember(scope, store, true);
    let mut waiting = Waiting { scope, store: Some(store) };
    store.ready_once().await?;
    waiting.store.take();
    Ok(())
}

/// Notes that the platform ends this process. Nodes that are still starting then leave, too.
pub fn begin_termination() {
    IS_TERMINATING.store(true, Ordering::Release);
}

/// Forgets a store that has closed.
pub(crate) fn forget(scope: &Arc<Scope>) {
    if let Some(nodes) = NODES.get() {
        nodes.lock().retain(|node| !Arc::ptr_eq(&node.scope, scope));
    }
}

/// Closes all ephemeral nodes of this process at once, and waits for them. The calling thread polls nothing: in
/// `atexit`, its thread-local values are gone.
pub fn close_ephemeral() {
    let Some(nodes) = NODES.get() else { return };
    let (closing, closed) = channel::<()>();
    let mut longest = 0;
    // They stay in the list, so that a second caller waits for them, too.
    let nodes = nodes.lock().clone();
    for Remembered { scope, store, is_starting } in nodes {
        if is_starting && !IS_TERMINATING.load(Ordering::Acquire) {
            continue;
        }
        longest = longest.max(store.backend().settings().timeouts.close_ms);
        scope.begin_close();
        let closing = closing.clone();
        let own_scope = Arc::clone(&scope);
        scope.handle().spawn(async move {
            // No caller is left to receive the error.
            let _ignored = store.close(None).await;
            forget(&own_scope);
            drop(closing);
        });
    }
    drop(closing);
    // Ends when the last sender is dropped.
    let _ended = closed.recv_timeout(Duration::from_millis(longest) + CLOSE_MARGIN);
}
