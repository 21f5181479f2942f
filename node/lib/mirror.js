'use strict'
// A read-only map of some keys that stays current. It keeps the decoded values until the next change, so a read
// only compares one number.

const { isUtf8 } = require('node:buffer')
const { checkBytes, json } = require('./codec.js')
const { native, now, run, signalOf } = require('./operations.js')
const { checkNames, milliseconds } = require('./options.js')

class Mirror {
  #native
  #codec
  #generation
  /** Has only keys that exist, so it is never larger than the mirror. */
  #decoded = new Map()

  constructor(opened, codec) {
    this.#native = opened
    this.#codec = codec
  }

  get(key) {
    const generation = native.mirrorGeneration(this.#native)
    if (generation !== this.#generation) {
      this.#generation = generation
      this.#decoded.clear()
    }
    const name = typeof key === 'string' ? key : textOf(key)
    const known = this.#decoded.get(name)
    return known === undefined ? this.#decode(key, name) : known
  }

  #decode(key, name) {
    const decoded = now(() => native.mirrorGet(this.#native, checkBytes('the key', key)), this.#codec)
    const value = this.#codec === json ? frozen(decoded) : decoded
    if (value !== undefined && name !== undefined) this.#decoded.set(name, value)
    return value
  }

  has(key) {
    return now(() => native.mirrorGet(this.#native, checkBytes('the key', key))) !== undefined
  }

  get size() {
    return now(() => native.mirrorSize(this.#native))
  }

  get age() {
    return now(() => native.mirrorAge(this.#native))
  }

  keys() {
    return now(() => native.mirrorKeys(this.#native)).values.values()
  }

  *values() {
    for (const [, value] of this) yield value
  }

  *entries() {
    for (const key of this.keys()) {
      const value = this.get(key)
      if (value !== undefined) yield [key, value]
    }
  }

  [Symbol.iterator]() {
    return this.entries()
  }

  async sync(o = {}) {
    checkNames(o, ['timeout', 'signal'])
    await run((id) => native.mirrorSync(this.#native, id, milliseconds('timeout', o.timeout)), signalOf(o))
  }

  close() {
    native.mirrorClose(this.#native)
    this.#decoded.clear()
  }

  [Symbol.dispose]() {
    this.close()
  }
}

/** Returns a key as a string, if it is UTF-8. */
function textOf(key) {
  return isUtf8(checkBytes('the key', key)) ? Buffer.from(key).toString() : undefined
}

/** Freezes a JSON value, because all readers share it. */
function frozen(value) {
  for (const left = [value]; left.length > 0; ) {
    const each = left.pop()
    if (typeof each !== 'object' || each === null) continue
    for (const part of Object.values(Object.freeze(each))) left.push(part)
  }
  return value
}

module.exports = { Mirror }
