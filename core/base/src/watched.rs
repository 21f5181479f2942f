//! A value that tasks can wait on. They wake in the order in which they began to wait. tokio's `watch` wakes
//! them in random order, so that one seed of the simulation would produce several logs.

use crate::sync::Mutex;
use tokio::sync::Notify;

/// A value that notifies its waiters of changes.
#[derive(Debug, Default)]
pub struct Watched<T> {
    value: Mutex<T>,
    changed: Notify,
}

impl<T> Watched<T> {
    /// Creates a value without waiters.
    pub fn new(value: T) -> Self {
        Self {
            value: Mutex::new(value),
            changed: Notify::new(),
        }
    }

    /// Reads the value. `look` runs under the lock, so it must be short and must not use this object.
    pub fn look<R>(&self, look: impl FnOnce(&T) -> R) -> R {
        look(&self.value.lock())
    }

    /// Changes the value, then wakes all waiters. Returns the result of `change`.
    pub fn change<R>(&self, change: impl FnOnce(&mut T) -> R) -> R {
        let given = change(&mut self.value.lock());
        self.changed.notify_waiters();
        given
    }

    /// Replaces the value and returns the old one.
    pub fn replace(&self, value: T) -> T {
        self.change(|current| std::mem::replace(current, value))
    }

    /// Waits until `look` returns `Some`, and returns its content.
    pub async fn wait<R>(&self, mut look: impl FnMut(&T) -> Option<R>) -> R {
        loop {
            let mut changed = std::pin::pin!(self.changed.notified());
            // Registers before it looks, so that a change between the two is not missed.
            changed.as_mut().enable();
            let seen = self.look(&mut look);
            match seen {
                Some(seen) => return seen,
                None => changed.await,
            }
        }
    }
}

impl<T: Clone> Watched<T> {
    /// Returns a copy of the current value.
    pub fn get(&self) -> T {
        self.value.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::env::Env;
    use super::*;

    #[tokio::test]
    async fn waiters_wake_in_the_order_in_which_they_came() {
        let env = Env::system(tokio::runtime::Handle::current()).unwrap();
        let watched = Arc::new(Watched::new(0));
        let woken = Arc::new(Watched::new(Vec::new()));
        for index in 0..32 {
            let watched = Arc::clone(&watched);
            let woken = Arc::clone(&woken);
            env.spawn(async move {
                watched.wait(|value| (*value > 0).then_some(())).await;
                woken.change(|woken| woken.push(index));
            });
        }
        // All of them wait before the value changes.
        tokio::task::yield_now().await;
        assert_eq!(watched.replace(1), 0);
        let order = woken
            .wait(|woken| (woken.len() == 32).then(|| woken.clone()))
            .await;
        assert_eq!(order, (0..32).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn a_change_before_the_wait_is_not_missed() {
        let watched = Watched::new(1);
        watched.change(|value| *value += 1);
        assert_eq!(
            watched.wait(|value| (*value == 2).then_some(*value)).await,
            2
        );
        assert_eq!(watched.get(), 2);
    }
}
