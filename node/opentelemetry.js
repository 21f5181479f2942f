'use strict'
// Makes each call an OpenTelemetry span, by the conventions for databases. No class is patched, so other stores
// stay as they are. `opentelemetry.d.ts` documents it.

const { SpanKind, SpanStatusCode, trace } = require('@opentelemetry/api')
// By name, because webpack bundles this file and leaves only `ringkeep` itself external.
const { Bucket, RingkeepError } = require('ringkeep')
const { typeName } = require('./lib/codec.js')
const { invalid } = require('./lib/errors.js')
const { checkNames } = require('./lib/options.js')
const { version } = require('./package.json')

/** The property of a view that has its store or bucket. */
const TARGET = Symbol('target')
/** The operations that take a lock or a job: the prefix of its own operations, and the position of their callback. */
const HELD = {
  lock: { prefix: 'lock.', callback: 2 },
  'queue.claim': { prefix: 'job.', callback: 1 }
}

function traced(store, o = {}) {
  checkNames(o, ['tracerProvider', 'keys'])
  if (!(store instanceof Bucket)) throw invalid(`traced takes an open store or a bucket, not ${typeName(store)}`)
  const tracer = (o.tracerProvider ?? trace).getTracer('ringkeep', version)
  return viewOf(store[TARGET] ?? store, { tracer, keys: o.keys === true })
}

/** The target's calls of its own methods bypass the view, so they have no span. */
function viewOf(target, options) {
  const view = Object.create(target, { [TARGET]: { value: target } })
  const scope = { ...options, bucket: target.name }
  for (const name of methodsOf(target)) {
    define(view, name, (...args) => {
      const run = (given) => target[name](...given)
      if (name === 'bucket') return viewOf(run(args), options)
      if (name === 'queue') return traceQueue(run(args), withKey(scope, args))
      if (Object.hasOwn(Bucket.prototype, name)) return call(withKey(scope, args), name, run, args)
      const result = run(args)
      return result === target ? view : result
    })
  }
  return view
}

/** A worker's loop never ends, so `jobs` has no span. Each of its claims has one. */
function traceQueue(queue, scope) {
  for (const name of methodsOf(queue).filter((each) => each !== 'jobs')) {
    const method = queue[name]
    define(queue, name, (...args) => call(scope, `queue.${name}`, (given) => method.apply(queue, given), args))
  }
  return queue
}

/** Only the first end of a lock or a job has a span. The end of a block often repeats it. */
function traceHeld(held, scope, prefix) {
  let hasEnded = false
  for (const name of ['done', 'release'].filter((each) => each in held)) {
    const method = held[name]
    const run = (given) => method.apply(held, given)
    define(held, name, (...args) => {
      if (hasEnded) return run(args)
      hasEnded = true
      return call(scope, prefix + name, run, args)
    })
  }
  return held
}

/** Ends the span after the last item, at the first error, or when the loop is left. */
function traceIterator(iterator, span) {
  for (const name of ['next', 'return', 'throw']) {
    const method = iterator[name]
    define(iterator, name, async (...args) => {
      const step = await method.apply(iterator, args).catch(span.fail)
      if (step.done) span.end()
      return step
    })
  }
  return iterator
}

/** Calls `run(args)` in a span. It returns a promise or an async iterator. */
function call(scope, operation, run, args) {
  const span = start(scope, operation)
  const held = HELD[operation]
  const finish = (result) => {
    span.end()
    return held && result !== undefined ? traceHeld(result, scope, held.prefix) : result
  }
  let result
  try {
    const callback = held && args[held.callback]
    // The span ends before the callback, whose time and errors belong to the application.
    if (typeof callback === 'function') {
      const ending = run(args.with(held.callback, (taken) => callback(finish(taken))))
      return ending.catch(span.fail).finally(span.end)
    }
    result = run(args)
  } catch (error) {
    span.fail(error)
  }
  if (result.then === undefined) return traceIterator(result, span)
  const promise = result.then(finish, span.fail)
  if (Symbol.asyncIterator in result) {
    promise[Symbol.asyncIterator] = () => {
      // The loop over a feed reports the error.
      promise.catch(() => {})
      return result[Symbol.asyncIterator]()
    }
  }
  return promise
}

/** Starts a span. Only the first call of `end` or `fail` counts, and `fail` throws its error. */
function start({ tracer, bucket, key }, operation) {
  const attributes = { 'db.system.name': 'ringkeep', 'db.collection.name': bucket, 'db.operation.name': operation }
  if (key !== undefined) attributes['db.query.text'] = `${operation} ${key}`
  let span = tracer.startSpan(`${operation} ${bucket}`, { kind: SpanKind.CLIENT, attributes })
  const end = () => {
    span?.end()
    span = undefined
  }
  const fail = (error) => {
    // The message is left out, because it may quote keys and values.
    span?.setStatus({ code: SpanStatusCode.ERROR })
    span?.setAttributes(errorAttributes(error))
    end()
    throw error
  }
  return { end, fail }
}

function errorAttributes(error) {
  if (!(error instanceof RingkeepError)) return { 'error.type': error?.constructor?.name || '_OTHER' }
  const code = error.code.replace('RINGKEEP_', '')
  return { 'error.type': code, 'db.response.status_code': code }
}

/** Adds the key of a bucket's call, if keys are wanted. A queue, a lock and a job keep that key. */
function withKey(scope, [key]) {
  const hasKey = scope.keys && (typeof key === 'string' || key instanceof Uint8Array)
  return hasKey ? { ...scope, key: Buffer.from(key).toString() } : scope
}

function methodsOf(object) {
  const prototype = Object.getPrototypeOf(object)
  if (prototype === Object.prototype) return []
  return [...Reflect.ownKeys(prototype).filter((name) => name !== 'constructor'), ...methodsOf(prototype)]
}

/** Adds a method that is not enumerable, like that of a class. */
function define(object, name, value) {
  Object.defineProperty(object, name, { value, writable: true, configurable: true })
}

module.exports = { traced }
