//! One operation: a future whose first poll runs on the caller's thread, where local operations complete. If
//! it is still pending, `wait` blocks the caller, and `start` moves it to the runtime and completes it
//! through a queue. Dropping an operation cancels it.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Error, ErrorKind, Result};

use crate::in_flight::InFlight;
use crate::lazy_task::LazyTask;
use crate::park::Parker;
use crate::queue::Queue;
use crate::scope::Scope;
use crate::{fork, log, runtime};

/// How cancellation and closing affect an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// Changes nothing.
    Read,
    /// May have been applied even if it was canceled.
    Write,
    /// Opens or closes a store. Closing the store does not cancel it.
    Lifecycle,
}

/// An operation that has not been started yet.
#[must_use = "an operation that is dropped does nothing"]
pub struct Op<T>(Body<T>);

enum Body<T> {
    Ended(Result<T>),
    Open(Open<T>),
}

struct Open<T> {
    // `None` once the future has moved to the runtime, or was leaked in a forked child.
    future: Option<BoxFuture<'static, Result<T>>>,
    scope: Arc<Scope>,
    kind: Kind,
    /// The request of the earlier call that this operation repeats.
    retry: Option<String>,
    /// Whether it was polled. It may then have had an effect, so a close waits for it instead of refusing it.
    has_begun: bool,
    /// The waker of the last poll, if that was the one of a calling thread.
    parked_by: Option<Waker>,
}

impl<T> fmt::Debug for Op<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Op(…)")
    }
}

/// Result of `start`.
#[derive(Debug)]
pub enum Started<T> {
    /// Completed at the first poll. The queue was not used and `done` was dropped.
    Ready(Result<T>),
    /// Runs on the runtime. `done` runs when the queue is drained.
    Pending(Ticket),
}

/// Handle to a running operation. Dropping it does not cancel the operation.
// The fields are the id of the process that started the task, its kind and the task. `None` if no task was started.
#[derive(Clone, Debug)]
pub struct Ticket(Option<(u32, Kind, Arc<LazyTask>)>);

impl Ticket {
    /// Requests cancellation. The completion still runs exactly once, with `Canceled`, or with the result if
    /// the operation finished first.
    pub fn cancel(&self) {
        if let Some((pid, kind, task)) = &self.0
            && *pid == fork::pid()
        {
            match kind {
                Kind::Write => log::captured(|| task.cancel_now()),
                Kind::Read | Kind::Lifecycle => task.cancel(),
            }
        }
    }
}

impl<T: Send + 'static> Op<T> {
    /// Creates an operation that is already complete.
    pub fn ready(result: Result<T>) -> Self {
        Self(Body::Ended(result))
    }

    pub(crate) fn new(
        scope: &Arc<Scope>,
        kind: Kind,
        future: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Self {
        Self::boxed(scope, kind, Box::pin(future))
    }

    pub(crate) fn boxed(
        scope: &Arc<Scope>,
        kind: Kind,
        future: BoxFuture<'static, Result<T>>,
    ) -> Self {
        let allowed = if kind == Kind::Lifecycle {
            scope.check_process()
        } else {
            scope.check()
        };
        match allowed {
            Ok(()) => Self(Body::Open(Open {
                future: Some(future),
                scope: Arc::clone(scope),
                kind,
                retry: None,
                has_begun: false,
                parked_by: None,
            })),
            Err(error) => {
                leak_if_forked(scope, future);
                Self::ready(Err(error))
            }
        }
    }

    /// Runs the operation to completion on this thread, inside the runtime's context. While it waits, it
    /// calls `interrupted` at least every 50 ms. An error from `interrupted` cancels the operation and is
    /// returned.
    ///
    /// # Errors
    /// Those of the operation, `Closed` if the store is closed meanwhile, `Forked`, or the error from
    /// `interrupted`.
    pub fn wait(self, mut interrupted: impl FnMut() -> Result<()>) -> Result<T> {
        let mut open = match self.0 {
            Body::Ended(result) => return result,
            Body::Open(open) => open,
        };
        open.check()?;
        if is_thread_ending() {
            return Self(Body::Open(open)).wait_on_another_thread();
        }
        let scope = Arc::clone(&open.scope);
        let _inside = scope.handle().enter();
        Parker::of_this_thread(|parker, waker| {
            let mut context = Context::from_waker(waker);
            let mut is_due = !open
                .parked_by
                .as_ref()
                .is_some_and(|known| known.will_wake(waker));
            loop {
                if is_due && let Poll::Ready(result) = Open::poll(&mut open.future, &mut context) {
                    return result;
                }
                is_due = true;
                // False if the time has passed without a wake-up.
                if !parker.park() {
                    interrupted()?;
                    open.check_not_ended()?;
                }
            }
        })
    }

    #[cold]
    fn wait_on_another_thread(self) -> Result<T> {
        // A function pointer keeps the compiler from instantiating `wait` without end.
        let never: fn() -> Result<()> = || Ok(());
        let waiting = std::thread::Builder::new().spawn(move || self.wait(never));
        let waiting =
            waiting.map_err(|error| Error::io("a thread for a call at the exit", error))?;
        waiting
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Polls the operation once on this thread. For callers that hold an interpreter lock: local operations
    /// complete here, and the caller releases the lock before it waits for the others.
    ///
    /// # Errors
    /// Returns the operation itself if it is still pending. Wait for it or start it.
    pub fn now(self) -> Result<Result<T>, Self> {
        let mut open = match self.0 {
            Body::Ended(result) => return Ok(result),
            Body::Open(open) => open,
        };
        if let Err(error) = open.check() {
            return Ok(Err(error));
        }
        if is_thread_ending() {
            return Err(Self(Body::Open(open)));
        }
        Parker::of_this_thread(|_, waker| match open.begin(waker) {
            Poll::Ready(result) => Ok(result),
            Poll::Pending => {
                open.parked_by = Some(waker.clone());
                Err(Self(Body::Open(open)))
            }
        })
    }

    /// Polls the operation once on this thread and moves it to the runtime if it is still pending. `done`
    /// runs exactly once on the thread that drains the queue, unless the queue is closed first.
    pub fn start(
        self,
        queue: &Arc<Queue>,
        done: impl FnOnce(Result<T>) + Send + 'static,
    ) -> Started<T> {
        let mut open = match self.0 {
            Body::Ended(result) => return Started::Ready(result),
            Body::Open(open) => open,
        };
        let task = LazyTask::new(&open.scope.runner);
        match open.first_poll(queue, &task) {
            Poll::Ready(result) => Started::Ready(result),
            Poll::Pending => match open.continue_in(task, queue, done) {
                Ok(ticket) => Started::Pending(ticket),
                Err((error, _)) => Started::Ready(Err(error)),
            },
        }
    }

    /// Like `start`, but the first poll runs on the runtime too. For event-loop threads and operations that
    /// begin with disk access, such as opening and closing a store.
    pub fn start_elsewhere(
        self,
        queue: &Arc<Queue>,
        done: impl FnOnce(Result<T>) + Send + 'static,
    ) -> Started<T> {
        let open = match self.0 {
            Body::Ended(result) => return Started::Ready(result),
            Body::Open(open) => open,
        };
        if let Err(error) = open.check() {
            return Started::Ready(Err(error));
        }
        match open.spawn(queue, done) {
            Ok(ticket) => Started::Pending(ticket),
            Err((error, _)) => Started::Ready(Err(error)),
        }
    }

    /// Like `start_elsewhere`, but the completion always goes through the queue.
    pub fn start_queued_elsewhere(
        self,
        queue: &Arc<Queue>,
        done: impl FnOnce(Result<T>) + Send + 'static,
    ) -> Ticket {
        let started = match self.0 {
            Body::Ended(result) => {
                queue.push(Box::new(move || done(result)));
                return Ticket(None);
            }
            Body::Open(open) => match open.check() {
                Ok(()) => open.spawn(queue, done),
                Err(error) => Err((error, done)),
            },
        };
        started.unwrap_or_else(|(error, done)| {
            queue.push(Box::new(move || done(Err(error))));
            Ticket(None)
        })
    }

    /// Like `start`, but the completion always goes through the queue. Every started operation completes
    /// before `close` of the store returns.
    ///
    /// # Errors
    /// `Closed`, `Forked`, or the error that prevented the operation. Nothing was started and `done` was
    /// dropped.
    pub fn try_start_queued(
        self,
        queue: &Arc<Queue>,
        done: impl FnOnce(Result<T>) + Send + 'static,
    ) -> Result<Ticket> {
        let mut open = match self.0 {
            Body::Ended(Err(error)) => return Err(error),
            Body::Ended(result) => {
                queue.push(Box::new(move || done(result)));
                return Ok(Ticket(None));
            }
            Body::Open(open) => open,
        };
        // Reserve before the check: a concurrent close either fails the check or waits for this reservation.
        let scope = Arc::clone(&open.scope);
        let _slot = (open.kind != Kind::Lifecycle).then(|| OperationSlot::take(&scope.in_flight));
        open.check()?;
        let task = LazyTask::new(&open.scope.runner);
        match open.first_poll(queue, &task) {
            Poll::Ready(result) => {
                queue.push(Box::new(move || done(result)));
                Ok(Ticket(None))
            }
            Poll::Pending => open
                .continue_in(task, queue, done)
                .map_err(|(error, _)| error),
        }
    }
}

impl<T: Send + 'static> Op<T> {
    /// Returns the inner future, for use inside another operation.
    pub(crate) fn into_future(self) -> BoxFuture<'static, Result<T>> {
        match self.0 {
            Body::Ended(result) => Box::pin(std::future::ready(result)),
            Body::Open(mut open) => match open.future.take() {
                Some(future) => future,
                None => Box::pin(std::future::pending()),
            },
        }
    }
}

impl<T> Op<T> {
    /// Marks the operation as the repetition of an earlier call. That may have taken effect, even if this one
    /// is canceled or its store is closed.
    pub(crate) fn repeating(mut self, retry: Option<String>) -> Self {
        match &mut self.0 {
            Body::Open(open) => open.retry = retry,
            Body::Ended(Err(error)) => *error = repeated(retry.as_deref(), error.clone()),
            Body::Ended(Ok(_)) => {}
        }
        self
    }
}

/// Whether this thread can no longer enter a runtime. `exit` destroys its thread-local values before it runs hooks and
/// static destructors.
#[inline]
fn is_thread_ending() -> bool {
    tokio::runtime::Handle::try_current().is_err_and(|error| error.is_thread_local_destroyed())
}

/// Corrects an error if its operation repeats an earlier call.
pub(crate) fn repeated(retry: Option<&str>, error: Error) -> Error {
    match retry {
        Some(request) => ringkeep_store::after_retry(request, error),
        None => error,
    }
}

impl<T> Open<T> {
    fn check(&self) -> Result<()> {
        let checked = if self.kind == Kind::Lifecycle || self.has_begun {
            self.scope.check_process()
        } else {
            self.scope.check()
        };
        checked.map_err(|error| repeated(self.retry.as_deref(), error))
    }

    /// Fails if the store was closed completely while the operation was running.
    fn check_not_ended(&self) -> Result<()> {
        if self.kind != Kind::Lifecycle && self.scope.has_ended() {
            return Err(repeated(
                self.retry.as_deref(),
                runtime::closed().maybe_applied_if(self.kind == Kind::Write),
            ));
        }
        Ok(())
    }

    fn poll(
        future: &mut Option<BoxFuture<'static, Result<T>>>,
        context: &mut Context<'_>,
    ) -> Poll<Result<T>> {
        match future {
            Some(future) => log::captured(|| future.as_mut().poll(context)),
            None => Poll::Ready(Err(Error::new(
                ErrorKind::Internal,
                "the operation has no future",
            ))),
        }
    }

    fn first_poll(&mut self, queue: &Queue, task: &Arc<LazyTask>) -> Poll<Result<T>> {
        if let Err(error) = self.check() {
            return Poll::Ready(Err(error));
        }
        if queue.is_forked() {
            return Poll::Ready(Err(runtime::forked()));
        }
        self.begin(&Waker::from(Arc::clone(task)))
    }

    /// Polls on the thread of the caller.
    fn begin(&mut self, waker: &Waker) -> Poll<Result<T>> {
        self.has_begun = true;
        let _inside = self.scope.handle().enter();
        Self::poll(&mut self.future, &mut Context::from_waker(waker))
    }
}

impl<T: Send + 'static> Open<T> {
    fn spawn<F: FnOnce(Result<T>) + Send + 'static>(
        self,
        queue: &Arc<Queue>,
        done: F,
    ) -> Result<Ticket, (Error, F)> {
        let task = LazyTask::woken(&self.scope.runner);
        self.continue_in(task, queue, done)
    }

    fn continue_in<F: FnOnce(Result<T>) + Send + 'static>(
        mut self,
        task: Arc<LazyTask>,
        queue: &Arc<Queue>,
        done: F,
    ) -> Result<Ticket, (Error, F)> {
        // Register before the checks: a concurrent close either fails them or cancels the task.
        let mut completion = Completion {
            done: None,
            kind: self.kind,
            retry: self.retry.clone(),
            in_queue: queue.in_flight.begin(Some(&task)),
            in_scope: (self.kind != Kind::Lifecycle)
                .then(|| self.scope.in_flight.begin(Some(&task))),
            queue: Arc::clone(queue),
            scope: Arc::clone(&self.scope),
            result: std::marker::PhantomData,
        };
        if queue.is_closed() {
            let text = "the completion queue was closed: open a new one";
            let may_have_written = self.has_begun && self.kind == Kind::Write;
            let error = Error::new(ErrorKind::Closed, text).maybe_applied_if(may_have_written);
            return Err((repeated(self.retry.as_deref(), error), done));
        }
        if let Err(error) = self.check_not_ended() {
            return Err((error, done));
        }
        completion.done = Some(done);
        task.start(Box::pin(OperationTask {
            future: self.future.take(),
            completion: Some(completion),
        }));
        Ok(Ticket(Some((fork::pid(), self.kind, task))))
    }
}

/// A reservation in `InFlight`, held while an operation is being started.
struct OperationSlot<'a> {
    in_flight: &'a InFlight,
    id: usize,
}

impl<'a> OperationSlot<'a> {
    fn take(in_flight: &'a InFlight) -> Self {
        Self {
            in_flight,
            id: in_flight.begin(None),
        }
    }
}

impl Drop for OperationSlot<'_> {
    fn drop(&mut self) {
        self.in_flight.remove(self.id);
    }
}

impl<T> Drop for Open<T> {
    fn drop(&mut self) {
        if let Some(future) = self.future.take() {
            leak_if_forked(&self.scope, future);
        }
    }
}

/// Drops a part of a store. In a forked child it leaks the part instead, because threads that do not exist
/// there may hold its locks.
pub(crate) fn leak_if_forked<P>(scope: &Scope, part: P) {
    if scope.is_forked() {
        std::mem::forget(part);
    }
}

/// The task that runs an operation on the runtime. The fields drop in order, so the future is gone before its
/// completion is queued. That holds even if the task panics or is canceled before its first poll.
struct OperationTask<T: Send + 'static, F: FnOnce(Result<T>) + Send + 'static> {
    future: Option<BoxFuture<'static, Result<T>>>,
    completion: Option<Completion<T, F>>,
}

impl<T: Send + 'static, F: FnOnce(Result<T>) + Send + 'static> Unpin for OperationTask<T, F> {}

impl<T: Send + 'static, F: FnOnce(Result<T>) + Send + 'static> Future for OperationTask<T, F> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Some(future) = &mut self.future else {
            return Poll::Ready(());
        };
        let result = ready!(future.as_mut().poll(context));
        self.future = None;
        if let Some(completion) = self.completion.take() {
            completion.finish(result);
        }
        Poll::Ready(())
    }
}

/// Guarantees that `done` is queued exactly once, even if the task is canceled or panics.
struct Completion<T: Send + 'static, F: FnOnce(Result<T>) + Send + 'static> {
    done: Option<F>,
    kind: Kind,
    retry: Option<String>,
    in_queue: usize,
    in_scope: Option<usize>,
    queue: Arc<Queue>,
    scope: Arc<Scope>,
    result: std::marker::PhantomData<fn(T)>,
}

impl<T: Send + 'static, F: FnOnce(Result<T>) + Send + 'static> Completion<T, F> {
    fn finish(mut self, result: Result<T>) {
        self.complete(result);
    }

    fn complete(&mut self, result: Result<T>) {
        let Some(done) = self.done.take() else { return };
        self.queue.push(Box::new(move || done(result)));
    }

    fn reason(&self) -> Error {
        if std::thread::panicking() {
            Error::new(ErrorKind::Internal, "the operation panicked")
        } else if self.scope.has_ended() {
            runtime::closed()
        } else {
            Error::new(ErrorKind::Canceled, "the operation was canceled")
        }
    }
}

impl<T: Send + 'static, F: FnOnce(Result<T>) + Send + 'static> Drop for Completion<T, F> {
    fn drop(&mut self) {
        if self.done.is_some() {
            let error = self.reason().maybe_applied_if(self.kind == Kind::Write);
            self.complete(Err(repeated(self.retry.as_deref(), error)));
        }
        self.queue.in_flight.remove(self.in_queue);
        if let Some(in_scope) = self.in_scope {
            self.scope.in_flight.remove(in_scope);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_close_does_not_refuse_a_write_that_has_begun() {
        let scope = Scope::new(0).unwrap();
        let (acknowledge, acknowledged) = tokio::sync::oneshot::channel();
        let write = Op::new(&scope, Kind::Write, async { Ok(acknowledged.await) });
        let pending = write.now().unwrap_err();
        scope.begin_close();
        acknowledge.send(7).unwrap();
        assert_eq!(pending.wait(|| Ok(())).unwrap(), Ok(7));
    }
}
