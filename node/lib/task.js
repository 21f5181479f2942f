'use strict'
// A long-running operation. It continues in the cluster even if this object is deleted.

const { run, signalOf } = require('./operations.js')
const { checkNames, milliseconds } = require('./options.js')

class Task {
  #native

  constructor(native) {
    this.#native = native
    Object.defineProperty(this, 'id', { value: native.id, enumerable: true })
  }

  get progress() {
    return this.#native.progress
  }

  get detail() {
    return this.#native.detail
  }

  /** Aborting the signal only stops the wait. The task continues. */
  async done(o = {}) {
    checkNames(o, ['signal', 'timeout'])
    const timeout = milliseconds('timeout', o.timeout)
    await run((id) => this.#native.wait(id, timeout), signalOf(o))
  }

  async cancel() {
    await run((id) => this.#native.cancel(id))
  }
}

module.exports = { Task }
