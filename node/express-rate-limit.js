'use strict'
// A store for express-rate-limit. `express-rate-limit.d.ts` documents it.

const { checkNames } = require('./lib/options.js')

class RateLimitStore {
  #bucket
  #window

  constructor(store, o = {}) {
    checkNames(o, ['bucket', 'prefix'])
    this.#bucket = store.bucket(o.bucket ?? 'default', { codec: 'json' })
    this.prefix = o.prefix ?? 'rate-limit:'
  }

  init({ windowMs }) {
    this.#window = windowMs
  }

  async get(key) {
    const { value, expires } = await this.#bucket.read(this.prefix + key)
    return value === undefined ? undefined : { totalHits: value, resetTime: expires[0] }
  }

  // The middleware compares a count with its limit and can take hits back, so `rateLimit` does not fit here.
  async increment(key) {
    const totalHits = await this.#bucket.incr(this.prefix + key, 1, { ttl: this.#window })
    return { totalHits, resetTime: (await this.get(key))?.resetTime ?? new Date() }
  }

  async decrement(key) {
    if ((await this.get(key)) === undefined) return
    const add = (hits) => this.#bucket.incr(this.prefix + key, hits, { ttl: this.#window })
    // An `update` would have to take turns with other requests. If the window has just ended, no hit is left.
    if ((await add(-1)) < 0) await add(1)
  }

  async resetKey(key) {
    await this.#bucket.delete(this.prefix + key)
  }

  async resetAll() {
    await this.#bucket.clear({ prefix: this.prefix })
  }
}

module.exports = { RateLimitStore }
