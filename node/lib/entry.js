'use strict'
// Result of a read: all live siblings and their context.

const { inspect } = require('node:util')
const { decodedForError, finished } = require('./codec.js')
const { ConflictError } = require('./errors.js')
const { CONFLICTED } = require('./reply.js')

class Entry {
  #raw
  #key
  #view
  #siblings

  /** `raw` is the decoded reply. `view` determines how values are read: `{ codec, resolve }`. */
  constructor(raw, key, view) {
    this.#raw = raw
    this.#key = key
    this.#view = view
  }

  get siblings() {
    this.#siblings ??= Object.freeze(this.#raw.siblings.map((each) => this.#view.codec.decode(each, 0, each.length)))
    return this.#siblings
  }

  get context() {
    return this.#raw.context
  }

  get version() {
    return this.#raw.version
  }

  get expires() {
    return this.#raw.expires
  }

  get conflicted() {
    return this.#raw.siblings.length > 1
  }

  /** The value selected by the bucket's resolver or by the `resolve` function. */
  get value() {
    const { shown, siblings, context } = this.#raw
    if (this.conflicted && this.#view.resolve !== undefined) return finished(this.#view.resolve(this.siblings))
    if (shown === CONFLICTED) {
      const count = siblings.length
      const message = `the key has ${count} live siblings: read, merge and put with the context`
      const key = Buffer.from(this.#key)
      const decoded = siblings.map((each) => decodedForError(this.#view.codec, each))
      throw new ConflictError(message, { operation: 'read', key, siblings: decoded, context })
    }
    return shown < 0 ? undefined : this.siblings[shown]
  }

  toJSON() {
    const { siblings, context, version, conflicted, expires } = this
    return { siblings, context, version: version?.toString(), conflicted, expires }
  }

  [inspect.custom](_depth, o) {
    const { siblings, context, version, conflicted, expires } = this
    return `Entry ${inspect({ siblings, context, version, conflicted, expires }, o)}`
  }
}

module.exports = { Entry }
