//! Holds changes or messages until the application takes them. A call that is dropped takes nothing.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::sync::Notify;

use ringkeep_base::env::Env;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::sync::Mutex;

/// A queue with any number of readers. Its writer limits its size.
#[derive(Debug)]
pub(super) struct Mailbox<T> {
    contents: Mutex<Contents<T>>,
    filled: Notify,
}

#[derive(Debug)]
pub(super) struct Contents<T> {
    /// The items, each with its size.
    items: VecDeque<(T, usize)>,
    pub(super) bytes: usize,
    /// An error for the next reader that finds no item.
    pub(super) warning: Option<Error>,
    /// The error for all further readers.
    ended: Option<Error>,
}

impl<T> Default for Mailbox<T> {
    fn default() -> Self {
        let contents = Contents {
            items: VecDeque::new(),
            bytes: 0,
            warning: None,
            ended: None,
        };
        Self {
            contents: Mutex::new(contents),
            filled: Notify::new(),
        }
    }
}

impl<T> Contents<T> {
    pub(super) fn push(&mut self, item: T, bytes: usize) {
        if self.ended.is_none() {
            self.items.push_back((item, bytes));
            self.bytes += bytes;
        }
    }

    pub(super) fn pop(&mut self) -> Option<T> {
        let (item, bytes) = self.items.pop_front()?;
        self.bytes -= bytes;
        Some(item)
    }

    pub(super) fn first(&mut self) -> Option<&mut T> {
        self.items.front_mut().map(|(item, _)| item)
    }
}

impl<T> Mailbox<T> {
    /// Changes the contents, and wakes the readers.
    pub(super) fn fill(&self, fill: impl FnOnce(&mut Contents<T>)) {
        fill(&mut self.contents.lock());
        self.filled.notify_waiters();
    }

    /// Drops all items. Readers get this error from now on.
    pub(super) fn end(&self, reason: &Error) {
        self.fill(|contents| {
            contents.items = VecDeque::new();
            contents.bytes = 0;
            contents.ended.get_or_insert_with(|| reason.clone());
        });
    }

    /// Fails after the end.
    pub(super) fn check(&self) -> Result<()> {
        self.contents.lock().ended.clone().map_or(Ok(()), Err)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.contents.lock().items.is_empty()
    }

    pub(super) fn pop(&self) -> Option<T> {
        self.contents.lock().pop()
    }

    /// Waits for the next item, at most for `wait`.
    pub(super) async fn next(&self, env: &Env, wait: Option<Duration>) -> Result<Option<T>> {
        let next = async {
            loop {
                let filled = self.filled.notified();
                {
                    let mut contents = self.contents.lock();
                    if let Some(item) = contents.pop() {
                        return Ok(Some(item));
                    }
                    if let Some(reason) = &contents.ended {
                        return Err(reason.clone());
                    }
                    if let Some(warning) = contents.warning.take() {
                        return Err(warning);
                    }
                }
                if wait.is_some_and(|wait| wait.is_zero()) {
                    return Ok(None);
                }
                filled.await;
            }
        };
        match wait {
            Some(wait) => env.deadline(wait).limit(next).await.unwrap_or(Ok(None)),
            None => next.await,
        }
    }
}
