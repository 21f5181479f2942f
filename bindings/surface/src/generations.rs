//! A value with one instance per process, created on first use. After a fork, the child creates its
//! own instance. It never locks or waits for an inherited one.

use std::sync::OnceLock;

use ringkeep_base::error::Result;

use crate::fork::pid;

/// The values of this process and of those that it was forked from.
#[derive(Debug)]
pub(crate) struct Generations<T: 'static>(OnceLock<Box<Generation<T>>>);

#[derive(Debug)]
struct Generation<T: 'static> {
    pid: u32,
    value: T,
    // A linked list instead of a lock: a lock that another thread held during the fork would never be
    // released in the child.
    next: Generations<T>,
}

impl<T> Default for Generations<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Generations<T> {
    /// No process has a value yet.
    #[must_use]
    pub(crate) const fn new() -> Self {
        Self(OnceLock::new())
    }

    /// Returns the value of this process, if it exists.
    pub(crate) fn get(&self) -> Option<&T> {
        let pid = pid();
        let mut slot = self;
        while let Some(generation) = slot.0.get() {
            if generation.pid == pid {
                return Some(&generation.value);
            }
            slot = &generation.next;
        }
        None
    }

    /// Returns the value of this process and creates it if needed. If threads race, one value wins and `late`
    /// gets the others.
    ///
    /// # Errors
    /// That of `make`.
    pub(crate) fn get_or_make(&self, make: impl Fn() -> Result<T>, late: impl Fn(T)) -> Result<&T> {
        let pid = pid();
        let mut slot = self;
        loop {
            match slot.0.get() {
                Some(generation) if generation.pid == pid => return Ok(&generation.value),
                Some(generation) => slot = &generation.next,
                None => {
                    let generation = Box::new(Generation {
                        pid,
                        value: make()?,
                        next: Self::new(),
                    });
                    if let Err(second) = slot.0.set(generation) {
                        late(second.value);
                    }
                }
            }
        }
    }
}
