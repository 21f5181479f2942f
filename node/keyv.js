'use strict'
// Storage adapter for Keyv, a cache interface that many Node.js libraries support.

const { EventEmitter } = require('node:events')

const MAX_BYTES = 256 * 1024 * 1024

class KeyvStore extends EventEmitter {
  #store
  #bucket
  #opening
  // Keyv provides its iterator only for dialects that it knows.
  opts = { dialect: 'redis' }
  namespace

  constructor(store, name = 'cache') {
    super()
    // Every Keyv with this store adds an error listener, so there is no limit.
    this.setMaxListeners(0)
    this.#store = store
    this.#bucket = store.bucket(name, { codec: 'utf8' })
  }

  #open() {
    return (this.#opening ??= this.#createUnlessPresent())
  }

  async #createUnlessPresent() {
    try {
      await this.#bucket.count({ prefix: '{ringkeep}' }).catch((error) => {
        if (error.code !== 'RINGKEEP_NO_SUCH_BUCKET') throw error
        return this.#store.cluster.createBucket(this.#bucket.name, { maxBytes: MAX_BYTES })
      })
    } catch (error) {
      this.#opening = undefined
      throw error
    }
    return this.#bucket
  }

  async get(key) {
    try {
      return await (await this.#open()).get(key)
    } catch (error) {
      // Keyv treats a failed get as a missing key, so this event is the only sign of the error.
      this.emit('error', error)
      throw error
    }
  }

  async getMany(keys) {
    return (await this.#open()).getMany(keys)
  }

  async set(key, value, ttl) {
    await (await this.#open()).put(key, value, { ttl })
  }

  async has(key) {
    return (await (await this.#open()).read(key)).siblings.length > 0
  }

  async delete(key) {
    const { siblings, context, version } = await (await this.#open()).read(key)
    if (siblings.length === 0) return false
    try {
      // Only eventual buckets take a context, and only strong ones a condition.
      await (await this.#open()).delete(key, version === undefined ? { context } : { ifPresent: true })
    } catch (error) {
      // Another caller was faster.
      if (error.code === 'RINGKEEP_CONDITION_FAILED') return false
      throw error
    }
    return true
  }

  async clear() {
    // Keyv does not pass the namespace here. This is the one of the last Keyv created with this store.
    await (await this.#open()).clear({ prefix: prefixOf(this.namespace) })
  }

  async *iterator(namespace) {
    for await (const [key, value] of (await this.#open()).scan({ prefix: prefixOf(namespace) })) yield [String(key), value]
  }
}

/** The prefix that Keyv adds to the keys of a namespace. */
function prefixOf(namespace) {
  return namespace === undefined ? '' : `${namespace}:`
}

module.exports = { KeyvStore }
