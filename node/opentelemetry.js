'use strict'
// Makes each call an OpenTelemetry span, by the conventions for databases and messaging. No class is patched, so
// other stores stay as they are. `opentelemetry.d.ts` documents it.

const { ROOT_CONTEXT, SpanKind, SpanStatusCode, context, trace } = require('@opentelemetry/api')
// By name, because webpack bundles this file and leaves only `ringkeep` itself external.
const { Bucket, RingkeepError } = require('ringkeep')
const { typeName } = require('./lib/codec.js')
const { invalid } = require('./lib/errors.js')
const { checkNames } = require('./lib/options.js')
const { version } = require('./package.json')

/** The property of a view that has its store or bucket. */
const TARGET = Symbol('target')
/** The operations that take a lock or a job: how to trace that, and the position of their callback. */
const HELD = {
  lock: { view: (lock, scope) => traceHeld(lock, scope, 'lock.'), callback: 2 },
  'queue.claim': { view: (job, scope) => traceHeld(job, { ...scope, job }, 'job.'), callback: 1 }
}
/** The names and types of the operations on queues, by the conventions for messaging. */
const MESSAGING = {
  'queue.push': { name: 'send', type: 'send', kind: SpanKind.PRODUCER },
  'queue.claim': { name: 'claim', type: 'receive' },
  'job.process': { name: 'process', type: 'process', kind: SpanKind.CONSUMER },
  'job.done': { name: 'done', type: 'settle' },
  'job.fail': { name: 'fail', type: 'settle' },
  'job.release': { name: 'release', type: 'settle' }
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
      if (name === 'queue') return traceQueue(run(args), { ...withKey(scope, args), queue: Buffer.from(args[0]).toString() })
      if (Object.hasOwn(Bucket.prototype, name)) return call(withKey(scope, args), name, run, args)
      const result = run(args)
      return result === target ? view : result
    })
  }
  return view
}

/** A worker and its waits have no span. Each of its jobs begins a trace. */
function traceQueue(queue, scope) {
  const [work, jobs] = [queue.work.bind(queue), queue.jobs.bind(queue)]
  const root = { ...scope, parent: ROOT_CONTEXT }
  define(queue, 'work', (handler, o) => work(typeof handler === 'function' ? (job) => processJob(job, root, handler) : handler, o))
  define(queue, 'jobs', async function* (o) {
    for await (const job of jobs(o)) yield traceHeld(job, { ...root, job }, 'job.')
  })
  for (const name of methodsOf(queue).filter((each) => !Object.hasOwn(queue, each))) {
    const method = queue[name]
    define(queue, name, (...args) => call(scope, `queue.${name}`, (given) => method.apply(queue, given), args))
  }
  return queue
}

/** Runs the function of a job in a span that links to its push. */
function processJob(job, scope, fn) {
  const span = start({ ...scope, job }, 'job.process')
  traceHeld(job, { ...scope, job, parent: span.context }, 'job.')
  return context.with(span.context, async () => fn(job)).catch(span.fail).finally(span.end)
}

/** Adds the span to the options of the pushes that a call makes. */
function withTrace(operation, args, span) {
  const { traceId, spanId, traceFlags } = trace.getSpanContext(span.context)
  if (!trace.isSpanContextValid({ traceId, spanId })) return args
  const traced = (o = {}) => (typeof o === 'object' ? { traceparent: `00-${traceId}-${spanId}-0${traceFlags & 1}`, ...o } : o)
  const [first, ...rest] = args
  if (operation === 'queue.push') return [first, traced(...rest)]
  if (operation !== 'transaction' || typeof first !== 'function') return args
  const fn = (transaction) => {
    const push = transaction.push.bind(transaction)
    define(transaction, 'push', (queue, value, o) => push(queue, value, traced(o)))
    return first(transaction)
  }
  return [fn, ...rest]
}

/** Only the first end of a lock or a job has a span. The end of a block often repeats it. */
function traceHeld(held, scope, prefix) {
  let hasEnded = false
  for (const name of ['done', 'fail', 'release'].filter((each) => each in held)) {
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
    if (operation === 'queue.push') trace.getSpan(span.context).setAttribute('messaging.message.id', result)
    span.end()
    return held && result !== undefined ? held.view(result, scope) : result
  }
  let result
  try {
    const callback = held && args[held.callback]
    // The span ends before the callback, whose time and errors belong to the application.
    if (typeof callback === 'function') {
      const inSpan = (taken) => {
        if (operation === 'lock') return context.with(span.context, () => callback(finish(taken)))
        span.end()
        return processJob(taken, scope, callback)
      }
      const ending = run(args.with(held.callback, inSpan))
      return ending.catch(span.fail).finally(span.end)
    }
    result = context.with(span.context, () => run(withTrace(operation, args, span)))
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

/** The name and the options of a span. */
function databaseSpan({ bucket, key }, operation) {
  const attributes = { 'db.system.name': 'ringkeep', 'db.collection.name': bucket, 'db.operation.name': operation }
  if (key !== undefined) attributes['db.query.text'] = `${operation} ${key}`
  return [`${operation} ${bucket}`, { kind: SpanKind.CLIENT, attributes }]
}

function messagingSpan({ bucket, queue, job }, { name, type, kind = SpanKind.CLIENT }) {
  const attributes = {
    'messaging.system': 'ringkeep',
    'messaging.destination.name': queue,
    'messaging.operation.name': name,
    'messaging.operation.type': type,
    'db.collection.name': bucket
  }
  if (job !== undefined) attributes['messaging.message.id'] = job.id
  const [, traceId, spanId, flags] = job?.traceparent?.split('-') ?? []
  const origin = { traceId, spanId, traceFlags: parseInt(flags, 16) & 1, isRemote: true }
  return [`${name} ${queue}`, { kind, attributes, links: trace.isSpanContextValid(origin) ? [{ context: origin }] : [] }]
}

/** Starts a span. Only the first call of `end` or `fail` counts, and `fail` throws its error. */
function start(scope, operation) {
  const parent = scope.parent ?? context.active()
  const [name, options] = operation in MESSAGING ? messagingSpan(scope, MESSAGING[operation]) : databaseSpan(scope, operation)
  let span = scope.tracer.startSpan(name, options, parent)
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
  return { end, fail, context: trace.setSpan(parent, span) }
}

function errorAttributes(error) {
  if (!(error instanceof RingkeepError)) return { 'error.type': error?.constructor?.name || '_OTHER' }
  const code = error.code.replace('RINGKEEP_', '')
  return { 'error.type': code, 'db.response.status_code': code }
}

/** Adds the key of a bucket's call, if keys are wanted. A queue and a lock keep that key. */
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
