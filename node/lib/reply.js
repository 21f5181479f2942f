'use strict'
// Decodes the binary replies of the native addon (little-endian; see `bindings/node/src/reply.rs`). The
// results keep no reference to the shared buffer.

const { decodedForError } = require('./codec.js')
const { failure } = require('./errors.js')
const { Context } = require('./context.js')
const { copy } = require('./memory.js')

const Tag = { FAILURE: 0, ABSENT: 1, VALUE: 2, RECEIPT: 3, ENTRY: 4, NOTHING: 5, NUMBER: 6, TEXT: 7, LIST: 8, ITEMS: 9 }
const CONFLICTED = -2

/** Result of a write. */
class Receipt {
  constructor(buffer, start, end) {
    this.owners = buffer.readUInt32LE(start + 1)
    this.fallbacks = buffer.readUInt32LE(start + 5)
    this.version = versionAt(buffer, start + 9)
    this.context = new Context(copy(buffer, start + 17, end))
  }

  /** JSON has no BigInt. */
  toJSON() {
    return { ...this, version: this.version?.toString() }
  }
}

/** Reads the parts of a reply in order. */
class Reader {
  constructor(buffer, at) {
    this.buffer = buffer
    this.at = at
  }

  u32() {
    const value = this.buffer.readUInt32LE(this.at)
    this.at += 4
    return value
  }

  bytes() {
    const length = this.u32()
    const start = this.at
    this.at += length
    return copy(this.buffer, start, this.at)
  }

  text() {
    const length = this.u32()
    const start = this.at
    this.at += length
    return this.buffer.utf8Slice(start, this.at)
  }

  version() {
    const version = versionAt(this.buffer, this.at)
    this.at += 8
    return version
  }

  /** Reads the siblings as bytes, their context, and the index of the sibling that the resolver selects. */
  entry() {
    const shown = this.buffer.readInt32LE(this.at)
    this.at += 4
    const context = new Context(this.bytes())
    const siblings = []
    const expires = []
    for (let left = this.u32(); left > 0; left--) {
      const unixMs = this.buffer.readDoubleLE(this.at)
      this.at += 8
      expires.push(unixMs < 0 ? undefined : new Date(unixMs))
      siblings.push(this.bytes())
    }
    return { shown, context, siblings, expires }
  }
}

/** Returns the version of a value in a strong bucket. 0 means that there is none. */
function versionAt(buffer, at) {
  const version = buffer.readBigUInt64LE(at)
  return version === 0n ? undefined : version
}

function readFailure(buffer, start, codec) {
  const reader = new Reader(buffer, start + 1)
  const fields = JSON.parse(reader.text())
  if (fields.code === 'CONFLICT') {
    fields.key = reader.bytes()
    const { siblings, context } = reader.entry()
    Object.assign(fields, { siblings: siblings.map((each) => decodedForError(codec, each)), context })
  }
  if (fields.code === 'CONDITION_FAILED') {
    fields.key = reader.bytes()
    fields.version = reader.version()
    if (fields.version !== undefined) fields.value = decodedForError(codec, reader.bytes())
  }
  return failure(fields)
}

/** Decodes a reply. Throws if it is an error. `codec` converts the bytes of values. */
function decode(buffer, start, end, codec) {
  switch (buffer[start]) {
    case Tag.VALUE:
      return codec.decode(buffer, start + 1, end)
    case Tag.ABSENT:
    case Tag.NOTHING:
      return undefined
    case Tag.RECEIPT:
      return new Receipt(buffer, start, end)
    case Tag.FAILURE:
      throw readFailure(buffer, start, codec)
    default:
      return decodeRare(buffer, start, end, codec)
  }
}

function decodeRare(buffer, start, end, codec) {
  switch (buffer[start]) {
    case Tag.ENTRY: {
      const reader = new Reader(buffer, start + 1)
      const version = reader.version()
      return { version, ...reader.entry() }
    }
    case Tag.NUMBER:
      return buffer.readDoubleLE(start + 1)
    case Tag.TEXT:
      return buffer.utf8Slice(start + 1, end)
    case Tag.LIST:
      return decodeList(buffer, start, codec)
    case Tag.ITEMS:
      return decodeItems(buffer, start)
    default:
      throw failure({ code: 'INTERNAL', message: `unknown reply ${buffer[start]}` })
  }
}

/** Decodes a list of results, each `{ value }` or `{ error }`. */
function decodeList(buffer, start, codec) {
  const results = []
  const reader = new Reader(buffer, start + 1)
  for (let left = reader.u32(); left > 0; left--) {
    const length = reader.u32()
    results.push(attempt(() => decode(buffer, reader.at, reader.at + length, codec)))
    reader.at += length
  }
  return results
}

function attempt(f) {
  try {
    return { value: f() }
  } catch (error) {
    return { error }
  }
}

/** Decodes a page of a scan: items as `{ key, entry }`, and whether it is the last page. */
function decodeItems(buffer, start) {
  const last = buffer[start + 1] === 1
  const reader = new Reader(buffer, start + 2)
  const items = []
  for (let left = reader.u32(); left > 0; left--) items.push({ key: reader.bytes(), entry: reader.entry() })
  return { items, last }
}

module.exports = { decode, CONFLICTED }
