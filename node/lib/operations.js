'use strict'
// Runs native operations on the event loop, with one completion queue per JavaScript thread. Operations that
// need neither network nor disk return their reply immediately. The others complete in batches through one
// callback of the queue.
//
// Running operations and listening nodes keep the process alive.

// Imported, so that a test's fake timers do not affect them and end the process early.
const { setImmediate, setInterval } = require('node:timers')
const { scratch } = require('./memory.js')
const { load } = require('./native.js')
const { decode } = require('./reply.js')
const { bytes, ownCodec, typeName } = require('./codec.js')
const { CanceledError, RingkeepError, failure, invalid } = require('./errors.js')

const native = load()

/** Maximum number of completions per native call. Limits memory, because a reply can have 8 MiB. */
const DRAIN_MAX = 64
/** Time for consecutive local operations before timers and sockets get a turn. */
const TURN_MS = 1
/** Number of local operations between two clock readings. */
const CLOCK_READ_INTERVAL = 16
/** Maximum delay of a timer. */
const TIMER_MS_MAX = 2 ** 31 - 1

const loop = new native.EventLoop(scratch, drain)
const pending = new Map()
let lastId = 0
let holds = 0
let keepAliveTimer
/** Time of the first local operation in this turn of the event loop. */
let turnBegan
let local = 0
let isCorked = false
/** Starts the gets that have waited for further ones. */
let deferred

/**
 * Whether the next local operation must wait for a turn of the event loop. Resolved promises alone would
 * block timers and sockets.
 */
function needsTurn() {
  if (turnBegan === undefined) {
    turnBegan = performance.now()
    local = 0
    setImmediate(() => (turnBegan = undefined))
    return false
  }
  return ++local % CLOCK_READ_INTERVAL === 0 && performance.now() - turnBegan > TURN_MS
}

/** Keeps the process alive until `release` is called. */
function hold() {
  if (holds++ > 0) return
  keepAliveTimer ??= setInterval(() => {}, TIMER_MS_MAX)
  keepAliveTimer.ref()
}

function release() {
  if (--holds === 0) keepAliveTimer.unref()
}

/** Returns an operation id that is not in use. */
function nextId() {
  do lastId = (lastId + 1) >>> 0
  while (pending.has(lastId))
  return lastId
}

/**
 * Decodes a reply by its length: positive in the shared buffer, negative in its own buffer. 0 means pending.
 */
function replyOf(length, codec) {
  if (length > 0) return decode(scratch, 0, length, codec)
  return decode(loop.takeLarge(), 0, -length, codec)
}

/**
 * Starts an operation and returns its promise. `start(id)` calls the native addon; `finish` converts the
 * decoded reply.
 */
function run(start, signal, codec = bytes, finish = same) {
  if (ownCodec.runs) return aside(run, start, signal, codec, finish)
  try {
    if (signal !== undefined && signal.aborted) throw canceled(signal)
    if (deferred !== undefined) beforeNextOperation(undefined)
    const id = nextId()
    const length = start(id)
    if (length === 0) return later(id, signal, codec, finish)
    return resolved(finish(replyOf(length, codec), id))
  } catch (error) {
    return rejected(ours(error))
  }
}

/** Returns the promise of a local result. Once in a while it waits for a turn of the event loop. */
function resolved(result) {
  return needsTurn() ? new Promise((resolve) => setImmediate(resolve, result)) : Promise.resolve(result)
}

/** As `resolved`, for an error. */
function rejected(error) {
  return needsTurn() ? new Promise((_, reject) => setImmediate(reject, error)) : Promise.reject(error)
}

/** As `run`, for operations that never wait. */
function now(start, codec = bytes) {
  if (ownCodec.runs) return aside(now, start, codec)
  try {
    return replyOf(start(), codec)
  } catch (error) {
    throw ours(error)
  }
}

/** Makes a call from within a codec, and keeps the replies that are being decoded. */
function aside(call, ...args) {
  const replies = Buffer.from(scratch)
  ownCodec.runs = false
  try {
    return call(...args)
  } finally {
    ownCodec.runs = true
    replies.copy(scratch)
  }
}

function same(value) {
  return value
}

function later(id, signal, codec, finish) {
  return new Promise((resolve, reject) => {
    const operation = { resolve, reject, signal, codec, finish, abort: undefined }
    if (signal !== undefined) {
      operation.abort = () => loop.cancel(id)
      signal.addEventListener('abort', operation.abort, { once: true })
    }
    pending.set(id, operation)
    hold()
    if (pending.size > 1) cork()
  })
}

/** Lets the further calls of this turn of the event loop share their frames. */
function cork() {
  if (isCorked) return
  isCorked = true
  loop.cork()
  setImmediate(uncork)
}

/** Runs a function before the next operation, or when this corked turn ends. An earlier one runs now, to keep the order. */
function beforeNextOperation(start) {
  const earlier = deferred
  deferred = undefined
  earlier?.()
  deferred = start
}

function uncork() {
  loop.uncork()
  beforeNextOperation(undefined)
  isCorked = false
}

/** Callback of the completion queue. */
function drain() {
  for (;;) {
    const length = loop.drain(DRAIN_MAX)
    if (length === 0) return
    if (length > 0) settleAll(scratch, length)
    else settleAll(loop.takeLarge(), -length)
  }
}

/**
 * Settles a batch of completions. Each consists of the operation id, the length of the reply, and the reply.
 */
function settleAll(buffer, length) {
  for (let at = 0; at < length; ) {
    const id = buffer.readUInt32LE(at)
    const start = at + 8
    at = start + buffer.readUInt32LE(at + 4)
    settle(id, buffer, start, at)
  }
}

function settle(id, buffer, start, end) {
  const operation = pending.get(id)
  if (operation === undefined) return
  pending.delete(id)
  release()
  const { resolve, reject, signal, codec, finish, abort } = operation
  if (abort !== undefined) signal.removeEventListener('abort', abort)
  try {
    resolve(finish(decode(buffer, start, end, codec), id))
  } catch (error) {
    const wanted = error instanceof CanceledError && signal !== undefined && signal.aborted
    reject(wanted ? canceled(signal, error) : ours(error))
  }
}

/** Creates the error of an operation that was aborted by its signal. */
function canceled(signal, error) {
  return new CanceledError(error?.message ?? 'the signal was aborted before the operation began', {
    operation: error?.operation,
    maybe_applied: error?.maybeApplied,
    request: error?.request,
    cause: signal.reason
  })
}

/** Converts any exception to a RingkeepError. */
function ours(error) {
  if (error instanceof RingkeepError) return error
  return failure({ code: 'INTERNAL', message: error?.message ?? String(error), cause: error })
}

/** Returns the signal in a call's options. */
function signalOf(options) {
  const signal = options?.signal
  if (signal === undefined) return undefined
  // Not `instanceof`, which fails for signals of another realm, as in jsdom.
  if (typeof signal?.aborted === 'boolean' && typeof signal.addEventListener === 'function') return signal
  throw invalid(`signal must be an AbortSignal, not ${typeName(signal)}`)
}

const corked = () => isCorked

module.exports = { native, loop, run, resolved, rejected, now, hold, release, canceled, signalOf, ours, cork, corked, beforeNextOperation }
