//! The wait of one request for commits and confirmations. Each of its shards keeps a `Waiter` in a list, and the last
//! of them wakes the request.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::sync::Mutex;
use smallvec::SmallVec;

/// The results of some waiters.
#[derive(Debug, Default)]
pub(crate) struct Settlement(Arc<Mutex<State>>);

/// The result of each waiter, in their order. `None` if it still waits.
type Results = SmallVec<Option<Result<()>>, 1>;

#[derive(Debug, Default)]
struct State {
    results: Results,
    open: usize,
    waker: Option<Waker>,
}

/// A place in the list of a leader. Dropping it says that the leader has stepped down.
#[derive(Debug)]
pub(crate) struct Waiter {
    state: Arc<Mutex<State>>,
    index: usize,
    result: Option<Result<()>>,
}

impl Settlement {
    pub(crate) fn waiter(&self) -> Waiter {
        let mut state = self.0.lock();
        let index = state.results.len();
        state.results.push(None);
        state.open += 1;
        Waiter {
            state: Arc::clone(&self.0),
            index,
            result: None,
        }
    }

    /// Waits until all waiters have ended.
    pub(crate) fn ended(&self) -> impl Future<Output = ()> {
        poll_fn(|context| {
            let mut state = self.0.lock();
            if state.open == 0 {
                return Poll::Ready(());
            }
            state.waker = Some(context.waker().clone());
            Poll::Pending
        })
    }

    pub(crate) fn into_results(self) -> Results {
        std::mem::take(&mut self.0.lock().results)
    }
}

impl Waiter {
    pub(crate) fn end(mut self, result: Result<()>) {
        self.result = Some(result);
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        // The request may have given up.
        let Some(result) = state.results.get_mut(self.index) else {
            return;
        };
        *result = self.result.take().or_else(|| Some(Err(stepped_down())));
        state.open -= 1;
        if state.open == 0
            && let Some(waker) = state.waker.take()
        {
            drop(state);
            waker.wake();
        }
    }
}

fn stepped_down() -> Error {
    let text = "the key's leader has stepped down: no majority of the owners follows it. Check the members with \
                `ringkeep status`";
    Error::new(ErrorKind::QuorumUnavailable, text)
}
