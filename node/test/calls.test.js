'use strict'
// Tests of calls on the event loop: promises, signals, error codes and invalid arguments.

const assert = require('node:assert/strict')
const fs = require('node:fs')
const os = require('node:os')
const path = require('node:path')
const { after, before, describe, test } = require('node:test')
const { setTimeout: sleep } = require('node:timers/promises')
const { inspect } = require('node:util')
const ringkeep = require('..')
const { CanceledError, ClosedError, InvalidArgumentError, RingkeepError, TestCluster, connect, open } = ringkeep

let db
let cluster
let client

before(async () => {
  db = await open()
  await db.ready()
  await db.cluster.createBucket('eventual', { kind: 'eventual' })
  cluster = await TestCluster.start(3)
  client = await cluster.client()
})
after(async () => {
  await client.close()
  await cluster[Symbol.asyncDispose]()
  await db.close()
})

describe('concurrent gets', () => {
  const keys = Array.from({ length: 600 }, (_, n) => `joined:${n}`)
  const getAll = (bucket, some) => some.map((key) => bucket.get(key))

  /** Returns a handle with a value for each key, whose gets have been quick. */
  async function warm(store) {
    const bucket = store.bucket('default', { codec: 'json' })
    await bucket.putMany(keys.map((key) => [key, key]))
    for (let round = 0; round < 10; round++) await Promise.all(getAll(bucket, keys.slice(0, 4)))
    return bucket
  }

  test('each_has_its_own_value_or_error', async () => {
    await client.put('no json', '{')
    const bucket = await warm(client)
    const mixed = [...keys, 'absent', 'no json', '', 7, keys[0]]
    const together = await Promise.allSettled(getAll(bucket, mixed))
    for (const [index, key] of mixed.entries()) assert.deepEqual([together[index]], await Promise.allSettled([bucket.get(key)]))
  })

  test('each_has_copied_its_key', async () => {
    const bucket = await warm(client)
    const [reused, some] = [Buffer.from(keys[0]), keys.slice(0, 10)]
    assert.deepEqual(await Promise.all(some.map((key) => bucket.get(reused.fill(key)))), some)
  })

  test('none_waits_for_a_key_without_an_owner', async (t) => {
    const split = await TestCluster.start(2, { n: 1 })
    t.after(() => split.close())
    const bucket = await warm(split.nodes[0])
    await split.partition([0], [1])
    const ends = []
    await Promise.all(getAll(bucket, keys).map((get) => get.then(() => ends.push('value'), () => ends.push('error'))))
    assert.equal(ends.lastIndexOf('value') + 1, ends.indexOf('error'))
  })
})

describe('the event loop', () => {
  test('timers_run_while_local_operations_follow_each_other', async () => {
    await db.put('k', 'v')
    for (const operation of [
      () => db.get('k'),
      () => db.put('k', 'v'),
      () => db.update('k', (value) => value),
      () => db.scan({ limit: 1 }).next(),
      () => db.put('k', 'w', { ifAbsent: true }).catch(() => {}),
      () => db.get('').catch(() => {})
    ]) {
      let ticked = false
      globalThis.setTimeout(() => (ticked = true), 1)
      const end = performance.now() + 60_000
      while (!ticked && performance.now() < end) await operation()
      assert.equal(ticked, true, String(operation))
    }
  })

  test('timers_run_during_a_scan', async () => {
    await db.putMany(Array.from({ length: 50 }, (_, i) => [`turn-${i}`, 'v']))
    let ticked
    for await (const _ of db.scan({ prefix: 'turn-' })) {
      // All items are in the first page, so no wait for another one lets the timer run.
      if (ticked === undefined) globalThis.setTimeout(() => (ticked = true), 1)
      ticked ??= false
      const end = performance.now() + 0.1
      while (performance.now() < end);
    }
    assert.equal(ticked, true)
  })

  test('an_aborted_scan_rejects_at_its_next_step', async () => {
    await db.putMany(Array.from({ length: 100 }, (_, i) => [`scan-${i}`, 'v']))
    const abort = new AbortController()
    let items = 0
    const scan = async () => {
      for await (const _ of db.scan({ prefix: 'scan-', signal: abort.signal })) if (++items === 10) abort.abort()
    }
    await assert.rejects(scan(), CanceledError)
    assert.equal(items, 10)
  })
})

describe('promises', () => {
  test('a_local_operation_resolves_without_a_turn_of_the_loop', async () => {
    for (const bucket of [db, db.bucket('eventual')]) {
      // The first use of a strong bucket's partition reads the disk.
      await bucket.put('k', 'v')
      await new Promise(setImmediate)
      let turned = false
      setImmediate(() => (turned = true))
      await bucket.put('k', 'v')
      for (let i = 0; i < 10; i++) assert.equal(String(await bucket.get('k')), 'v')
      assert.equal(turned, false)
    }
  })

  test('many_operations_over_the_network_settle_each_with_its_own_result', async () => {
    const keys = Array.from({ length: 500 }, (_, i) => `k${i}`)
    await Promise.all(keys.map((key) => client.put(key, `v:${key}`)))
    const values = await Promise.all(keys.map((key) => client.get(key)))
    assert.deepEqual(values.map(String), keys.map((key) => `v:${key}`))
  })

  test('every_fault_rejects_and_none_throws', async () => {
    for (const call of [
      () => db.get(),
      () => db.get('k', 'no options'),
      () => db.get('k', { colour: 'red' }),
      () => db.get('k', { timeout: '5' }),
      () => db.get('k', { r: 1.5 }),
      () => db.put('k', 'v', { timeout_ms: 5 }),
      () => db.put('k', 'v', { ttl: NaN }),
      () => db.put('k', 'v', { sloppy: true, consistency: 'all' }),
      () => db.merge('k'),
      () => db.update('k'),
      () => db.transaction(),
      () => db.transaction(() => {}, { w: 1 }),
      () => db.incr('k', 1.5),
      () => db.incr('k', 1, { w: 1 }),
      () => db.append('k', 5),
      () => db.lock('k', { ttl: '5' }),
      () => db.lock('k', {}, 'no function'),
      () => db.put('k', 'v', { ifAbsent: 1 }),
      () => db.put('k', 'v', { ifMatch: 1 }),
      () => db.count({ prefix: 5 }),
      () => db.close({ timeout: 'soon' }),
      () => db.ready({ timeout: 0 }),
      () => db.cluster.createBucket(''),
      () => db.cluster.createBucket(5),
      () => db.cluster.createBucket('b', { n: 0 }),
      () => db.cluster.createBucket('b', { colour: 'red' }),
      () => open(5),
      () => open(''),
      () => open({ listen: '127.0.0.1:0' }),
      () => open('data', { listen: 5 }),
      () => connect(5),
      () => connect('127.0.0.1:7400', { colour: 'red' }),
      () => TestCluster.start(0),
      () => cluster.kill(3)
    ]) {
      const promise = call()
      assert.ok(promise instanceof Promise)
      await assert.rejects(promise, InvalidArgumentError, String(call))
    }
  })

  test('a_deletion_refuses_a_bound_that_is_undefined', async () => {
    await db.put('kept', 'value')
    for (const bound of ['prefix', 'start', 'end']) {
      await assert.rejects(db.clear({ [bound]: undefined }), new RegExp(`${bound} is undefined`))
    }
    for (const end of ['', Buffer.alloc(0), new Uint8Array()]) {
      await assert.rejects(db.clear({ end }), /end is empty/)
    }
    for (const bound of ['at', 'bucket', 'prefix', 'into']) {
      await assert.rejects(db.cluster.restore('backup', { replace: true, [bound]: undefined }), new RegExp(`${bound} is undefined`))
    }
    assert.equal(String(await db.get('kept')), 'value')
  })

  test('an_inherited_option_is_refused_instead_of_ignored', async () => {
    class Getter {
      get ifAbsent() {
        return true
      }
    }
    class Field {
      ifAbsent = true
      describe() {}
    }
    await db.put('seat', 'Ada', new Field())
    for (const options of [new Getter(), new (class extends Getter {})(), Object.create({ ifAbsent: true })]) {
      await assert.rejects(db.put('seat', 'Bob', options), /ifAbsent is inherited/)
    }
    await assert.rejects(db.put('seat', 'Bob', new Field()), { code: 'RINGKEEP_CONDITION_FAILED' })
  })

  test('an_unknown_option_is_named', async () => {
    await assert.rejects(db.get('k', { colour: 1 }), /unknown option "colour"/)
    await assert.rejects(db.clear(Promise.resolve({ prefix: 'tmp:' })), /not an object of class Promise/)
    await assert.rejects(db.clear(/^tmp:/), /not an object of class RegExp/)
    await assert.rejects(db.clear(new Map([['prefix', 'tmp:']])), /not an object of class Map/)
    await assert.rejects(open(undefined, { colour: 1 }), /unknown option "colour"/)
    await assert.rejects(open(undefined, { config: { colour: 1 } }), /"colour"/)
  })
})

describe('signals', () => {
  const reason = new Error('the user left')

  test('an_aborted_signal_rejects_before_anything_is_done', async () => {
    const signal = AbortSignal.abort(reason)
    for (const call of [
      () => db.put('never', 'v', { signal }),
      () => db.get('never', { signal }),
      () => db.read('never', { signal }),
      () => db.delete('never', { signal }),
      () => db.getMany(['never'], { signal }),
      () => db.putMany([['never', 'v']], { signal }),
      () => db.merge('never', () => 'v', { signal }),
      () => db.update('never', () => 'v', { signal }),
      () => db.transaction(() => {}, { signal }),
      () => db.incr('never', 1, { signal }),
      () => db.append('never', 'v', { signal }),
      () => db.lock('never', { signal }),
      () => db.count({ signal }),
      () => db.clear({ signal }),
      () => db.scan({ signal }).next(),
      () => db.ready({ signal }),
      () => db.cluster.status({ signal }),
      () => db.cluster.createBucket('never', { signal }),
      () => open(undefined, { signal }),
      () => connect('ringkeep://127.0.0.1:1', { signal })
    ]) {
      await assert.rejects(call(), (error) => {
        assert.ok(error instanceof CanceledError)
        assert.equal(error.code, 'RINGKEEP_CANCELED')
        assert.equal(error.cause, reason)
        assert.equal(error.maybeApplied, false)
        return true
      })
    }
    assert.equal(await db.get('never'), undefined)
  })

  test('aborting_ends_an_operation_that_is_under_way', async () => {
    const broken = await TestCluster.start(3)
    const kv = await broken.client()
    await broken.kill(1)
    await broken.kill(2)
    const controller = new AbortController()
    const put = (_, i) => kv.put(`late${i}`, 'v', { timeout: 20_000, signal: controller.signal })
    const outcomes = Promise.allSettled(Array.from({ length: 20 }, put))
    controller.abort(reason)
    for (const { status, reason: error } of await outcomes) {
      assert.equal(status, 'rejected')
      if (error.code === 'RINGKEEP_QUORUM_UNAVAILABLE') continue // It failed before the abort.
      assert.equal(error.code, 'RINGKEEP_CANCELED')
      assert.equal(error.cause, reason)
    }
    await kv.close()
    await broken[Symbol.asyncDispose]()
  })

  test('a_signal_holds_no_listener_once_the_operation_ended', async () => {
    const { getEventListeners } = require('node:events')
    const { signal } = new AbortController()
    await Promise.all(Array.from({ length: 50 }, (_, i) => client.get(`k${i}`, { signal })))
    assert.equal(getEventListeners(signal, 'abort').length, 0)
  })

  test('a_signal_of_the_wrong_type_is_refused', async () => {
    await assert.rejects(db.get('k', { signal: {} }), InvalidArgumentError)
  })
})

describe('errors', () => {
  test('every_kind_has_a_class_and_its_code', () => {
    const classes = Object.entries(ringkeep).filter(([name]) => name.endsWith('Error') && name !== 'RingkeepError')
    assert.equal(classes.length, 20)
    for (const [name, Class] of classes) {
      const error = new Class('the message')
      assert.ok(error instanceof RingkeepError && error instanceof Error)
      assert.equal(error.name, name)
      assert.equal(error.code, `RINGKEEP_${name.replace(/(Failure)?Error$/, '').replace(/(?<=.)([A-Z])/g, '_$1').toUpperCase()}`)
      assert.equal(error.message, 'the message')
      // Node.js prints uncaught errors in this format.
      assert.match(inspect(error), new RegExp(`help: 'ringkeep tools error ${error.code}'`))
    }
  })

  test('the_cause_is_kept', async () => {
    await assert.rejects(open('/proc/ringkeep/none'), (error) => {
      assert.equal(error.code, 'RINGKEEP_IO')
      assert.match(error.message, /^open: /)
      assert.equal(error.operation, 'open')
      assert.ok(error.cause instanceof Error)
      return true
    })
  })

  test('a_settings_file_that_is_not_there_is_an_io_error', async () => {
    await assert.rejects(open(undefined, { config: '/nowhere/ringkeep.toml' }), /nowhere/)
  })

  test('all_errors_in_a_settings_file_are_reported_without_quoting_it', async (t) => {
    const dir = fs.mkdtempSync(path.join(os.tmpdir(), 'ringkeep-settings-'))
    t.after(() => fs.rmSync(dir, { recursive: true, force: true }))
    const config = path.join(dir, 'ringkeep.toml')
    fs.writeFileSync(config, 'colour = "red"\nn = 9\npartitions = 100\n')
    await assert.rejects(open(undefined, { config }), /"colour".*n=9.*partitions=100/)
    fs.writeFileSync(config, 'n = 1\nlocation = hunter2\n')
    await assert.rejects(open(undefined, { config }), ({ message }) => /line 2/.test(message) && !/hunter2/.test(message))
  })

  test('a_token_is_never_sent_in_the_clear', async () => {
    const call = () => connect('ringkeep://127.0.0.1:1', { token: 'hunter2' })
    await assert.rejects(call(), (error) => error instanceof InvalidArgumentError && /tls.ca/.test(error.message) && !/hunter2/.test(error.message))
  })

  test('an_operation_that_a_node_cannot_begin_is_refused_at_once', async () => {
    for (const [call, says] of [
      [() => db.cluster.leave(), /last/],
      [() => db.cluster.remove('nobody'), /nobody/],
      [() => db.cluster.remove(7), /must be a string/],
      [() => db.cluster.backup(''), /empty/],
      [() => db.cluster.backup(), /must be a string/]
    ]) {
      await assert.rejects(call(), (error) => error instanceof InvalidArgumentError && says.test(error.message), String(call))
    }
  })

  test('handles_are_not_made_with_new', () => {
    for (const Class of [ringkeep.Bucket, ringkeep.Store, ringkeep.Node, ringkeep.Client, TestCluster]) {
      assert.throws(() => new Class(), InvalidArgumentError)
    }
  })
})

describe('the log', () => {
  // Logging alone does not keep a process alive.
  let alive
  before(() => (alive = setInterval(() => {}, 1_000)))
  after(() => clearInterval(alive))

  test('changes_of_the_cluster_are_logged_until_logging_ends', async () => {
    const told = new Promise((resolve) => {
      ringkeep.logTo((record) => record.target === 'ringkeep::audit' && resolve(record))
    })
    await db.cluster.createBucket('logged')
    const { level, message } = await told
    assert.match(`${level} ${message}`, /^info .*create_bucket logged/)
    ringkeep.logTo(null)
    assert.throws(() => ringkeep.logTo(() => {}, { level: 'loud' }), InvalidArgumentError)
  })

  test('records_that_come_faster_than_they_are_taken_are_lost_and_counted', async () => {
    let [heard, lost] = [0, 0]
    const tell = ({ level, target, message }) => {
      if (target === 'ringkeep::log') lost += level === 'warn' ? Number.parseInt(message, 10) : NaN
      if (target === 'ringkeep::request' && message.includes('operation=read')) heard++
    }
    ringkeep.logTo(tell, { level: 'debug' })
    // All operations start before this thread takes the first message.
    const said = 5_000
    const bucket = db.bucket('eventual')
    await Promise.all(Array.from({ length: said }, () => bucket.get('k')))
    // The number of dropped messages is reported before the next message.
    for (let i = 0; i < 10_000 && heard + lost < said; i++) {
      await db.put('k', 'v')
      await sleep(1)
    }
    ringkeep.logTo(null)
    assert.ok(lost > 0 && heard + lost >= said, `${heard} were told, ${lost} lost`)
  })

  test('a_log_function_that_uses_the_store_does_not_block_it', async () => {
    const asked = []
    const all = new Promise((resolve) => {
      ringkeep.logTo((record) => {
        if (record.target === 'ringkeep::audit') asked.push(db.put('logged', record.message))
        if (asked.length === 10) resolve()
      })
    })
    for (let i = 0; i < 10; i++) await db.cluster.createBucket(`logged${i}`)
    await all
    await Promise.all(asked)
    ringkeep.logTo(null)
    assert.match(String(await db.get('logged')), /create_bucket logged9/)
  })
})

describe('close', () => {
  test('closing_twice_is_closing_once', async () => {
    const store = await open()
    await Promise.all([store.close(), store.close()])
    await store.close()
    await store[Symbol.asyncDispose]()
  })

  test('a_closed_store_refuses_everything', async () => {
    const store = await open()
    const bucket = store.bucket('default')
    const scan = store.scan()
    await store.close()
    for (const call of [() => store.get('k'), () => bucket.put('k', 'v'), () => scan.next(), () => store.cluster.status(), () => store.count()]) {
      await assert.rejects(call(), ClosedError)
    }
    assert.throws(() => store.metrics(), ClosedError)
    assert.throws(() => store.bucket('default'), ClosedError)
  })

  test('operations_under_way_settle_when_the_store_closes', async () => {
    const other = await cluster.client()
    const puts = Array.from({ length: 200 }, (_, i) => other.put(`closing${i}`, 'v'))
    const [outcomes] = await Promise.all([Promise.allSettled(puts), other.close({ timeout: 0 })])
    for (const { reason } of outcomes.filter(({ status }) => status === 'rejected')) {
      assert.ok(reason instanceof RingkeepError, reason)
    }
  })
})

describe('events', () => {
  /** Reads a stream to its end. A slow machine can cause events, such as a suspected member. */
  async function finish(events) {
    while (!(await events.next()).done);
  }

  test('a_stream_ends_with_its_store_its_signal_and_its_return', async () => {
    for (const store of [await open(), await cluster.client()]) {
      const ends = [store.cluster.events(), store.cluster.events()]
      await ends[0].return()
      assert.deepEqual(await ends[0].next(), { value: undefined, done: true })
      const stop = new AbortController()
      const [stopped, returned] = [finish(store.cluster.events({ signal: stop.signal })), finish(ends[1])]
      stop.abort()
      await assert.rejects(stopped, CanceledError)
      await ends[1].return()
      await returned
      await Promise.all([finish(store.cluster.events()), store.close()])
      assert.equal((await store.cluster.events().next()).done, true)
    }
  })

  test('events_come_in_order', async () => {
    const store = await open()
    const events = store.cluster.events()
    for (const name of ['a', 'b']) await store.cluster.createBucket(name)
    const [first, second] = await Promise.all([events.next(), events.next()])
    assert.deepEqual([first.value.kind, second.value.number], ['topology_changed', first.value.number + 1])
    assert.ok(first.value.time instanceof Date && first.value.node === undefined)
    await store.close()
  })
})

test('bad_groups_and_keys_are_refused', async () => {
  for (const groups of [[0], [[7]], [['a']], [[0], [0]]]) await assert.rejects(cluster.partition(...groups), InvalidArgumentError)
  await cluster.heal()
  for (const key of ['', 7, undefined]) await assert.rejects(db.explain(key), InvalidArgumentError)
  const { replicas } = await db.explain('k')
  assert.equal(replicas[0].id, db.id)
})

test('metrics_and_status_are_plain_objects', async () => {
  for (const value of Object.values(db.metrics())) assert.equal(typeof value, 'number')
  const status = await db.cluster.status()
  assert.deepEqual(status.members.map(({ id }) => id), [db.id])
  assert.equal(typeof status.members[0].hintsPending, 'number')
  assert.deepEqual([status.members[0].phase, status.members[0].waitsFor], ['serving', ''])
  assert.equal((await db.cluster.ring()).length, status.partitions)
  const [bucket] = await db.cluster.buckets()
  assert.equal(bucket.name, 'default')
})
