'use strict'
// Joins the concurrent gets of one turn of the event loop into a `getMany`, as the auto-pipelining of a Redis client does.
// A get that fails or is late there runs again by itself. So it has its own error, and waits for no slow key of another.

// Imported, so that a test's fake timers do not affect them.
const { clearTimeout, setImmediate, setTimeout } = require('node:timers')
const { owned } = require('./codec.js')
const { beforeNextOperation, cork, loop, native, run } = require('./operations.js')

const KEYS_MAX = 256
/** A batch that takes longer is split. */
const LATE_MS = 50
/** Gets are only joined while they take less than this, so that slow links and large values cause few splits. */
const QUICK_MS = LATE_MS / 2

/** The concurrent gets without options of one bucket handle. */
class Gets {
  #bucket
  #codec
  #waiting = []
  /** Whether the last read had to wait, but not for long. */
  #shouldJoin = false

  constructor(bucket, codec) {
    this.#bucket = bucket
    this.#codec = codec
  }

  /** Only for a turn that is corked. */
  get(key) {
    if (!this.#shouldJoin) return this.#alone(key)
    if (this.#waiting.length % KEYS_MAX === 0) beforeNextOperation(() => this.#send())
    return new Promise((resolve) => this.#waiting.push({ key: owned(key), resolve }))
  }

  #alone(key) {
    return this.#timed((id) => native.bucketGet(this.#bucket, id, key))
  }

  #timed(start) {
    // A local read ends before it gets its time.
    let quickUntil = 0
    const promise = run(start, undefined, this.#codec, (result) => {
      this.#shouldJoin = performance.now() < quickUntil
      return result
    })
    quickUntil = performance.now() + QUICK_MS
    return promise
  }

  #send() {
    const gets = this.#waiting.splice(0)
    if (gets.length === 1) return gets[0].resolve(this.#alone(gets[0].key))

    let operation
    // The first of these two to run takes the gets.
    const settle = ({ values, errors }) => {
      clearTimeout(timer)
      // Several callers go on now.
      cork()
      gets.splice(0).forEach(({ key, resolve }, index) => resolve(errors.has(index) ? this.#alone(key) : values[index]))
    }
    const split = () => {
      if (gets.length === 0) return
      clearTimeout(timer)
      this.#shouldJoin = false
      loop.cancel(operation)
      for (const { key, resolve } of gets.splice(0)) resolve(this.#alone(key))
    }
    // If the event loop was blocked, the answer may be waiting. It comes before the immediate.
    const timer = setTimeout(setImmediate, LATE_MS, split)
    const keys = gets.map(({ key }) => key)
    this.#timed((id) => {
      operation = id
      return native.bucketGetMany(this.#bucket, id, keys)
    }).then(settle, split)
  }
}

module.exports = { Gets }
