'use strict'
// Codecs convert the values of a bucket: bytes, text, JSON or the application's own type.
// `encode` returns the stored string or bytes,
// `decode` reads a value from a reply, and `stored` returns what `get` would return for an encoded value.

const { isUtf8 } = require('node:buffer')
const { isGeneratorObject, isUint8Array } = require('node:util').types
const { copy } = require('./memory.js')
const { invalid } = require('./errors.js')

/**
 * Describes the type of a value for an error message. Never includes the value, because messages end up in
 * logs.
 */
function typeName(value) {
  if (value === null || value === undefined) return String(value)
  if (Array.isArray(value)) return 'an array'
  if (typeof value !== 'object') return `a ${typeof value}`
  const name = Object.getPrototypeOf(value)?.constructor?.name
  return name === undefined || name === 'Object' ? 'an object' : `an object of class ${name}`
}

/** As `typeName`, but shows numbers, so that the message names a value out of range. */
function shown(value) {
  return typeof value === 'number' ? String(value) : typeName(value)
}

/** Checks that a key or plain value is a string or bytes. */
function checkBytes(what, value) {
  if (typeof value === 'string') return checkText(what, value)
  // Not `instanceof`, which fails for arrays of another realm, as in Jest.
  if (isUint8Array(value)) return value
  throw invalid(`${what} must be a string or a Uint8Array, not ${typeName(value)}`)
}

function checkFunction(message, fn) {
  if (typeof fn !== 'function') throw invalid(`${message}, not ${typeName(fn)}`)
}

/** Copies a string or bytes that a call uses after it has returned. The caller may then reuse its buffer. */
function owned(value) {
  return typeof value === 'string' ? value : Buffer.from(value)
}

/** Whether `await` would wait for a value. */
function isPromise(value) {
  return typeof value?.then === 'function'
}

/** Whether a value only stands for work that has not ended: a promise or a generator. */
function isUnfinished(value) {
  return typeof value === 'object' && value !== null && (isPromise(value) || isGeneratorObject(value))
}

/** Returns the result of a function of the application, unless its work has not ended. */
function finished(result) {
  if (!isUnfinished(result)) return result
  if (isGeneratorObject(result)) throw invalid('the function returned a generator, whose steps would never run: use a plain or an async function')
  throw invalid('the function returned a promise, which nobody awaits here: use a plain function')
}

function checkText(what, value) {
  if (value.isWellFormed()) return value
  throw invalid(`${what} has half of a surrogate pair, so it cannot be encoded as UTF-8: pass a Buffer`)
}

function text(buffer, start, end) {
  const value = buffer.utf8Slice(start, end)
  // Decoding replaces invalid UTF-8 by U+FFFD, but this character may also have been stored.
  if (value.includes('\ufffd') && !isUtf8(buffer.subarray(start, end))) {
    throw invalid('the value is not UTF-8: read it through a bucket handle without codec')
  }
  return value
}

const bytes = {
  encode: (value) => checkBytes('the value', value),
  decode: copy,
  stored: (encoded) => Buffer.from(encoded)
}

const utf8 = {
  encode(value) {
    if (typeof value !== 'string') throw invalid(`a utf8 bucket takes strings, not ${typeName(value)}`)
    return checkText('the value', value)
  },
  decode: text,
  stored: (encoded) => encoded
}

const json = {
  encode(value) {
    // JSON would store it as `{}`.
    if (isUnfinished(value)) throw invalid('a json bucket cannot take a promise or a generator: await its value')
    let encoded
    try {
      encoded = JSON.stringify(value)
    } catch (cause) {
      throw invalid(`a json bucket cannot take ${typeName(value)}: ${cause.message}`, cause)
    }
    if (encoded === undefined) throw invalid(`a json bucket cannot take ${typeName(value)}: it cannot be encoded as JSON`)
    return encoded
  },
  decode(buffer, start, end) {
    try {
      return JSON.parse(text(buffer, start, end))
    } catch {
      // Without the cause, because its message quotes the value.
      throw invalid('the value is not JSON: read it through a bucket handle without codec')
    }
  },
  stored: (encoded) => JSON.parse(encoded)
}

/** Encodes the end of a value, for `append`. */
function encodeSuffix(codec, value) {
  if (codec !== bytes && codec !== utf8) throw invalid('cannot append to a JSON value, or to one with your own codec: use update')
  return codec.encode(value)
}

const codecs = { bytes, utf8, json }

/** Whether the codec of an application runs. It may call the store, while further replies wait in the shared buffer. */
const ownCodec = { runs: false }

/** Adapts the codec of an application. */
function custom(own) {
  const call = (name, argument) => {
    ownCodec.runs = true
    try {
      return finished(own[name](argument))
    } catch (cause) {
      throw invalid(`the codec cannot ${name} the value: ${cause?.message ?? typeName(cause)}`, cause)
    } finally {
      ownCodec.runs = false
    }
  }
  return {
    // An encoder may reuse its buffer.
    encode: (value) => owned(checkBytes('the result of encode', call('encode', value))),
    decode: (buffer, start, end) => call('decode', copy(buffer, start, end)),
    stored: (encoded) => call('decode', Buffer.from(encoded))
  }
}

/** Returns the codec of an option. The default is bytes. */
function codecOf(codec = 'bytes') {
  if (typeof codec?.encode === 'function' && typeof codec.decode === 'function') return custom(codec)
  if (typeof codec === 'string' && Object.hasOwn(codecs, codec)) return codecs[codec]
  throw invalid('codec must be bytes, utf8 or json, or an object with the functions encode and decode')
}

/** Decodes a value for an error. A value that does not fit the codec stays a Buffer, and does not hide the error. */
function decodedForError(codec, value) {
  try {
    return codec.decode(value, 0, value.length)
  } catch {
    return value
  }
}

module.exports = { codecOf, bytes, checkBytes, checkFunction, decodedForError, encodeSuffix, finished, isPromise, json, ownCodec, owned, shown, typeName }
