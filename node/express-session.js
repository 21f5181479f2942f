'use strict'
// A session store for express-session. `express-session.d.ts` documents it.

const { Store } = require('express-session')
const { checkNames } = require('./lib/options.js')

const DAY = 24 * 60 * 60 * 1000

class SessionStore extends Store {
  #bucket
  #prefix
  #ttl
  /** The id and the expiry with which each session was found or saved. If its key is gone, it has ended. */
  #stored = new WeakMap()

  constructor(store, o = {}) {
    super()
    checkNames(o, ['bucket', 'prefix', 'ttl'])
    this.#bucket = store.bucket(o.bucket ?? 'default', { codec: 'json' })
    this.#prefix = o.prefix ?? 'session:'
    this.#ttl = o.ttl ?? DAY
  }

  /** The time until the cookie expires. It is at least 1, because a ttl of 0 never ends. */
  #left({ cookie }) {
    return cookie?.expires ? Math.max(1, new Date(cookie.expires) - Date.now()) : this.#ttl
  }

  #remember(id, session) {
    this.#stored.set(session, { id, expires: expiryOf(session) })
  }

  createSession(request, fields) {
    const session = super.createSession(request, fields)
    this.#remember(session.id, session)
    return session
  }

  async #read(id) {
    const { siblings: [session], expires: [expires] } = await this.#bucket.read(this.#prefix + id)
    if (session === undefined) return null
    // `touch` moves only the expiry of the key.
    if (session.cookie?.expires && expires) session.cookie.expires = new Date(expires).toISOString()
    this.#remember(id, session)
    return session
  }

  get(id, callback) {
    answer(callback, () => this.#read(id))
  }

  set(id, session, callback) {
    answer(callback, async () => {
      const stored = this.#stored.get(session)
      const ifPresent = stored?.id === id
      if (ifPresent && stored.expires && stored.expires === expiryOf(session)) {
        // This keeps the expiry of the key, which another request may have moved meanwhile.
        await this.#bucket.update(this.#prefix + id, (present) => present && session)
        return
      }
      try {
        await this.#bucket.put(this.#prefix + id, session, { ttl: this.#left(session), ifPresent })
      } catch (error) {
        if (error.code !== 'RINGKEEP_CONDITION_FAILED') throw error
      }
      this.#remember(id, session)
    })
  }

  touch(id, session, callback) {
    answer(callback, async () => void (await this.#bucket.touch(this.#prefix + id, this.#left(session))))
  }

  destroy(id, callback) {
    answer(callback, async () => void (await this.#bucket.delete(this.#prefix + id)))
  }

  all(callback) {
    answer(callback, async () => {
      const sessions = Object.create(null)
      for await (const [key] of this.#bucket.scan({ prefix: this.#prefix })) {
        // A scan does not tell the expiry.
        const id = String(key).slice(this.#prefix.length)
        const session = await this.#read(id)
        if (session !== null) sessions[id] = session
      }
      return sessions
    })
  }

  length(callback) {
    answer(callback, () => this.#bucket.count({ prefix: this.#prefix }))
  }

  clear(callback) {
    answer(callback, async () => void (await this.#bucket.clear({ prefix: this.#prefix })))
  }
}

function expiryOf({ cookie }) {
  return cookie?.expires && new Date(cookie.expires).getTime()
}

/** Passes the outcome of `work` to a callback, which express-session may leave out. */
function answer(callback, work) {
  work().then((result) => callback?.(null, result), (error) => callback?.(error))
}

module.exports = { SessionStore }
