//! Time, randomness and tasks of a node or client. All code gets them from here, so that a simulation can
//! control them. Stopping an `Env` ends every task that was started through it.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};
use std::time::Duration;

use crate::sync::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use ringkeep_platform::machine;
use tokio_util::task::TaskTracker;

use super::error::{Error, ErrorKind, Result};
use super::hlc::Reading;
use super::ids::{Time, TraceId};
use super::latch::Latch;
use super::pause_switch::PauseSwitch;
use super::versions::Capabilities;

/// A boxed future, as driver traits return it.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The wall clock. Real nodes use the system clock. Each simulated node has its own, which may be wrong.
pub trait WallClock: Send + Sync + fmt::Debug {
    /// The current time in Unix milliseconds.
    fn unix_ms(&self) -> u64;

    /// The current time, as exact as this clock knows it.
    fn time(&self) -> Time {
        Time::from_unix_ms(self.unix_ms())
    }

    /// Like `time`, for a caller that has just read the uptime.
    fn time_at(&self, _uptime: Duration) -> Time {
        self.time()
    }

    /// The time since the machine booted, including suspends. `None` stands for the runtime's clock.
    fn uptime(&self) -> Option<Duration> {
        None
    }
}

/// The system clock.
#[derive(Debug)]
pub struct SystemClock;

impl WallClock for SystemClock {
    fn unix_ms(&self) -> u64 {
        self.time().unix_ms()
    }

    #[expect(clippy::disallowed_methods, reason = "this is the seam")]
    fn time(&self) -> Time {
        let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        Time::from_duration(since.unwrap_or_default())
    }

    fn uptime(&self) -> Option<Duration> {
        machine::uptime()
    }
}

/// The time by which an operation must end.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Deadline {
    passes: tokio::time::Instant,
    made: tokio::time::Instant,
}

impl Deadline {
    /// The remaining time, or zero if the deadline has passed.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "this is the seam")]
    #[inline]
    pub fn remaining(self) -> Duration {
        self.passes
            .saturating_duration_since(tokio::time::Instant::now())
    }

    /// The time since the deadline was set, which is the age of the operation.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "this is the seam")]
    #[inline]
    pub fn age(self) -> Duration {
        tokio::time::Instant::now().saturating_duration_since(self.made)
    }

    /// The time that remains at the moment at which another deadline was set. It reads no clock.
    #[must_use]
    pub fn remaining_at(self, other: Self) -> Duration {
        self.passes.saturating_duration_since(other.made)
    }

    /// When the deadline was set.
    #[must_use]
    pub fn made(self) -> tokio::time::Instant {
        self.made
    }

    /// Whether the deadline has passed.
    #[must_use]
    #[inline]
    pub fn passed(self) -> bool {
        self.remaining().is_zero()
    }

    /// Runs a future until it ends or the deadline passes.
    ///
    /// # Errors
    /// `Timeout` if the deadline passes first.
    #[expect(clippy::disallowed_methods, reason = "this is the seam")]
    pub async fn limit<T>(self, future: impl Future<Output = T>) -> Result<T> {
        // A future that is ready at once gets no timer, so that local operations never touch the timer wheel.
        let mut future = std::pin::pin!(future);
        if let Some(value) = poll_once(future.as_mut()).await {
            return Ok(value);
        }
        tokio::time::timeout_at(self.passes, future)
            .await
            .map_err(|_| Error::new(ErrorKind::Timeout, "the deadline passed"))
    }
}

/// Polls a future once with the waker of the current task.
pub async fn poll_once<F: Future>(mut future: Pin<&mut F>) -> Option<F::Output> {
    std::future::poll_fn(
        move |context: &mut Context<'_>| match future.as_mut().poll(context) {
            Poll::Ready(value) => Poll::Ready(Some(value)),
            Poll::Pending => Poll::Ready(None),
        },
    )
    .await
}

/// Time, randomness and tasks of one node or client.
#[derive(Clone, Debug)]
pub struct Env {
    wall: Arc<dyn WallClock>,
    inner: Arc<Inner>,
}

struct Inner {
    random: Mutex<SmallRng>,
    traces: AtomicU64,
    handle: tokio::runtime::Handle,
    tracker: TaskTracker,
    stop: Arc<Latch>,
    boot: String,
    capabilities: Capabilities,
    started: tokio::time::Instant,
    pause_switch: Option<PauseSwitch>,
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inner")
            .field("boot", &self.boot)
            .finish_non_exhaustive()
    }
}

impl Env {
    /// The production environment: system clock, seed from the operating system, boot id of the kernel.
    ///
    /// # Errors
    /// `Io` if the operating system provides no randomness.
    #[expect(clippy::disallowed_methods, reason = "this is the seam")]
    pub fn system(handle: tokio::runtime::Handle) -> Result<Self> {
        let mut seed = [0; 8];
        getrandom::fill(&mut seed).map_err(|error| {
            Error::new(
                ErrorKind::Io,
                format!("cannot get random numbers from the operating system: {error}"),
            )
        })?;
        Ok(Self::new(
            handle,
            Arc::new(SystemClock),
            u64::from_le_bytes(seed),
            boot_id().to_owned(),
        ))
    }

    /// Creates an environment. On a single-threaded paused runtime, the seed determines everything. `boot`
    /// identifies the boot of the operating system, during which unsynced writes survive (empty: unknown).
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "this is the seam")]
    pub fn new(
        handle: tokio::runtime::Handle,
        wall: Arc<dyn WallClock>,
        seed: u64,
        boot: String,
    ) -> Self {
        let inner = Arc::new(Inner {
            random: Mutex::new(SmallRng::seed_from_u64(seed)),
            traces: AtomicU64::new(SmallRng::seed_from_u64(!seed).next_u64()),
            handle,
            tracker: TaskTracker::new(),
            stop: Arc::default(),
            boot,
            capabilities: Capabilities::ALL,
            started: tokio::time::Instant::now(),
            pause_switch: None,
        });
        Self { wall, inner }
    }

    /// Returns the same environment with another wall clock.
    #[must_use]
    pub fn with_wall(&self, wall: Arc<dyn WallClock>) -> Self {
        Self {
            wall,
            inner: Arc::clone(&self.inner),
        }
    }

    /// Lets a new environment stand for another build of Ringkeep, to simulate upgrades.
    #[must_use]
    pub fn with_capabilities(mut self, capabilities: Capabilities) -> Self {
        let inner = Arc::get_mut(&mut self.inner).expect("nobody else has the environment yet");
        inner.capabilities = capabilities;
        self
    }

    /// The capabilities of this program, provided that it was built with all Cargo features.
    #[must_use]
    pub fn capabilities(&self) -> Capabilities {
        self.inner.capabilities
    }

    /// Returns an environment whose tasks can be stopped without the others. They also stop soon after this one.
    #[must_use]
    pub fn child(&self) -> Self {
        struct Stopping(Env);
        impl Drop for Stopping {
            fn drop(&mut self) {
                self.0.stop();
            }
        }
        let Inner {
            handle,
            boot,
            started,
            pause_switch,
            capabilities,
            ..
        } = &*self.inner;
        let mut child = Self::new(
            handle.clone(),
            Arc::clone(&self.wall),
            self.random(),
            boot.clone(),
        );
        let inner = Arc::get_mut(&mut child.inner).expect("nobody else has the environment yet");
        inner.started = *started;
        inner.pause_switch = pause_switch.clone();
        inner.capabilities = *capabilities;
        // This task ends when either environment stops. In both cases, its drop stops the child.
        let stopping = Stopping(child.clone());
        self.spawn_until_stop(Box::pin(async move {
            stopping.0.stopping().await;
            drop(stopping);
        }));
        child
    }

    /// The wall clock.
    #[must_use]
    pub fn wall(&self) -> &Arc<dyn WallClock> {
        &self.wall
    }

    /// Lets `pause_switch` pause all tasks of this environment. Call it before you clone the environment.
    #[must_use]
    pub fn with_pause_switch(mut self, pause_switch: PauseSwitch) -> Self {
        let inner = Arc::get_mut(&mut self.inner).expect("nobody else has the environment yet");
        inner.pause_switch = Some(pause_switch);
        self
    }

    /// The wall clock in Unix milliseconds.
    #[must_use]
    #[inline]
    pub fn unix_ms(&self) -> u64 {
        self.wall.unix_ms()
    }

    /// The wall clock, more exact than `unix_ms`.
    #[must_use]
    #[inline]
    pub fn time(&self) -> Time {
        self.wall.time()
    }

    /// Elapsed time. Unlike `now`, it runs during a suspend. Unlike the wall clock, it is never set.
    #[must_use]
    #[inline]
    pub fn uptime(&self) -> Duration {
        self.wall
            .uptime()
            .unwrap_or_else(|| self.now().saturating_duration_since(self.inner.started))
    }

    /// `uptime` in milliseconds.
    #[must_use]
    pub fn uptime_ms(&self) -> u64 {
        u64::try_from(self.uptime().as_millis()).unwrap_or(u64::MAX)
    }

    /// Reads the clocks that a hybrid logical clock follows.
    #[must_use]
    #[inline]
    pub fn reading(&self) -> Reading {
        match self.wall.uptime() {
            Some(uptime) => Reading {
                wall: self.wall.time_at(uptime),
                uptime,
            },
            None => Reading {
                wall: self.time(),
                uptime: self.uptime(),
            },
        }
    }

    /// Returns a deadline after this duration.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "this is the seam")]
    #[inline]
    pub fn deadline(&self, after: Duration) -> Deadline {
        // A century is longer than any useful deadline and fits every platform's clock.
        let after = after.min(Duration::from_secs(3_000_000_000));
        let made = tokio::time::Instant::now();
        Deadline {
            passes: made + after,
            made,
        }
    }

    /// Monotonic time. Its origin is arbitrary and fixed for the life of the runtime's clock.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "this is the seam")]
    #[inline]
    pub fn now(&self) -> tokio::time::Instant {
        tokio::time::Instant::now()
    }

    /// Sleeps for this duration.
    #[expect(clippy::disallowed_methods, reason = "this is the seam")]
    pub async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    /// A random number.
    #[must_use]
    pub fn random(&self) -> u64 {
        self.inner.random.lock().next_u64()
    }

    /// A random number below `bound`, or 0 if `bound` is 0.
    #[must_use]
    pub fn random_below(&self, bound: u64) -> u64 {
        if bound == 0 { 0 } else { self.random() % bound }
    }

    /// The trace id for the next request of a caller: a counter with a random start. It costs one addition
    /// and leaves the sequence of random numbers unchanged.
    #[must_use]
    #[inline]
    pub fn trace(&self) -> TraceId {
        TraceId(self.inner.traces.fetch_add(1, Ordering::Relaxed))
    }

    /// Starts a task. When the environment stops, the task is dropped at its next await.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        // Boxed, so that tokio's code for a task is compiled once, and not for each caller.
        self.spawn_boxed(Box::pin(task));
    }

    fn spawn_boxed(&self, task: BoxFuture<'static, ()>) {
        match &self.inner.pause_switch {
            Some(pause_switch) => self.spawn_until_stop(Box::pin(pause_switch.hold(task))),
            None => self.spawn_until_stop(task),
        }
    }

    fn spawn_until_stop(&self, task: BoxFuture<'static, ()>) {
        let stop = Arc::clone(&self.inner.stop);
        let task = async move {
            if !stop.is_set() {
                tokio::select! {
                    biased;
                    () = task => {}
                    () = stop.wait() => {}
                }
            }
        };
        self.inner.tracker.spawn_on(task, &self.inner.handle);
    }

    /// Runs blocking work, such as disk access, on a separate thread. Returns `None` if the runtime ends. A
    /// simulation has no control over this work, but also no disk that needs it.
    pub async fn aside<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        self.spawn_blocking(Box::new(move || {
            let _caller_has_gone = sender.send(work());
        }));
        receiver.await.ok()
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        self.inner
            .tracker
            .spawn_blocking_on(work, &self.inner.handle);
    }

    /// The runtime of all tasks. A thread must enter it before it polls an operation.
    #[must_use]
    pub fn handle(&self) -> &tokio::runtime::Handle {
        &self.inner.handle
    }

    /// The boot of the operating system, during which unsynced writes survive. Empty if unknown.
    #[must_use]
    pub fn boot(&self) -> &str {
        &self.inner.boot
    }

    /// Tells all tasks to stop and returns at once.
    pub fn stop(&self) {
        self.inner.stop.set();
        self.inner.tracker.close();
    }

    /// Whether `stop` was called.
    #[must_use]
    pub fn stopped(&self) -> bool {
        self.inner.stop.is_set()
    }

    /// Waits until `stop` is called.
    pub async fn stopping(&self) {
        self.inner.stop.wait().await;
    }

    /// Waits until all tasks have ended after `stop`.
    pub async fn drained(&self) {
        self.inner.tracker.wait().await;
    }
}

/// The id of this boot of the operating system. Empty if unknown.
#[must_use]
pub fn boot_id() -> &'static str {
    static ID: LazyLock<String> = LazyLock::new(|| machine::boot_id().unwrap_or_default());
    &ID
}
