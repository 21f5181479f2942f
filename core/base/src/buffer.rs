//! Large buffers whose memory returns to the system when they are freed.
//!
//! glibc keeps freed blocks of up to 32 MiB, in a heap for each thread. With values of 8 MiB, that tripled the memory of
//! a node. A library must not change the settings of `malloc`. But a larger block always gets a mapping of its own, and
//! keeps it when it shrinks.

use bytes::Bytes;

/// Smaller buffers are not worth the page faults of a new mapping.
const MAPPED_BYTES_MIN: usize = 512 << 10;
/// `DEFAULT_MMAP_THRESHOLD_MAX` in mallopt(3).
const ALWAYS_MAPPED_BYTES: usize = 32 << 20;

/// Like `Vec::with_capacity`.
#[must_use]
#[inline]
pub fn with_capacity(bytes: usize) -> Vec<u8> {
    if needs_mapping(bytes) {
        mapped(bytes)
    } else {
        Vec::with_capacity(bytes)
    }
}

/// Like `Vec::reserve`.
#[inline]
pub fn reserve(buffer: &mut Vec<u8>, additional: usize) {
    if buffer.capacity() - buffer.len() < additional {
        grow(buffer, additional);
    }
}

#[cold]
fn grow(buffer: &mut Vec<u8>, additional: usize) {
    let bytes = buffer.len() + additional;
    if buffer.capacity() < MAPPED_BYTES_MIN && needs_mapping(bytes) {
        let mut larger = mapped(bytes);
        larger.append(buffer);
        *buffer = larger;
    }
    buffer.reserve(additional);
}

/// Like `Vec::extend_from_slice`.
#[inline]
pub fn extend(buffer: &mut Vec<u8>, bytes: &[u8]) {
    reserve(buffer, bytes.len());
    buffer.extend_from_slice(bytes);
}

/// Like `Bytes::copy_from_slice`.
#[must_use]
#[inline]
pub fn copy(bytes: &[u8]) -> Bytes {
    let mut buffer = with_capacity(bytes.len());
    buffer.extend_from_slice(bytes);
    buffer.into()
}

/// With the variable, the user has told glibc which blocks to map.
#[inline]
fn needs_mapping(bytes: usize) -> bool {
    cfg!(all(target_os = "linux", target_env = "gnu"))
        && bytes >= MAPPED_BYTES_MIN
        && std::env::var_os("MALLOC_MMAP_THRESHOLD_").is_none()
}

#[cold]
fn mapped(bytes: usize) -> Vec<u8> {
    // Otherwise the compiler may leave out the larger block.
    let mut buffer = std::hint::black_box(Vec::with_capacity(bytes.max(ALWAYS_MAPPED_BYTES)));
    buffer.shrink_to(bytes);
    buffer
}
