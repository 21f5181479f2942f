'use strict'
// Transactions and locks of strong buckets.

const { checkBytes, finished } = require('./codec.js')
const { invalid } = require('./errors.js')
const { now, run } = require('./operations.js')
const { checkNames, milliseconds } = require('./options.js')

/** One run of a transaction's function. Its operations may overlap. */
class Transaction {
  #native
  #codec
  #signal
  #ended = false

  constructor(native, codec, signal) {
    this.#native = native
    this.#codec = codec
    this.#signal = signal
  }

  /** Runs `fn` until its changes take effect. Returns the result of the last run. */
  static async run(native, codec, signal, fn) {
    for (;;) {
      const transaction = new Transaction(native, codec, signal)
      let result
      try {
        result = finished(await fn(transaction))
      } catch (error) {
        // After a conflict, an error only ends this run: the commit returns false.
        if (!native.conflicted()) throw error
      } finally {
        transaction.#ended = true
      }
      if (await run((id) => native.commit(id), signal)) return result
    }
  }

  async get(key) {
    this.#check()
    const checked = checkBytes('the key', key)
    return run((id) => this.#native.get(id, checked), this.#signal, this.#codec)
  }

  put(key, value, o = {}) {
    this.#check()
    checkNames(o, ['ttl'])
    const ttl = milliseconds('ttl', o.ttl)
    const [checked, encoded] = [checkBytes('the key', key), this.#codec.encode(value)]
    now(() => this.#native.put(checked, encoded, ttl))
  }

  delete(key) {
    this.#check()
    const checked = checkBytes('the key', key)
    now(() => this.#native.delete(checked))
  }

  push(queue, value, o = {}) {
    this.#check()
    checkNames(o, ['delay', 'traceparent'])
    const delay = milliseconds('delay', o.delay) ?? 0
    const [checked, encoded] = [checkBytes('the name of a queue', queue), this.#codec.encode(value)]
    now(() => this.#native.push(checked, encoded, delay, traceparentOf(o)))
  }

  #check() {
    if (this.#ended) throw invalid('this run of the transaction has ended: its function must await everything that it starts')
  }
}

function traceparentOf({ traceparent }) {
  if (traceparent !== undefined && typeof traceparent !== 'string') throw invalid('traceparent must be a string')
  return traceparent
}

class Lock {
  #native

  constructor(native) {
    this.#native = native
    Object.defineProperty(this, 'fence', { value: BigInt(native.fence), enumerable: true })
  }

  check() {
    now(() => this.#native.check())
  }

  release() {
    return run((id) => this.#native.release(id))
  }

  [Symbol.asyncDispose]() {
    return this.release()
  }

  /** JSON has no BigInt. */
  toJSON() {
    return { fence: this.fence.toString() }
  }
}

/** Runs `fn` with a lock, and then `end`. Releases it if `fn` throws. */
async function holding(held, fn, end) {
  let result
  try {
    result = finished(await fn(held))
  } catch (error) {
    // The error of `fn` says more than one of the release.
    await held.release().catch(() => {})
    throw error
  }
  await end()
  return result
}

module.exports = { Transaction, Lock, holding, traceparentOf }
