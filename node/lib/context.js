'use strict'
// Causal context: the versions of a key that a client has seen. Opaque, and valid for one key of one bucket.

const { inspect } = require('node:util')
const { typeName } = require('./codec.js')
const { invalid } = require('./errors.js')

class Context {
  #token

  /** Applications create contexts with `Context.from`. */
  constructor(token) {
    this.#token = token
  }

  /** Restores a context from the result of `toString`. Its validity is checked when it is used. */
  static from(text) {
    if (typeof text !== 'string' || !/^[A-Za-z0-9_-]*$/.test(text) || text.length % 4 === 1) {
      throw invalid('this is not the text of a context: pass the result of its toString')
    }
    return new Context(Buffer.from(text, 'base64url'))
  }

  /** Returns the token's bytes for the native addon. */
  static token(context) {
    if (typeof context !== 'object' || context === null || !(#token in context)) {
      throw invalid(`context must be a Context (see Context.from), not ${typeName(context)}`)
    }
    return context.#token
  }

  toString() {
    return this.#token.toString('base64url')
  }

  toJSON() {
    return this.toString()
  }

  [inspect.custom]() {
    return `Context(${this.toString()})`
  }
}

module.exports = { Context }
