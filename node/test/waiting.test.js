'use strict'
// Tests of calls that wait, in the idioms of JavaScript: queues, feeds, mirrors and `getOrSet`, with signals,
// disposal and codecs. The behaviour suite has their results.

const assert = require('node:assert/strict')
const { spawn } = require('node:child_process')
const { getEventListeners, once } = require('node:events')
const fs = require('node:fs')
const os = require('node:os')
const path = require('node:path')
const { describe, test } = require('node:test')
const { setImmediate: turn } = require('node:timers/promises')
const { CanceledError, ClosedError, InvalidArgumentError, TestCluster, TimeoutError, open } = require('..')

/** Far longer than necessary, because the machine may be slow. */
const wait = 120_000
const config = { timeout_ms: wait }

/** Opens a store for one test. Returns it with its default bucket in JSON. */
async function opened(t, ...given) {
  const db = await open(given[0], { config, ...given[1] })
  t.after(() => db.close())
  await db.ready({ timeout: wait })
  return { db, json: db.bucket('default', { codec: 'json' }) }
}

function times(count, f) {
  return Array.from({ length: count }, (_, i) => f(i))
}

/** Starts one wait of each kind. Returns their promises, and a function that lets them end. */
async function waits(db, signal) {
  const [watch, messages, lock] = [await db.watch('k'), await db.subscribe('c'), await db.lock('l')]
  let began, finish
  const computing = new Promise((resolve) => (began = resolve))
  const first = db.getOrSet('cached', () => new Promise((resolve) => began((finish = resolve)))).catch(() => {})
  await computing
  const o = { wait, signal }
  const all = [watch.next(o), messages.next(o), db.queue('q').claim(o), db.lock('l', o), db.getOrSet('cached', () => 'second', o)]
  const end = () => Promise.all([db.put('k', 'v'), db.publish('c', 'v'), db.queue('q').push('v'), lock.release(), finish('v'), first])
  return { all: Promise.allSettled(all), end, lock }
}

describe('queues', () => {
  test('a_job_whose_release_was_refused_is_not_done', async (t) => {
    const mail = (await opened(t)).json.queue('mail', { maxAttempts: 1 })
    await mail.push('hello')
    await mail.claim({ wait }, (job) => assert.rejects(job.release({ delay: -1 }), InvalidArgumentError))
    assert.equal((await mail.stats()).dead, 1)
  })

  test('a_function_finishes_its_job_or_gives_it_back', async (t) => {
    const mail = (await opened(t)).json.queue('mail', { backoff: 0 })
    const id = await mail.push({ to: 'ada' })
    await assert.rejects(mail.claim({ wait }, () => Promise.reject(new Error('no server'))), /no server/)
    assert.deepEqual(await mail.claim({ wait }, async (job) => ({ ...job })), { id, value: { to: 'ada' }, attempts: 2, error: 'Error: no server' })
    assert.equal(await mail.claim({}, () => assert.fail('there is no job')), undefined)
    assert.deepEqual(await mail.stats(), { waiting: 0, claimed: 0, dead: 0, age: 0 })
  })

  test('disposal_gives_a_job_back_unless_it_is_done', async (t) => {
    const mail = (await opened(t)).db.queue('mail', { backoff: 0 })
    await mail.push('a')
    await (await mail.claim({ wait }))[Symbol.asyncDispose]()
    const job = await mail.claim({ wait })
    await job.done()
    await job[Symbol.asyncDispose]()
    assert.deepEqual([job.attempts, (await mail.stats()).waiting], [2, 0])
  })

  test('a_worker_claims_only_what_it_runs_and_repeats_failed_jobs', async (t) => {
    const mail = (await opened(t)).json.queue('mail', { backoff: 0 })
    for (let number = 0; number < 12; number++) await mail.push(number)
    const [claimed, sent, errors] = [[], [], []]
    let start
    const together = new Promise((resolve) => (start = resolve))
    const handle = async ({ value, attempts }) => {
      if (claimed.push((await mail.stats()).claimed) === 3) start()
      await together
      if (attempts === 1 || value === 7) throw new Error(`attempt ${attempts}`)
      sent.push(value)
    }
    await mail.work(handle, { concurrency: 3, wait: 0, onError: (error) => errors.push(error) })
    // Later, a prefetched job that a stalled process has missed may be on its way back.
    assert.deepEqual([Math.max(...claimed.slice(0, 3)), sent.length, errors.length], [3, 11, 16])
    assert.equal((await mail.dead().next()).value.error, 'Error: attempt 5')
  })

  test('sigterm_lets_the_running_job_end_and_claims_no_other', { skip: process.platform === 'win32' }, async (t) => {
    const { db } = await opened(t, undefined, { listen: '127.0.0.1:0', create: true })
    const mail = db.queue('mail')
    for (const value of ['first', 'second']) await mail.push(value)
    // The inner worker returns once all must stop.
    const code = `require('..').connect('ringkeep://${db.address}', { timeout: ${wait} }).then((db) =>
      db.queue('mail').work(() => (console.log('began'), db.queue('empty').work(() => {})), { concurrency: 1 }))`
    const worker = spawn(process.execPath, ['-e', code], { cwd: __dirname })
    await once(worker.stdout, 'data')
    worker.kill()
    await once(worker, 'exit')
    assert.deepEqual(await mail.claim({}, (job) => [String(job.value), job.attempts]), ['second', 1])
    assert.deepEqual(await mail.stats(), { waiting: 0, claimed: 0, dead: 0, age: 0 })
  })

  test('an_own_codec_converts_values_changes_and_jobs', async (t) => {
    const { db } = await opened(t)
    const numbers = db.bucket('default', { codec: { encode: String, decode: (bytes) => BigInt(String(bytes)) } })
    await numbers.put('k', 1n)
    await numbers.queue('q').push(await numbers.update('k', (old) => old + 1n))
    assert.deepEqual([(await numbers.mirror()).get('k'), await numbers.queue('q').claim({}, (job) => job.value)], [2n, 2n])
    const mirror = await db.mirror()
    const reading = db.bucket('default', { codec: { encode: String, decode: (bytes) => mirror.get('long') && String(bytes) } })
    await db.putMany([['a', '1'], ['b', '2'], ['long', 'x'.repeat(100)]])
    await mirror.sync()
    assert.deepEqual([...(await reading.getMany(['a', 'b'])).values()], ['1', '2'])
    await db.put('k', 'no number')
    await assert.rejects(numbers.get('k'), (error) => error.cause instanceof SyntaxError)
  })

  test('jobs_that_do_not_fit_the_codec_die_and_can_be_listed', async (t) => {
    const { db, json } = await opened(t)
    const mail = json.queue('mail', { maxAttempts: 1 })
    const ids = await Promise.all(times(300, () => db.queue('mail').push('no JSON')))
    for (const _ of ids) await assert.rejects(mail.claim({ wait }, (job) => job.value), /not JSON/)
    const dead = []
    for await (const job of mail.dead()) dead.push(job)
    assert.deepEqual(dead.map(({ id }) => id).sort(), ids.sort())
    assert.deepEqual(dead[0].value, Buffer.from('no JSON'))
  })
})

describe('feeds', () => {
  test('break_closes_a_feed', async (t) => {
    const { json } = await opened(t)
    const { version } = await json.put('a:1', [1])
    const watch = await json.watch({ prefix: 'a:' })
    for (const feed of [watch, json.watch('a:1')]) {
      for await (const change of feed) {
        assert.deepEqual(change, { key: Buffer.from('a:1'), value: [1], version })
        break
      }
    }
    assert.deepEqual(await watch.next(), { value: undefined, done: true })
  })

  test('disposal_ends_a_waiting_step_and_frees_the_signal', async (t) => {
    const { signal } = new AbortController()
    const messages = await (await opened(t)).db.subscribe('c', { signal })
    const next = messages.next()
    messages[Symbol.dispose]()
    assert.equal((await next).done, true)
    assert.equal(getEventListeners(signal, 'abort').length, 0)
  })

  test('the_signal_of_a_feed_ends_its_loop', async (t) => {
    const stop = new AbortController()
    const next = (await (await opened(t)).db.watch('k', { signal: stop.signal })).next()
    stop.abort('enough')
    await assert.rejects(next, { name: 'CanceledError', cause: 'enough' })
  })

  test('a_feed_continues_after_a_timeout_and_after_a_wrong_value', async (t) => {
    const { db, json } = await opened(t)
    const messages = await json.subscribe('c')
    await assert.rejects(messages.next({ wait: 1 }), TimeoutError)
    await db.publish('c', 'no JSON')
    await json.publish('c', null)
    await assert.rejects(messages.next(), /not JSON/)
    assert.deepEqual((await messages.next()).value, { channel: Buffer.from('c'), value: null, missed: false })
  })

  test('concurrent_steps_get_each_message_once', async (t) => {
    const { json } = await opened(t)
    const messages = await json.subscribe('c')
    const steps = times(20, () => messages.next({ wait }))
    for (let i = 0; i < 20; i++) await json.publish('c', i)
    assert.deepEqual((await Promise.all(steps)).map(({ value }) => value.value).sort((a, b) => a - b), times(20, Number))
  })
})

test('a_mirror_is_a_map_that_decodes_each_value_once', async (t) => {
  const { json } = await opened(t)
  await json.putMany([['f:a', { on: [1] }], ['f:b', null], ['g', 1]])
  const flags = await json.mirror({ prefix: 'f:' })
  const before = flags.get('f:a')
  assert.equal(flags.get(Buffer.from('f:a')), before)
  assert.throws(() => before.on.push(2), TypeError)
  assert.deepEqual([flags.size, flags.has('f:b'), flags.has('g'), flags.age >= 0], [2, true, false, true])
  assert.deepEqual(Object.fromEntries(flags), { 'f:a': { on: [1] }, 'f:b': null })
  await json.put('f:a', 2)
  await flags.sync({ timeout: wait })
  assert.deepEqual([...flags.values()], [2, null])
  assert.throws(() => flags.get(7), InvalidArgumentError)
  flags[Symbol.dispose]()
  assert.throws(() => flags.get('f:a'), ClosedError)
})

test('get_or_set_computes_once_and_lets_the_next_one_try_after_an_error', async (t) => {
  const { json } = await opened(t)
  let runs = 0
  const compute = async () => {
    await turn()
    if (++runs === 1) throw new Error('no database')
    return { runs }
  }
  const results = await Promise.all(times(10, () => json.getOrSet('report', compute, { wait }).catch(({ message }) => message)))
  assert.deepEqual(results.filter((result) => result !== 'no database'), times(9, () => ({ runs: 2 })))
})

test('get_or_set_keeps_a_value_that_is_put_while_it_computes', async (t) => {
  const { json } = await opened(t)
  assert.equal(await json.getOrSet('k', () => json.put('k', 'new').then(() => 'old')), 'old')
  assert.equal(await json.get('k'), 'new')
})

test('concurrent_steps_get_their_messages_in_order', async (t) => {
  const { json } = await opened(t)
  const messages = await json.subscribe('c')
  const steps = times(20, () => messages.next())
  for (const number of steps.keys()) await json.publish('c', number)
  assert.deepEqual((await Promise.all(steps)).map(({ value }) => value.value), [...steps.keys()])
})

test('a_loop_can_be_ended_while_it_waits', async (t) => {
  const changes = (await opened(t)).db.watch('k')[Symbol.asyncIterator]()
  const pending = changes.next()
  await changes.return()
  assert.equal((await pending).done, true)
})

test('wrong_arguments_are_refused_and_change_nothing', async (t) => {
  const { db } = await opened(t)
  const mail = db.queue('mail')
  await mail.push('a')
  const calls = [
    () => db.rateLimit('r', 100, 1000),
    () => db.rateLimit('r', { limit: 100 }),
    () => db.rateLimit('r', { limit: 1.5, per: 1000 }),
    () => db.rateLimit('r', { limit: 1, per: 1000, costs: 2 }),
    () => db.lock('l', { permits: '3' }),
    () => db.getOrSet('k', 'value'),
    () => db.getOrSet('k', () => undefined),
    () => db.getOrSet('k', () => assert.fail('must not run'), { ttl: -1 }),
    () => db.queue(7),
    () => db.queue('mail', { maxAttempts: -1 }),
    () => mail.push('b', { delay: NaN }),
    () => mail.push('b', null),
    () => mail.claim(() => {}),
    () => mail.claim({}, 'no function'),
    () => mail.claim({ timeout: 5 }),
    () => mail.requeue(7),
    () => db.watch(undefined),
    () => db.watch('k', { prefix: 'k' }),
    () => db.watch({ key: 'k' }),
    () => db.subscribe(),
    () => db.publish('c', 7),
    () => db.mirror('flags:')
  ]
  for (const call of calls) await assert.rejects(async () => call(), InvalidArgumentError, String(call))
  const { waiting, claimed } = await mail.stats()
  assert.deepEqual([waiting, claimed, await db.count()], [1, 0, 0])
})

describe('every wait', () => {
  test('ends_when_its_signal_is_aborted', async (t) => {
    const stop = new AbortController()
    const { all, end } = await waits((await opened(t)).db, stop.signal)
    stop.abort()
    for (const { reason } of await all) assert.ok(reason instanceof CanceledError, reason)
    await end()
  })

  test('ends_when_its_store_is_closed', async (t) => {
    const { db } = await opened(t)
    const started = await waits(db)
    await db.close()
    for (const { reason } of await started.all) assert.ok(reason instanceof ClosedError, reason)
  })

  test('works_through_attach', async (t) => {
    const dir = fs.mkdtempSync(path.join(os.tmpdir(), 'ringkeep-waiting-'))
    const [node, attached] = [await open(dir, { attach: true, config }), await open(dir, { attach: true, config })]
    t.after(async () => {
      for (const db of [attached, node]) await db.close()
      fs.rmSync(dir, { recursive: true, force: true })
    })
    const mirror = await attached.mirror({ prefix: 'k' })
    const { all, end } = await waits(attached)
    await end()
    const [change, message, job, lock, cached] = (await all).map(({ value, reason }) => value ?? assert.fail(reason))
    await mirror.sync()
    assert.deepEqual([change.value.value, message.value.value, job.value, cached, mirror.get('k')].map(String), times(5, () => 'v'))
    lock.check()
  })

  test('loses_nothing_if_it_is_aborted_as_its_result_arrives', async (t) => {
    const { json } = await opened(t)
    const [messages, queue] = [await json.subscribe('c'), json.queue('q', { maxAttempts: 100 })]
    const nothing = (error) => assert.ok(error instanceof CanceledError, error)
    for (let i = 0; i < 100; i++) {
      const stop = new AbortController()
      const o = { wait, signal: stop.signal }
      const steps = [messages.next(o).catch(nothing), queue.claim(o).catch(nothing), json.publish('c', i), queue.push(i)]
      for (let turns = i % 10; turns > 0; turns--) await turn()
      stop.abort()
      const [early, claimed] = await Promise.all(steps)
      const [message, job] = [early ?? (await messages.next({ wait })), claimed ?? (await queue.claim({ wait }))]
      assert.deepEqual([message.value.value, job.value], [i, i])
      await job.done()
    }
  })

  test('leaves_room_for_other_calls_among_ten_thousand', async (t) => {
    const cluster = await TestCluster.start(1, { n: 1 })
    t.after(() => cluster.close())
    const db = await cluster.client()
    const waiters = []
    for (let batch = 0; batch < 50; batch++) {
      const feeds = await Promise.all(times(100, (i) => (i % 2 ? db.watch(`k${batch}:${i}`) : db.subscribe(`c${batch}:${i}`))))
      waiters.push(...feeds.map((feed) => feed.next()), ...times(100, () => db.queue('q').claim({ wait })))
      assert.equal(await db.incr('calls', 1, { timeout: wait }), batch + 1)
    }
    const [first, all] = [Promise.race(waiters), Promise.allSettled(waiters)]
    await db.queue('q').push('v', { timeout: wait })
    assert.equal(String((await first).value), 'v')
    await db.close()
    assert.equal((await all).filter(({ reason }) => reason instanceof ClosedError).length, 9999)
  })
})

test('close_ends_a_loop_and_waits_for_its_job', async (t) => {
  const { db, json } = await opened(t)
  const mail = json.queue('mail')
  for (const value of [1, 2, 3]) await mail.push(value)
  const waiting = []
  let closing
  for await (const job of mail.jobs()) {
    if (job.value === 2) closing = db.close({ timeout: wait })
    const stats = await mail.stats()
    waiting.push([stats.waiting, stats.claimed])
    await job.done()
  }
  await closing
  assert.deepEqual(waiting, [[2, 1], [1, 1]])
})

test('a_job_that_is_given_back_after_its_signal_has_aborted_keeps_its_attempts', async (t) => {
  const mail = (await opened(t)).json.queue('mail', { maxAttempts: 1 })
  await mail.push(1)
  const stop = new AbortController()
  for await (const _ of mail.jobs({ signal: stop.signal })) {
    stop.abort()
    break
  }
  assert.equal((await mail.stats()).waiting, 1)
  for await (const _ of mail.jobs()) break
  assert.equal((await mail.stats()).dead, 1)
})
