'use strict'
// Decodes the binary replies of the native addon (little-endian; see `bindings/node/src/reply.rs`). The
// results keep no reference to the shared buffer.

const { decodedForError } = require('./codec.js')
const { failure } = require('./errors.js')
const { Context } = require('./context.js')
const { copy } = require('./memory.js')

const Tag = { FAILURE: 0, NOTHING: 1, VALUE: 2, RECEIPT: 3, ENTRY: 4, FLAG: 5, NUMBER: 6, TEXT: 7, LIST: 8, PAGE: 9, INTEGER: 10 }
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
    case Tag.FLAG:
      return buffer[start + 1] === 1
    case Tag.INTEGER:
      return buffer.readBigInt64LE(start + 1)
    case Tag.NUMBER:
      return buffer.readDoubleLE(start + 1)
    case Tag.TEXT:
      return buffer.utf8Slice(start + 1, end)
    case Tag.LIST:
      return decodeList(buffer, start, codec)
    case Tag.PAGE:
      return decodePage(buffer, start)
    default:
      throw failure({ code: 'INTERNAL', message: `unknown reply ${buffer[start]}` })
  }
}

/** Decodes a list of results: `values` has one place for each, and `errors` has the failed ones by their index. */
function decodeList(buffer, start, codec) {
  const [values, errors] = [[], new Map()]
  const reader = new Reader(buffer, start + 1)
  for (let index = 0, count = reader.u32(); index < count; index++) {
    const length = reader.u32()
    try {
      values.push(decode(buffer, reader.at, reader.at + length, codec))
    } catch (error) {
      values.push(undefined)
      errors.set(index, error)
    }
    reader.at += length
  }
  return { values, errors }
}

/** Decodes a page of a scan: items as `{ key, entry }`. It is empty at the end of the scan. */
function decodePage(buffer, start) {
  const reader = new Reader(buffer, start + 1)
  const items = []
  for (let left = reader.u32(); left > 0; left--) items.push({ key: reader.bytes(), entry: reader.entry() })
  return items
}

module.exports = { decode, CONFLICTED }
