'use strict'
// Storage adapter for Keyv, a cache interface that many Node.js libraries support.

const { EventEmitter } = require('node:events')

class KeyvStore extends EventEmitter {
  #bucket
  // Keyv provides its iterator only for dialects that it knows.
  opts = { dialect: 'redis' }
  namespace

  constructor(store, name = 'default') {
    super()
    // Every Keyv with this store adds an error listener, so there is no limit.
    this.setMaxListeners(0)
    this.#bucket = store.bucket(name, { codec: 'utf8' })
  }

  async get(key) {
    try {
      return await this.#bucket.get(key)
    } catch (error) {
      // Keyv treats a failed get as a missing key, so this event is the only sign of the error.
      this.emit('error', error)
      throw error
    }
  }

  getMany(keys) {
    return this.#bucket.getMany(keys)
  }

  async set(key, value, ttl) {
    await this.#bucket.put(key, value, { ttl })
  }

  async has(key) {
    return (await this.#bucket.read(key)).siblings.length > 0
  }

  async delete(key) {
    const { siblings, context, version } = await this.#bucket.read(key)
    if (siblings.length === 0) return false
    try {
      // Only eventual buckets take a context, and only strong ones a condition.
      await this.#bucket.delete(key, version === undefined ? { context } : { ifPresent: true })
    } catch (error) {
      // Another caller was faster.
      if (error.code === 'RINGKEEP_CONDITION_FAILED') return false
      throw error
    }
    return true
  }

  async clear() {
    // Keyv does not pass the namespace here. This is the one of the last Keyv created with this store.
    await this.#bucket.clear({ prefix: prefixOf(this.namespace) })
  }

  async *iterator(namespace) {
    for await (const [key, value] of this.#bucket.scan({ prefix: prefixOf(namespace) })) yield [String(key), value]
  }
}

/** The prefix that Keyv adds to the keys of a namespace. */
function prefixOf(namespace) {
  return namespace === undefined ? undefined : `${namespace}:`
}

module.exports = { KeyvStore }
