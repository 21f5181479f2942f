'use strict'
// The steps of the behaviour suite for queues, rate limits, watches, mirrors and messages. `this` is the case.

const { bytes, codeOf } = require('./expectations.js')

/** How long a step waits, at most. Far longer than necessary, because the machine may be slow. */
const UNTIL_MS = 120_000

function queueOf(current, step) {
  return current.bucket(step).queue(step.queue, { maxAttempts: step.max_attempts, backoff: step.backoff_ms })
}

const WAITING = {
  async get_or_set(step) {
    return this.bucket(step).getOrSet(bytes(step.key), () => bytes(step.value), { ttl: step.ttl_ms })
  },
  async rate_limit(step) {
    const verdict = await this.bucket(step).rateLimit(bytes(step.key), { limit: step.limit, per: step.per_ms, cost: step.cost })
    return { ...verdict, waits: verdict.retryAfter > 0 }
  },
  async push(step) {
    await queueOf(this, step).push(bytes(step.value), { delay: step.delay_ms })
  },
  async claim(step) {
    const job = await queueOf(this, step).claim({ ttl: step.ttl_ms, wait: step.wait_ms })
    if (job !== undefined) this.handles.set(step.as, job)
    return job
  },
  async check_claim({ claim }) {
    this.handles.get(claim).check()
  },
  async done({ claim }) {
    await this.handles.get(claim).done()
  },
  async fail_job({ claim, value }) {
    await this.handles.get(claim).fail(value)
  },
  async give_back({ claim, delay_ms }) {
    await this.handles.get(claim).release({ delay: delay_ms })
  },
  async queue_stats(step) {
    return queueOf(this, step).stats()
  },
  async dead_jobs(step) {
    return (await queueOf(this, step).dead().next()).value
  },
  async requeue_job(step) {
    return [false, true].indexOf(await queueOf(this, step).requeue(this.handles.get(step.claim).id))
  },
  async delete_queue(step) {
    return this.bucket(step).deleteQueue(bytes(step.queue))
  },
  async discard_job(step) {
    return [false, true].indexOf(await queueOf(this, step).discard(this.handles.get(step.claim).id))
  },
  async watch_keys(step) {
    this.handles.set(step.as, await this.bucket(step).watch(step.key ?? { prefix: step.prefix }))
  },
  async subscribe(step) {
    this.handles.set(step.as, await this.bucket(step).subscribe(step.channel))
  },
  async publish(step) {
    await this.bucket(step).publish(step.channel, bytes(step.value))
  },
  async next({ feed, wait_ms = UNTIL_MS }) {
    try {
      const { value: item } = await this.handles.get(feed).next({ wait: wait_ms })
      return item && { key: item.channel, ...item, versioned: item.version !== undefined }
    } catch (error) {
      if (codeOf(error) !== 'TIMEOUT') throw error
    }
  },
  async close_feed({ feed }) {
    this.handles.get(feed).close()
  },
  async mirror(step) {
    this.handles.set(step.as, await this.bucket(step).mirror({ prefix: step.prefix, maxBytes: step.max_bytes }))
  },
  async mirror_get({ mirror, key }) {
    return this.handles.get(mirror).get(key)
  },
  async mirror_sync({ mirror }) {
    await this.handles.get(mirror).sync()
    return this.handles.get(mirror).size
  }
}

module.exports = { UNTIL_MS, WAITING }
