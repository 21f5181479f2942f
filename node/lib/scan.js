'use strict'
// An async iterator over keys in byte order, which fetches pages. A conflict rejects one call of `next`; the
// following call continues with the next key.

const { Entry } = require('./entry.js')
const { canceled, rejected, resolved, run } = require('./operations.js')

const DONE = Object.freeze({ value: undefined, done: true })

class Scan {
  #native
  #view
  #signal
  #items = []
  #at = 0
  #last = false
  #fetching

  constructor(native, view, signal) {
    this.#native = native
    this.#view = view
    this.#signal = signal
  }

  [Symbol.asyncIterator]() {
    return this
  }

  next() {
    // Concurrent calls get their items in order.
    if (this.#fetching !== undefined) return this.#fetching.then(this.#take, this.#take)
    return this.#take()
  }

  return(value) {
    this.#end()
    return Promise.resolve({ value, done: true })
  }

  throw(error) {
    this.#end()
    return Promise.reject(error)
  }

  #end() {
    this.#last = true
    this.#items = []
    this.#at = 0
    this.#native = undefined
    // Aborting a finished scan has no effect.
    this.#signal = undefined
  }

  #take = () => {
    if (this.#signal?.aborted) {
      const signal = this.#signal
      this.#end()
      return Promise.reject(canceled(signal, { operation: 'scan', message: 'scan: the signal was aborted' }))
    }
    if (this.#at < this.#items.length) return this.#give(this.#items[this.#at++])
    if (this.#last) {
      this.#end()
      return Promise.resolve(DONE)
    }
    if (this.#fetching !== undefined) return this.next()
    const native = this.#native
    this.#fetching = run((id) => native.next(id), this.#signal).then(
      (page) => this.#took(page),
      (error) => {
        this.#fetching = undefined
        throw error
      }
    )
    return this.#fetching.then(this.#take)
  }

  #took(items) {
    this.#fetching = undefined
    if (this.#native === undefined) return
    this.#items = items
    this.#at = 0
    this.#last = items.length === 0
  }

  #give({ key, entry }) {
    try {
      const value = new Entry(entry, key, this.#view).value
      return resolved({ value: [key, value], done: false })
    } catch (error) {
      return rejected(error)
    }
  }
}

module.exports = { Scan }
