'use strict'
// The buffer in which the native addon returns replies, and how values are copied from it.

/** Replies up to this size share one buffer per thread. Larger replies have their own buffer. */
const SCRATCH_BYTES = 64 << 10

const memory = new ArrayBuffer(SCRATCH_BYTES)
const scratch = Buffer.from(memory)

/** Returns a part of a reply as a Buffer. Copies it, unless it is most of a buffer that is not shared. */
function copy(buffer, start, end) {
  const length = end - start
  if (buffer !== scratch && length * 2 > buffer.length) return buffer.subarray(start, end)
  const bytes = Buffer.allocUnsafe(length)
  // The checks of `buffer.copy` take as long as copying a small value.
  bytes.set(buffer === scratch ? new Uint8Array(memory, start, length) : buffer.subarray(start, end))
  return bytes
}

module.exports = { scratch, copy }
