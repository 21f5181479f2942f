//! Simulates a paused process, as after SIGSTOP. Its tasks are not polled, while its connections stay open,
//! incoming data waits and time goes on. When it continues, everything that fell due in the meantime happens
//! at once. A task can pause only at an await, because the simulation runs on one thread.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use crate::sync::Mutex;

/// Whether a process is paused. Clones refer to the same process.
#[derive(Clone, Default, Debug)]
pub struct PauseSwitch(Arc<Mutex<State>>);

#[derive(Default, Debug)]
struct State {
    is_paused: bool,
    /// Tasks that were due during the pause, in order.
    held: Vec<Waker>,
}

impl PauseSwitch {
    /// Pauses the process: futures from `hold` are no longer polled.
    pub fn begin(&self) {
        self.0.lock().is_paused = true;
    }

    /// Resumes the process.
    pub fn end(&self) {
        let held = {
            let mut state = self.0.lock();
            state.is_paused = false;
            std::mem::take(&mut state.held)
        };
        for waker in held {
            waker.wake();
        }
    }

    /// Wraps a future of the process, so that it is not polled during a pause.
    pub fn hold<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        Held {
            pause_switch: self.clone(),
            future: Box::pin(future),
        }
    }

    /// Whether a task may run now. If not, its waker is kept for the end of the pause.
    fn let_pass(&self, waker: &Waker) -> bool {
        let mut state = self.0.lock();
        if state.is_paused && !state.held.iter().any(|held| held.will_wake(waker)) {
            state.held.push(waker.clone());
        }
        !state.is_paused
    }
}

struct Held<F> {
    pause_switch: PauseSwitch,
    future: Pin<Box<F>>,
}

impl<F: Future> Future for Held<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        if !self.pause_switch.let_pass(context.waker()) {
            return Poll::Pending;
        }
        self.future.as_mut().poll(context)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::PauseSwitch;
    use crate::Env;
    use crate::env::SystemClock;

    #[tokio::test(start_paused = true)]
    async fn timers_that_expire_during_a_pause_fire_when_it_ends() {
        let pause_switch = PauseSwitch::default();
        let env = Env::new(
            tokio::runtime::Handle::current(),
            Arc::new(SystemClock),
            1,
            String::new(),
        )
        .with_pause_switch(pause_switch.clone());
        let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
        for seconds in [1, 2] {
            let env = env.clone();
            let sender = sender.clone();
            env.clone().spawn(async move {
                env.sleep(Duration::from_secs(seconds)).await;
                sender.send((seconds, env.now())).unwrap();
            });
        }
        let began = env.now();
        // Both tasks are asleep when the process pauses.
        env.sleep(Duration::from_millis(500)).await;
        pause_switch.begin();
        env.sleep(Duration::from_millis(9_500)).await;
        assert!(receiver.try_recv().is_err());
        pause_switch.end();
        for seconds in [1, 2] {
            let (which, when) = receiver.recv().await.unwrap();
            assert_eq!((which, when - began), (seconds, Duration::from_secs(10)));
        }
    }
}
