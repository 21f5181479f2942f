'use strict'
// Tests of `ringkeep/opentelemetry` with the SDK of OpenTelemetry.

const assert = require('node:assert/strict')
const { execFileSync } = require('node:child_process')
const { test } = require('node:test')
const { SpanKind, SpanStatusCode, trace } = require('@opentelemetry/api')
const { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } = require('@opentelemetry/sdk-trace-node')
const { Bucket, ConditionFailedError, Node, TestCluster, open } = require('ringkeep')
const { traced } = require('ringkeep/opentelemetry')

const exporter = new InMemorySpanExporter()
new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register()

function take() {
  const spans = exporter.getFinishedSpans()
  exporter.reset()
  return spans
}

/** Takes the spans, and returns the operation of each, with its error if it has one. */
function outcomes() {
  return take().map(({ name, attributes }) => `${attributes['db.operation.name'] ?? name} ${attributes['error.type'] ?? ''}`.trim())
}

function textOf({ name, attributes, status, events }) {
  return JSON.stringify([name, attributes, status, events])
}

async function store(t) {
  const db = traced(await open())
  t.after(() => db.close())
  take()
  return db
}

function request(name, work) {
  return trace.getTracer('application').startActiveSpan(name, (span) => work().finally(() => span.end()))
}

function fail() {
  throw new RangeError('secret')
}

test('a_call_is_a_client_span_under_the_span_of_the_application', async (t) => {
  const db = await store(t)
  assert.ok(db instanceof Node)
  await db.cluster.createBucket('users')
  await request('request', () => traced(db).unref().bucket('users', { codec: 'json' }).put('ada', [1]))
  const [put, parent, ...others] = take()
  assert.deepEqual([put.name, put.kind, put.status.code, others], ['put users', SpanKind.CLIENT, SpanStatusCode.UNSET, []])
  assert.equal(put.parentSpanContext.spanId, parent.spanContext().spanId)
  assert.deepEqual(put.attributes, { 'db.system.name': 'ringkeep', 'db.collection.name': 'users', 'db.operation.name': 'put' })
})

test('concurrent_requests_of_a_client_keep_their_own_parents', async (t) => {
  const cluster = await TestCluster.start(3)
  t.after(() => cluster.close())
  const plain = await cluster.client()
  const client = traced(plain, { keys: true })
  await Promise.all(['a', 'b'].map((name) => request(name, () => client.put(name, '1').then(() => client.get(name)))))
  await request('untraced', () => plain.get('a'))
  const spans = take()
  const names = new Map(spans.map((span) => [span.spanContext().spanId, span.name]))
  const calls = spans.filter((span) => span.parentSpanContext)
  const parents = calls.map((span) => `${span.attributes['db.query.text']} in ${names.get(span.parentSpanContext.spanId)}`)
  assert.deepEqual(parents.sort(), ['get a in a', 'get b in b', 'put a in a', 'put b in b'])
})

test('each_operation_is_one_span_without_keys_or_values', async (t) => {
  const db = await store(t)
  const calls = {
    put: ['secret', 'secret'],
    get: ['secret'],
    read: ['secret'],
    append: ['secret', 'secret'],
    touch: ['secret', 600_000],
    explain: ['secret'],
    update: ['secret', (value) => value],
    transaction: [(transaction) => transaction.get('secret')],
    getOrSet: ['secret:new', () => 'secret'],
    incr: ['secret:count'],
    rateLimit: ['secret:limit', { limit: 1, per: 1000 }],
    publish: ['secret', 'secret'],
    getMany: [['secret', 'secret:new']],
    putMany: [[['secret', 'secret']]],
    delete: ['secret'],
    deleteQueue: ['secret'],
    count: [],
    clear: [],
    watch: ['secret'],
    subscribe: ['secret'],
    mirror: [],
    lock: ['secret:lock']
  }
  const others = Object.getOwnPropertyNames(Bucket.prototype).filter((name) => !Object.hasOwn(calls, name))
  assert.deepEqual(others, ['constructor', 'merge', 'queue', 'scan'])
  for (const [name, args] of Object.entries(calls)) {
    await db[name](...args)
    const spans = take()
    assert.deepEqual(spans.map((span) => span.name), [`${name} default`])
    assert.doesNotMatch(textOf(spans[0]), /secret/)
  }
  // These two call other methods of their bucket.
  await db.cluster.createBucket('carts', { kind: 'eventual' })
  const carts = db.bucket('carts', { resolve: ([first]) => first })
  await carts.merge('secret', () => undefined)
  await carts.get('secret')
  assert.deepEqual(outcomes(), ['merge', 'get'])
})

test('a_failed_call_has_the_type_of_its_error_and_no_message', async (t) => {
  const db = await store(t)
  await assert.rejects(db.put('secret', 'secret', { ifPresent: true }), ConditionFailedError)
  await assert.rejects(db.update('secret', fail), RangeError)
  const [ours, theirs] = take()
  assert.equal(ours.attributes['error.type'], 'CONDITION_FAILED')
  assert.equal(ours.attributes['db.response.status_code'], 'CONDITION_FAILED')
  assert.equal(theirs.attributes['error.type'], 'RangeError')
  for (const span of [ours, theirs]) {
    assert.equal(span.status.code, SpanStatusCode.ERROR)
    assert.doesNotMatch(textOf(span), /secret/)
  }
})

test('keys_are_recorded_on_request_and_values_never', async (t) => {
  const own = new InMemorySpanExporter()
  const tracerProvider = new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(own)] })
  const db = traced(await store(t), { keys: true, tracerProvider })
  await db.put(Buffer.from('user:1'), 'secret')
  await db.queue('mail').push('secret')
  assert.deepEqual(own.getFinishedSpans().map((span) => span.attributes['db.query.text']), ['put user:1', undefined])
  assert.deepEqual(take(), [])
})

test('a_scan_or_a_watch_is_one_span_however_it_ends', async (t) => {
  const db = await store(t)
  await db.putMany([['a', '1'], ['b', '2']])
  const keys = []
  for await (const [key] of db.scan()) keys.push(String(key))
  assert.deepEqual(keys, ['a', 'b'])
  for await (const _ of db.scan()) break
  for await (const _ of db.watch('a')) break
  await assert.rejects(db.bucket('absent').scan().next())
  assert.throws(() => db.scan({ unknown: 1 }))
  assert.deepEqual(outcomes(), ['putMany', 'scan', 'scan', 'watch', 'scan NO_SUCH_BUCKET', 'scan INVALID_ARGUMENT'])
  await assert.rejects(db.watch('a', { unknown: 1 })[Symbol.asyncIterator]().next())
  assert.deepEqual(outcomes(), ['watch INVALID_ARGUMENT'])
})

test('locks_and_jobs_have_a_span_at_each_end', async (t) => {
  const db = await store(t)
  await db.lock('a', {}, () => assert.rejects(db.lock('a', { wait: 0 }, fail), ConditionFailedError))
  await (await db.lock('a')).release()
  assert.deepEqual(outcomes(), ['lock', 'lock CONDITION_FAILED', 'lock.release', 'lock', 'lock.release'])
  const queue = db.queue('mail', { backoff: 0 })
  assert.equal(await queue.claim({}, fail), undefined)
  await queue.push('1')
  await assert.rejects(queue.claim({}, fail), RangeError)
  assert.deepEqual(outcomes(), ['claim mail', 'send mail', 'claim mail', 'process mail RangeError', 'fail mail'])
  for await (const job of queue.jobs({ wait: 0 })) await job.done()
  for await (const _ of queue.dead()) assert.fail()
  assert.deepEqual(outcomes(), ['done mail', 'queue.dead'])
})

test('the_span_of_a_job_links_to_its_push_and_is_the_parent_of_its_work', async (t) => {
  const db = await store(t)
  await db.transaction((steps) => steps.push('mail', '1'))
  await db.queue('mail').work(() => db.getOrSet('k', () => request('own', async () => 'v')), { wait: 0 })
  const [push, own, computing, job] = take()
  assert.deepEqual([job.name, job.kind, job.links[0].context.spanId], ['process mail', SpanKind.CONSUMER, push.spanContext().spanId])
  assert.deepEqual([own.parentSpanContext, computing.parentSpanContext], [computing.spanContext(), job.spanContext()])
})

test('a_store_without_traces_does_not_load_opentelemetry', () => {
  const script = "require('ringkeep').open().then((db) => db.get('a')).then(() => console.log(Object.keys(require.cache).join()))"
  const loaded = execFileSync(process.execPath, ['-e', script], { cwd: __dirname, encoding: 'utf8' })
  assert.match(loaded, /bucket\.js/)
  assert.doesNotMatch(loaded, /opentelemetry/)
})
