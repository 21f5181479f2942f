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

/** A function for each batch in flight, which splits it. */
const splitters = new Set()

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
    const split = () => {
      if (!end()) return
      this.#shouldJoin = false
      loop.cancel(operation)
      for (const { key, resolve } of gets) resolve(this.#alone(key))
    }
    const settle = ({ values, errors }) => {
      if (!end()) return
      // Several callers go on now.
      cork()
      gets.forEach(({ key, resolve }, index) => resolve(errors.has(index) ? this.#alone(key) : values[index]))
    }
    const end = () => {
      clearTimeout(timer)
      return splitters.delete(split)
    }
    // If the event loop was blocked, the answer may be waiting. It comes before the immediate.
    const timer = setTimeout(setImmediate, LATE_MS, split)
    splitters.add(split)
    const keys = gets.map(({ key }) => key)
    this.#timed((id) => {
      operation = id
      return native.bucketGetMany(this.#bucket, id, keys)
    }).then(settle, split)
  }
}

/** Lets all gets run by themselves. A store that closes waits for those, but would refuse them after a later split. */
function splitGets() {
  beforeNextOperation(undefined)
  for (const split of splitters) split()
}

module.exports = { Gets, splitGets }
