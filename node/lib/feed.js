'use strict'
// Watches and subscriptions as async iterators. A step first waits and then takes its item, so an aborted
// step loses none.

const { TimeoutError } = require('./errors.js')
const { canceled, now, run, signalOf } = require('./operations.js')
const { checkNames, milliseconds } = require('./options.js')

const DONE = Object.freeze({ value: undefined, done: true })
/** The items of each kind of feed. */
const ITEMS = {
  watch: (key, value, version) => ({ key, value, version }),
  subscribe: (channel, value, _, missed) => ({ channel, value, missed })
}

class Feed {
  #native
  #operation
  #codec
  #signal
  #closed = false
  /** Set if the feed's own signal has closed it. */
  #aborted
  #last

  constructor(native, operation, codec, signal) {
    this.#native = native
    this.#operation = operation
    this.#codec = codec
    this.#signal = signal
    if (signal?.aborted) this.#abort()
    else signal?.addEventListener('abort', this.#abort)
  }

  /** Calls without options take turns, so they get their items in order, as those of a generator do. */
  next(o) {
    const step = () => this.#next(o)
    return o === undefined ? (this.#last = this.#last?.then(step, step) ?? step()) : step()
  }

  async #next(o = {}) {
    checkNames(o, ['wait', 'signal'])
    const [wait, signal, began] = [milliseconds('wait', o.wait), signalOf(o), performance.now()]
    while (!this.#closed) {
      const left = wait && Math.max(0, wait - (performance.now() - began))
      const ready = await run((id) => this.#native.ready(id, left), signal).catch((error) => {
        if (!this.#closed) throw error
      })
      if (this.#closed) break
      const operation = this.#operation
      if (!ready) throw new TimeoutError(`${operation}: nothing arrived within ${wait} ms`, { operation, retryable: true })
      // A concurrent call may have taken it.
      const notice = now(() => this.#native.take())
      if (notice === undefined) continue
      const [key, value, ...rest] = notice.values
      return { value: ITEMS[operation](key, value && this.#codec.decode(value, 0, value.length), ...rest), done: false }
    }
    if (this.#aborted !== undefined) throw this.#aborted
    return DONE
  }

  close() {
    this.#closed = true
    this.#signal?.removeEventListener('abort', this.#abort)
    this.#native.close()
  }

  #abort = () => {
    this.#aborted = canceled(this.#signal, { operation: this.#operation, message: `${this.#operation}: the signal was aborted` })
    this.close()
  }

  async return(value) {
    this.close()
    return { value, done: true }
  }

  [Symbol.asyncIterator]() {
    return this
  }

  [Symbol.dispose]() {
    this.close()
  }
}

/** Lets `for await` take the promise of a feed. That loop owns the feed, and closes it after an error too. */
function iterablePromise(promise) {
  // No generator, because its `return` would wait for a pending `next`.
  promise[Symbol.asyncIterator] = () => ({
    async next() {
      const feed = await promise
      return feed.next().catch((error) => {
        feed.close()
        throw error
      })
    },
    return: async (value) => (await promise).return(value)
  })
  return promise
}

module.exports = { Feed, iterablePromise }
