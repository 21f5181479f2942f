'use strict'
// Queues of jobs in strong buckets, and the claims of their workers.

const { AsyncResource } = require('node:async_hooks')
const { setTimeout: sleep } = require('node:timers/promises')
const { inspect } = require('node:util')
const { checkBytes, checkFunction, decodedForError, finished, owned, typeName } = require('./codec.js')
const { afterRetry, invalid } = require('./errors.js')
const { loop, native, now, run, signalOf } = require('./operations.js')
const options = require('./options.js')
const { prepare } = require('./replica.js')
const { traceparentOf } = require('./strong.js')

const CONCURRENCY = 8
/** The time between two looks at the running jobs. */
const POLL_INTERVAL = 100
/** The time after which a worker without a `wait` reports an outage. */
const REPORT_INTERVAL = 30_000
/** The time between such a report and the next claim. */
const RETRY_PAUSE = 1000
/** All other errors may pass, such as that of a full disk. */
const LASTING = ['RINGKEEP_INVALID_ARGUMENT', 'RINGKEEP_NO_SUCH_BUCKET']

/** Returns the native part of a claim. */
let nativeOf
/** The jobs whose `release` was called. */
const released = new WeakSet()

class Queue {
  #bucket
  #name
  #codec
  #maxAttempts
  #backoff

  constructor(bucket, name, codec, o) {
    options.checkNames(o, ['maxAttempts', 'backoff'])
    this.#bucket = bucket
    this.#name = owned(checkBytes('the name of a queue', name))
    this.#codec = codec
    this.#maxAttempts = options.optional(options.count, 'maxAttempts', o.maxAttempts)
    this.#backoff = options.milliseconds('backoff', o.backoff)
  }

  /** Starts a native function that takes the name of the queue first. */
  #run(operation, given, o, finish) {
    return run((id) => operation(this.#bucket, id, this.#name, ...given), signalOf(o), undefined, finish)
  }

  async push(value, o = {}) {
    const retry = o?.retry
    try {
      const json = options.changeOptions(o, ['delay', 'traceparent', 'timeout', 'retry', 'signal'])
      return await this.#run(native.bucketPush, [this.#codec.encode(value), options.milliseconds('delay', o.delay), traceparentOf(o), json], o)
    } catch (error) {
      throw typeof retry === 'string' ? afterRetry(error, retry) : error
    }
  }

  async claim(o = {}, fn) {
    if (fn !== undefined) checkFunction('claim takes a function of the job', fn)
    options.checkNames(o, ['ttl', 'wait', 'signal'])
    const job = await this.#claim(native.bucketClaim, o)
    if (fn === undefined || job === undefined) return job
    const result = await handle(job, fn)
    await complete(job)
    return result
  }

  async #claim(operation, o, stop = signalOf(o)) {
    const given = [options.milliseconds('ttl', o.ttl), options.milliseconds('wait', o.wait), this.#maxAttempts, this.#backoff]
    const claimed = await this.#run(operation, given, o, (_, id) => loop.takeClaim(id))
    return claimed === null ? undefined : new Claim(claimed, this.#codec, stop)
  }

  /** The next job of a worker. `undefined` if there is none after `wait`, and `null` if the worker stops. */
  async #next(o) {
    const isEndless = o.wait === undefined
    for (;;) {
      try {
        const job = await this.#claim(native.bucketNextJob, isEndless ? { ...o, wait: REPORT_INTERVAL } : o)
        if (job !== undefined || !isEndless) return job
      } catch (error) {
        if (error.code === 'RINGKEEP_CLOSED' || o.signal?.aborted) return null
        // The cluster of a client may be gone for good.
        if (!isEndless || LASTING.includes(error.code) || error.message.includes('connect again')) throw error
        console.error(`ringkeep: a worker gets no jobs, and keeps trying: ${error.message}`)
        await sleep(RETRY_PAUSE)
      }
    }
  }

  /**
   * Waits for jobs. Each starts a lane, which goes on with further jobs until none is ready. So an idle worker has one
   * waiting claim, and a busy one gets each job with the end of the one before.
   */
  async work(handler, o = {}) {
    checkFunction('work takes a function of the job', handler)
    options.checkNames(o, ['concurrency', 'ttl', 'wait', 'signal', 'onError'])
    const { concurrency = CONCURRENCY, onError = logFailure, ttl, wait } = o
    if (!Number.isSafeInteger(concurrency) || concurrency < 1) throw invalid('concurrency must be an integer of at least 1')
    checkFunction('onError must be a function', onError)
    const signal = signalOf(o)
    prepare()
    const lanes = new Lanes()
    try {
      for (;;) {
        // A running job may still push others, or return.
        const wasBusy = lanes.size > 0
        const job = await this.#next({ ttl, wait, signal })
        if (job === null || (job === undefined && !wasBusy)) return
        if (job !== undefined) lanes.add(job, this.#drain(job, handler, { ttl, signal, onError }))
        else if (lanes.size > 0) await lanes.pause()
        await lanes.fewerThan(concurrency)
      }
    } finally {
      await lanes.fewerThan(1)
    }
  }

  async #drain(first, handler, { ttl, signal, onError }) {
    for (let job = first; job !== undefined; ) {
      try {
        // No job sees what another has put into an AsyncLocalStorage.
        await new AsyncResource('RingkeepJob').runInAsyncScope(handle, undefined, job, handler)
        await complete(job)
      } catch (error) {
        await (async () => onError(error, job))().catch((own) => logFailure(own, job))
      }
      if (signal?.aborted) return leaveLoop(job)
      // If an error lasts, the waiting claim throws it.
      job = await this.#claim(native.bucketNextJob, { ttl, wait: 0 }, signal).catch(() => {})
    }
  }

  async *jobs(o = {}) {
    options.checkNames(o, ['ttl', 'wait', 'signal'])
    prepare()
    for (let job; (job = await this.#next(o)); ) {
      let goesOn = false
      try {
        yield job
        goesOn = true
      } finally {
        if (!goesOn) {
          await leaveLoop(job)
          await failUnlessEnded(job, 'its worker has left the loop without ending the job')
        }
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
      for (const { values: [id, value, attempts, error] } of page) {
        after = id
        // A job may be dead because its value does not fit the codec.
        yield { id, value: decodedForError(this.#codec, value), attempts, error: error || undefined }
      }
    }
  }

  requeue(id, o = {}) {
    return this.#change(native.bucketRequeueJob, id, o)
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

/** The lanes of a worker, each by its first job. */
class Lanes {
  #jobs = new Set()
  #wake

  get size() {
    return this.#jobs.size
  }

  async add(job, running) {
    this.#jobs.add(job)
    await running
    this.#jobs.delete(job)
    this.#wake?.()
  }

  /** Waits a moment, or until a lane ends. */
  async pause() {
    const ended = new Promise((resolve) => (this.#wake = resolve))
    const timer = setTimeout(this.#wake, POLL_INTERVAL)
    await ended
    clearTimeout(timer)
  }

  async fewerThan(count) {
    while (this.size >= count && !nativeOf(this.#jobs.values().next().value).isOverdue) await this.pause()
  }
}

function leaveLoop(job) {
  return run((id) => nativeOf(job).leaveLoop(id)).catch(() => {})
}

/** Runs the function of the application. If that throws, the job fails. */
async function handle(job, fn) {
  nativeOf(job).setHandling(true)
  try {
    return finished(await fn(job))
  } catch (error) {
    await failUnlessEnded(job, error)
    throw error
  } finally {
    nativeOf(job).setHandling(false)
  }
}

/** Ends a job whose function has returned. If that meant to release it, it is not done. */
function complete(job) {
  if (nativeOf(job).hasEnded) return undefined
  return released.has(job) ? job.fail('its release has failed') : job.done()
}

/** If this does not arrive, the job returns after its ttl. */
async function failUnlessEnded(job, error) {
  if (!nativeOf(job).hasEnded) await job.fail(error).catch(() => {})
}

function logFailure(error, { id, attempts }) {
  console.error(`ringkeep: job ${id} has an error in attempt ${attempts}:`, error)
}

/** The text that a failed job keeps, with its first causes. Anything can be thrown. */
function describe(error, depth = 3) {
  try {
    const text = typeof error === 'string' || typeof error?.stack === 'string' ? String(error) : inspect(error)
    const cause = error?.cause ?? error?.errors?.[0]
    return depth > 0 && cause ? `${text}, caused by ${describe(cause, depth - 1)}` : text
  } catch {
    return 'an error without a text'
  }
}

class Claim {
  #native
  #signal

  static {
    nativeOf = (job) => job.#native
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
      attempts: { value: claimed.attempts, enumerable: true },
      error: { value: claimed.error ?? undefined, enumerable: true },
      traceparent: { value: claimed.traceparent ?? undefined }
    })
  }

  check() {
    now(() => this.#native.check())
  }

  done() {
    return run((id) => this.#native.done(id))
  }

  fail(error) {
    return run((id) => (this.#isStopped() ? this.#native.stop(id) : this.#native.fail(id, describe(error))))
  }

  #isStopped() {
    return this.#signal?.aborted && this.#signal.reason?.name !== 'TimeoutError'
  }

  async release(o = {}) {
    released.add(this)
    options.checkNames(o, ['delay'])
    const delay = options.milliseconds('delay', o.delay) ?? 0
    await run((id) => (delay === 0 && this.#isStopped() ? this.#native.stop(id) : this.#native.release(id, delay)))
  }

  [Symbol.asyncDispose]() {
    return failUnlessEnded(this, 'its worker has left the block without ending the job')
  }
}

module.exports = { Queue }
