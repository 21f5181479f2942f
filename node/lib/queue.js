'use strict'
// Queues of jobs in strong buckets, and the claims of their workers.

const { checkBytes, checkFunction, decodedForError, owned, typeName } = require('./codec.js')
const { afterRetry, invalid } = require('./errors.js')
const { loop, native, now, run, signalOf } = require('./operations.js')
const options = require('./options.js')
const { asyncDispose, holding } = require('./strong.js')

/** A wait without an end. */
const FOREVER = 100 * 365 * 86_400_000

/** Lets the `done` of a claim also claim the next job. */
let prefetchNext

class Queue {
  #bucket
  #name
  #codec
  #maxAttempts

  constructor(bucket, name, codec, o) {
    options.checkNames(o, ['maxAttempts'])
    this.#bucket = bucket
    this.#name = owned(checkBytes('the name of a queue', name))
    this.#codec = codec
    this.#maxAttempts = options.optional(options.count, 'maxAttempts', o.maxAttempts)
  }

  /** Starts a native function that takes the name of the queue first. */
  #run(operation, given, o, finish) {
    return run((id) => operation(this.#bucket, id, this.#name, ...given), signalOf(o), undefined, finish)
  }

  async push(value, o = {}) {
    const retry = o?.retry
    try {
      const json = options.changeOptions(o, ['delay', 'timeout', 'retry', 'signal'])
      return await this.#run(native.bucketPush, [this.#codec.encode(value), options.milliseconds('delay', o.delay), json], o)
    } catch (error) {
      throw typeof retry === 'string' ? afterRetry(error, retry) : error
    }
  }

  async claim(o = {}, fn) {
    if (fn !== undefined) checkFunction('claim takes a function of the job', fn)
    options.checkNames(o, ['lease', 'wait', 'signal'])
    const given = [options.milliseconds('lease', o.lease), options.milliseconds('wait', o.wait), this.#maxAttempts]
    const claimed = await this.#run(native.bucketClaim, given, o, (_, id) => loop.takeClaim(id))
    if (claimed === null) return undefined
    const job = new Claim(claimed, this.#codec, signalOf(o))
    return fn === undefined ? job : holding(job, fn, () => job.done())
  }

  async *jobs(o = {}) {
    options.checkNames(o, ['lease', 'wait', 'signal'])
    for (;;) {
      const job = await this.claim({ ...o, wait: o.wait ?? FOREVER }).catch((error) => {
        if (error?.code !== 'RINGKEEP_CLOSED' && !o.signal?.aborted) throw error
      })
      if (job === undefined) return
      prefetchNext(job)
      let goesOn = false
      try {
        yield job
        goesOn = true
      } finally {
        // At worst, the job is delivered again.
        await (goesOn ? job.done() : job.release()).catch(() => {})
      }
    }
  }

  async stats(o = {}) {
    options.checkNames(o, ['signal'])
    const [waiting, claimed, dead, age] = (await this.#run(native.bucketQueueStats, [], o)).values
    return { waiting, claimed, dead, age }
  }

  async *dead(o = {}) {
    options.checkNames(o, ['signal'])
    for (let after; ; ) {
      const page = (await this.#run(native.bucketDeadJobs, [after], o)).values
      if (page.length === 0) return
      for (const { values: [id, value, attempts] } of page) {
        after = id
        // A job may be dead because its value does not fit the codec.
        yield { id, value: decodedForError(this.#codec, value), attempts }
      }
    }
  }

  retry(id, o = {}) {
    return this.#change(native.bucketRetryJob, id, o)
  }

  discard(id, o = {}) {
    return this.#change(native.bucketDiscardJob, id, o)
  }

  async #change(operation, id, o) {
    if (typeof id !== 'string') throw invalid(`the id of a job must be a string, not ${typeName(id)}`)
    options.checkNames(o, ['signal'])
    return this.#run(operation, [id], o)
  }
}

class Claim {
  #native
  #signal

  static {
    prefetchNext = (job) => job.#native.prefetchNext()
  }

  constructor(claimed, codec, signal) {
    this.#signal = signal
    this.#native = claimed
    let value
    // Decoded on first use, so that a value which does not fit the codec fails its job and not the claim.
    const get = () => (value ??= now(() => claimed.value(), codec))
    Object.defineProperties(this, {
      id: { value: claimed.id, enumerable: true },
      value: { get, enumerable: true },
      attempts: { value: claimed.attempts, enumerable: true }
    })
  }

  check() {
    now(() => this.#native.check())
  }

  done() {
    return run((id) => this.#native.done(id))
  }

  async release(o = {}) {
    options.checkNames(o, ['delay'])
    const delay = options.milliseconds('delay', o.delay) ?? 0
    const isStopped = delay === 0 && this.#signal?.aborted && this.#signal.reason?.name !== 'TimeoutError'
    await run((id) => (isStopped ? this.#native.stop(id) : this.#native.release(id, delay)))
  }

  [asyncDispose]() {
    return this.release()
  }
}

module.exports = { Queue }
