//! State of one JavaScript thread: its completion queue and the buffer for replies. The queue wakes the
//! thread once per batch. When the thread ends, pending operations are canceled without a callback and its
//! nodes are closed, which releases their directories and ports.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use napi::bindgen_prelude::{Buffer, Env, External, Function};
use napi::threadsafe_function::ThreadsafeFunctionCallMode;
use napi_derive::napi;
use ringkeep_surface::sync::Mutex;
use ringkeep_surface::{
    ClusterHandle, Op, Queue, Reply, Result, Started, StoreHandle, Ticket, Variables, Wake, fork,
};

use crate::arguments;
use crate::claim::Claim;
use crate::cluster::Cluster;
use crate::feed::Feed;
use crate::guard::guard;
use crate::mirror::Mirror;
use crate::reply;
use crate::store::Store;
use crate::strong::{Lock, Transaction};
use crate::task::Task;

/// How long an ending thread waits for each node to close. Acknowledged data is safe even if this expires.
/// Nodes that save their data have their configured time.
const EXIT_CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// State shared by all objects of a thread.
pub(crate) struct ThreadState {
    /// The shared buffer, from which JavaScript reads replies.
    scratch: RefCell<Buffer>,
    // Reused for every reply, to avoid allocations.
    encoded: RefCell<Vec<u8>>,
    /// The last reply that did not fit into `scratch`.
    large: RefCell<Vec<u8>>,
    shared: Arc<Shared>,
}

/// The part that completions use. They run in `Queue::drain`, on the JavaScript thread, so nobody waits for its lock.
struct Shared {
    queue: Arc<Queue>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The encoded completions that `drain` passes on next.
    finished: Vec<u8>,
    tickets: BTreeMap<u32, Ticket>,
    /// Handles that JavaScript has not fetched yet. A reply is plain bytes, so each crosses separately.
    handles: BTreeMap<u32, Reply>,
    // Keeps nodes open until they are closed explicitly, even if JavaScript drops every handle.
    nodes: Vec<StoreHandle>,
}

impl Shared {
    /// Appends a completion: the operation's number, the length of its reply, the reply.
    fn finish(&self, id: u32, result: Result<Reply>) {
        let State {
            finished,
            tickets,
            handles,
            ..
        } = &mut *self.state.lock();
        tickets.remove(&id);
        finished.extend_from_slice(&id.to_le_bytes());
        let handle = reply::framed(finished, |out| reply::write(result, out));
        if let Some(handle) = handle {
            handles.insert(id, handle);
        }
    }

    /// Cleans up when the thread ends.
    fn end(&self) {
        self.queue.close();
        let nodes = std::mem::take(&mut self.state.lock().nodes);
        for node in nodes.into_iter().filter(|node| !node.is_closed()) {
            let timeout = (!node.saves_at_close()).then_some(EXIT_CLOSE_TIMEOUT);
            node.note_close(node.close(timeout).wait(|| Ok(())));
        }
    }
}

impl ThreadState {
    /// Polls an operation once on this thread, and leaves the rest to the runtime. Errors and panics become replies too.
    pub(crate) fn start<T: Into<Reply> + Send + 'static>(
        &self,
        id: u32,
        operation: impl FnOnce() -> Result<Op<T>>,
    ) -> i64 {
        let started = guard(|| Ok(operation()?.start(&self.shared.queue, self.completion(id))));
        self.started(id, started)
    }

    /// Like `start`, but for operations that begin with disk access: nothing runs on this thread.
    pub(crate) fn start_elsewhere<T: Into<Reply> + Send + 'static>(
        &self,
        id: u32,
        operation: impl FnOnce() -> Result<Op<T>>,
    ) -> i64 {
        self.started(
            id,
            guard(|| Ok(operation()?.start_elsewhere(&self.shared.queue, self.completion(id)))),
        )
    }

    fn completion<T: Into<Reply>>(&self, id: u32) -> impl FnOnce(Result<T>) + use<T> {
        let shared = Arc::clone(&self.shared);
        move |result| shared.finish(id, result.map(Into::into))
    }

    /// Returns the length of the reply, as `pass` does, or 0 if the operation is pending.
    fn started<T: Into<Reply>>(&self, id: u32, started: Result<Started<T>>) -> i64 {
        match started {
            Ok(Started::Ready(result)) => self.reply(id, result),
            Ok(Started::Pending(ticket)) => {
                self.shared.state.lock().tickets.insert(id, ticket);
                0
            }
            Err(error) => self.reply::<()>(id, Err(error)),
        }
    }

    /// Replies with a result that is already known. `id` only serves to fetch a handle, so calls without one pass 0.
    pub(crate) fn reply<T: Into<Reply>>(&self, id: u32, result: Result<T>) -> i64 {
        let mut encoded = self.encoded.borrow_mut();
        encoded.clear();
        if let Some(handle) = reply::write(result.map(Into::into), &mut encoded) {
            self.shared.state.lock().handles.insert(id, handle);
        }
        self.pass(&mut encoded)
    }

    /// Returns the handle that an operation has created.
    fn take<T: TryFrom<Reply>>(&self, id: u32) -> Option<T> {
        let handle = self.shared.state.lock().handles.remove(&id);
        handle?.try_into().ok()
    }

    /// Copies a reply to the shared buffer, or to a separate one if it does not fit. The sign of the returned
    /// length tells JavaScript which.
    fn pass(&self, bytes: &mut Vec<u8>) -> i64 {
        let length = i64::try_from(bytes.len()).unwrap_or(i64::MAX);
        if let Some(place) = self.scratch.borrow_mut().get_mut(..bytes.len()) {
            place.copy_from_slice(bytes);
            return length;
        }
        *self.large.borrow_mut() = std::mem::take(bytes);
        -length
    }

    /// Keeps a node open until it is closed explicitly.
    pub(crate) fn keep(&self, store: &StoreHandle) {
        if !store.is_client() {
            let nodes = &mut self.shared.state.lock().nodes;
            nodes.retain(|node| !node.is_closed());
            nodes.push(store.clone());
        }
    }
}

/// The completion queue of a thread, behind `node/lib/operations.js`.
#[napi]
pub struct EventLoop(Rc<ThreadState>);

#[napi]
impl EventLoop {
    /// Creates the queue. `wake` is called on the thread when completions wait. It does not keep the process
    /// alive.
    #[napi(constructor)]
    pub fn new(env: Env, scratch: Buffer, wake: Function<'_, (), ()>) -> napi::Result<Self> {
        // Allows `fork` to cache the process id: Node.js never runs JavaScript in a forked child.
        fork::watched();
        let wake = wake
            .build_threadsafe_function::<()>()
            .weak::<true>()
            .callee_handled::<false>()
            .build()?;
        let callback = move || {
            // The call fails only if the thread is ending.
            let _ending = wake.call((), ThreadsafeFunctionCallMode::NonBlocking);
        };
        let queue = Queue::new(Wake::Callback(Box::new(callback)))
            .map_err(|error| napi::Error::from_reason(error.to_string()))?;
        let shared = Arc::new(Shared {
            queue,
            state: Mutex::default(),
        });
        env.add_env_cleanup_hook(Arc::clone(&shared), |shared| {
            let _panic = guard(|| {
                shared.end();
                Ok(())
            });
        })?;
        Ok(Self(Rc::new(ThreadState {
            scratch: RefCell::new(scratch),
            encoded: RefCell::default(),
            large: RefCell::default(),
            shared,
        })))
    }

    /// Runs at most `max` completions and returns the length of their replies; 0 if there are none.
    #[napi]
    pub fn drain(&self, max: u32) -> i64 {
        let shared = &self.0.shared;
        // A panic is reported in the reply of its operation. Other completions are unaffected.
        let _panicked = guard(|| {
            Ok(shared
                .queue
                .drain(usize::try_from(max).unwrap_or(usize::MAX)))
        });
        let mut finished = std::mem::take(&mut shared.state.lock().finished);
        if finished.is_empty() {
            return 0;
        }
        let length = self.0.pass(&mut finished);
        finished.clear();
        shared.state.lock().finished = finished;
        length
    }

    /// Lets the next calls of this thread share their frames, until `uncork`.
    #[napi]
    pub fn cork(&self) {
        ringkeep_surface::cork();
    }

    /// Sends the calls since `cork`.
    #[napi]
    pub fn uncork(&self) {
        ringkeep_surface::uncork();
    }

    /// Returns the reply that did not fit into the shared buffer.
    #[napi]
    pub fn take_large(&self) -> Buffer {
        Buffer::from(std::mem::take(&mut *self.0.large.borrow_mut()))
    }

    /// Requests cancellation. The completion reports whether the operation was canceled.
    #[napi]
    pub fn cancel(&self, id: u32) {
        if let Some(ticket) = self.0.shared.state.lock().tickets.get(&id) {
            ticket.cancel();
        }
    }

    /// Opens a node.
    #[napi]
    pub fn open(&self, id: u32, path: Option<String>, json: String, toml: Option<String>) -> i64 {
        let open = || {
            Ok(StoreHandle::open(arguments::settings(
                path.as_deref(),
                &json,
                toml.as_deref(),
            )?))
        };
        self.0.start_elsewhere(id, open)
    }

    /// Connects a client.
    #[napi]
    pub fn connect(&self, id: u32, uris: Vec<String>, json: Option<String>) -> i64 {
        let connect = || {
            Ok(StoreHandle::connect(
                &uris,
                arguments::connect(json.as_deref())?,
            ))
        };
        self.0.start_elsewhere(id, connect)
    }

    /// Opens the node or the client that the variables describe. JavaScript passes them, because a worker thread
    /// has its own.
    #[napi]
    pub fn open_from_env(
        &self,
        id: u32,
        path: Option<String>,
        variables: BTreeMap<String, String>,
    ) -> i64 {
        self.0.start_elsewhere(id, || {
            Ok(StoreHandle::from_env(
                path.as_deref(),
                &Variables::new(variables),
            ))
        })
    }

    /// Starts a testing cluster in this process.
    #[napi]
    pub fn start_cluster(&self, id: u32, size: u32, n: u32, path: Option<String>) -> i64 {
        let size = usize::try_from(size).unwrap_or(usize::MAX);
        self.0
            .start_elsewhere(id, || Ok(ClusterHandle::start(size, n, path.as_deref())))
    }

    /// Returns the store that an operation has opened.
    #[napi]
    pub fn take_store(&self, id: u32) -> Option<Store> {
        let store = self.0.take(id)?;
        self.0.keep(&store);
        Some(Store::new(Rc::clone(&self.0), store))
    }

    /// Returns the task that an operation has started.
    #[napi]
    pub fn take_task(&self, id: u32) -> Option<Task> {
        Some(Task::new(Rc::clone(&self.0), self.0.take(id)?))
    }

    /// Returns the transaction that `bucketBegin` has begun.
    #[napi]
    pub fn take_transaction(&self, id: u32) -> Option<Transaction> {
        Some(Transaction::new(Rc::clone(&self.0), self.0.take(id)?))
    }

    /// Returns the lock that an operation has taken.
    #[napi]
    pub fn take_lock(&self, id: u32) -> Option<Lock> {
        Some(Lock::new(Rc::clone(&self.0), self.0.take(id)?))
    }

    /// Returns the job that an operation has claimed, if it has.
    #[napi]
    pub fn take_claim(&self, id: u32) -> Option<Claim> {
        Some(Claim::new(Rc::clone(&self.0), self.0.take(id)?))
    }

    /// Returns the watch or the subscription that an operation has begun.
    #[napi]
    pub fn take_feed(&self, id: u32) -> Option<Feed> {
        Some(Feed::new(Rc::clone(&self.0), self.0.take(id)?))
    }

    /// Returns the mirror that an operation has filled.
    #[napi]
    pub fn take_mirror(&self, id: u32) -> Option<External<Mirror>> {
        Some(External::new(Mirror::new(
            Rc::clone(&self.0),
            self.0.take(id)?,
        )))
    }

    /// Returns the cluster that an operation has started.
    #[napi]
    pub fn take_cluster(&self, id: u32) -> Option<Cluster> {
        Some(Cluster::new(Rc::clone(&self.0), self.0.take(id)?))
    }
}
