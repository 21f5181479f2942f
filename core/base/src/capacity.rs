//! A bound for the memory of things that outlast their requests, such as sessions and waiters.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

use crate::{Error, ErrorKind, Result};

/// The memory of the structures around one key or argument.
pub const ITEM_BYTES: usize = 128;

/// A number of bytes that several holders share.
#[derive(Debug)]
pub struct Capacity {
    /// The holders, for errors.
    name: &'static str,
    bytes_max: usize,
    held: AtomicUsize,
}

/// A part of a capacity. Dropping it frees its bytes.
#[derive(Debug)]
pub struct Share {
    capacity: Arc<Capacity>,
    bytes: usize,
}

impl Capacity {
    /// Creates a capacity for things with this name, in the plural.
    #[must_use]
    pub fn new(name: &'static str, bytes_max: u64) -> Arc<Self> {
        let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
        Arc::new(Self {
            name,
            bytes_max,
            held: AtomicUsize::new(0),
        })
    }

    /// Takes a share.
    ///
    /// # Errors
    /// `Overloaded` if fewer bytes are free.
    pub fn take(self: &Arc<Self>, bytes: usize) -> Result<Share> {
        let mut share = Share {
            capacity: Arc::clone(self),
            bytes: 0,
        };
        share.set(bytes)?;
        Ok(share)
    }

    /// Counts these bytes until their last slice is dropped, even beyond the limit.
    #[must_use]
    pub fn attach(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        let mut share = Share {
            capacity: Arc::clone(self),
            bytes: 0,
        };
        share.force(bytes.len());
        guarded(bytes, share)
    }

    /// Whether no byte is free.
    #[must_use]
    pub fn is_used_up(&self) -> bool {
        self.held() >= self.bytes_max
    }

    /// The bytes of all shares.
    #[must_use]
    pub fn held(&self) -> usize {
        self.held.load(Relaxed)
    }

    /// The limit for them.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }
}

impl Share {
    /// The capacity that it is a part of.
    #[must_use]
    pub fn capacity(&self) -> &Capacity {
        &self.capacity
    }

    /// Changes its size.
    ///
    /// # Errors
    /// `Overloaded` if too few bytes are free. The share is unchanged then.
    pub fn set(&mut self, bytes: usize) -> Result<()> {
        let Capacity {
            name, bytes_max, ..
        } = *self.capacity;
        if bytes > self.bytes && self.capacity.held() + (bytes - self.bytes) > bytes_max {
            let text = format!(
                "the node has no memory for further {name}: use fewer, or raise memory_bytes"
            );
            return Err(Error::new(ErrorKind::Overloaded, text));
        }
        self.force(bytes);
        Ok(())
    }

    /// Changes its size, even beyond the limit.
    pub fn force(&mut self, bytes: usize) {
        self.capacity
            .held
            .fetch_add(bytes.wrapping_sub(self.bytes), Relaxed);
        self.bytes = bytes;
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.force(0);
    }
}

/// Keeps a guard until the last slice of these bytes is dropped.
pub(crate) fn guarded(bytes: Bytes, guard: impl Send + 'static) -> Bytes {
    struct Guarded<G> {
        bytes: Bytes,
        _guard: G,
    }

    impl<G> AsRef<[u8]> for Guarded<G> {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }

    Bytes::from_owner(Guarded {
        bytes,
        _guard: guard,
    })
}
