'use strict'
// Tests of strong buckets: versions, counters, atomic updates, transactions and locks.

const assert = require('node:assert/strict')
const { after, before, describe, test } = require('node:test')
const { ConditionFailedError, InvalidArgumentError, connect, open } = require('..')

let db

before(async () => {
  db = await open()
  await db.ready()
  await db.cluster.createBucket('carts', { kind: 'eventual' })
})
after(() => db.close())

test('null_removes_an_optional_setting_of_a_bucket', async () => {
  const ttl = async () => (await db.cluster.buckets()).find(({ name }) => name === 'carts').ttl
  await db.cluster.alterBucket('carts', { ttl: 60_000 })
  assert.equal(await ttl(), 60_000)
  await db.cluster.alterBucket('carts', { ttl: null })
  assert.equal(await ttl(), undefined)
  await assert.rejects(db.cluster.alterBucket('carts', { n: null }), InvalidArgumentError)
})

test('a_strong_bucket_refuses_a_resolve_function', async () => {
  const resolved = db.bucket('default', { resolve: ([first]) => first })
  await assert.rejects(resolved.get('k'), /strong/)
  await assert.rejects(resolved.scan().next(), /strong/)
  assert.equal(await db.bucket('carts', { resolve: ([first]) => first }).get('nobody'), undefined)
})

describe('conditions', () => {
  test('a_failed_condition_shows_the_present_value', async () => {
    const { version } = await db.put('c', 'first', { ifAbsent: true })
    assert.equal(typeof version, 'bigint')
    assert.equal((await db.read('c')).version, version)
    await assert.rejects(db.put('c', 'second', { ifAbsent: true }), (error) => {
      assert.ok(error instanceof ConditionFailedError)
      assert.deepEqual([String(error.key), String(error.value), error.version], ['c', 'first', version])
      return true
    })
    await db.delete('c', { ifMatch: version })
    await assert.rejects(db.delete('c', { ifPresent: true }), ({ value, version }) => value === undefined && version === undefined)
  })

  test('the_version_of_an_absent_key_is_no_condition', async () => {
    const { version } = await db.read('nothing')
    assert.equal(version, undefined)
    await assert.rejects(db.put('nothing', 'v', { ifMatch: version }), /ifAbsent/)
    assert.equal(await db.get('nothing'), undefined)
  })

  test('values_of_eventual_buckets_have_no_version', async () => {
    const carts = db.bucket('carts')
    assert.equal((await carts.put('k', 'v')).version, undefined)
    assert.equal((await carts.read('k')).version, undefined)
  })
})

describe('atomic updates', () => {
  test('a_counter_is_exact_with_a_bigint', async () => {
    assert.equal(await db.incr('n'), 1)
    assert.equal(await db.incr('n', 2n ** 62n), 2n ** 62n + 1n)
    await assert.rejects(db.incr('n', 2n ** 64n), InvalidArgumentError)
  })

  test('a_json_value_takes_no_append', async () => {
    const values = db.bucket('default', { codec: 'json' })
    await values.put('j', [1])
    await assert.rejects(values.append('j', '2'), (error) => error instanceof InvalidArgumentError && /JSON/.test(error.message))
    assert.deepEqual(await values.get('j'), [1])
  })

  test('concurrent_updates_lose_nothing', async () => {
    const numbers = db.bucket('default', { codec: 'json' })
    const add = (i) => numbers.update('list', async (list = []) => [...list, i])
    await Promise.all(Array.from({ length: 10 }, (_, i) => add(i)))
    assert.deepEqual((await numbers.get('list')).sort(), [0, 1, 2, 3, 4, 5, 6, 7, 8, 9])
    assert.equal(await numbers.update('list', () => undefined), undefined)
    assert.equal(await numbers.get('list'), undefined)
  })
})

describe('transactions', () => {
  test('operations_of_a_transaction_may_overlap', async () => {
    const keys = ['{o}1', '{o}2', '{o}3']
    await db.transaction(async (t) => {
      const seen = keys.map(async (key) => {
        assert.equal(await t.get(key), undefined)
        const value = Buffer.from(key)
        t.put(key, value)
        value.fill(0)
        return String(await t.get(key))
      })
      assert.deepEqual(await Promise.all(seen), keys)
    })
    assert.deepEqual((await db.getMany(keys)).map(String), keys)
  })

  test('an_error_in_a_transaction_changes_nothing', async () => {
    const mine = new Error('mine')
    const fail = (t) => {
      t.put('{e}1', 'v')
      throw mine
    }
    await assert.rejects(db.transaction(fail), mine)
    await assert.rejects(db.transaction((t) => t.put('{e}1', 5)), InvalidArgumentError)
    assert.equal(await db.get('{e}1'), undefined)
  })

  test('a_transaction_that_has_ended_takes_no_more_writes', async () => {
    const ended = await db.transaction((t) => ({ t }))
    assert.throws(() => ended.t.put('late', 'v'), /await/)
    await assert.rejects(ended.t.get('late'), InvalidArgumentError)
  })
})

describe('locks', () => {
  test('a_lock_is_held_while_its_function_runs', async () => {
    const fences = []
    const result = await db.lock('l', { ttl: 60_000 }, async (lock) => {
      lock.check()
      await assert.rejects(db.lock('l', { wait: 0 }), ConditionFailedError)
      fences.push(lock.fence)
      return 'done'
    })
    assert.equal(result, 'done')
    const lock = await db.lock('l', { wait: 0 })
    assert.ok(lock.fence > fences[0])
    await lock.release()
    await lock.release()
    assert.throws(() => lock.check(), ConditionFailedError)
  })

  test('the_error_of_the_function_wins_over_that_of_the_release', async () => {
    const mine = new Error('mine')
    const lose = async () => {
      await db.delete('m')
      throw mine
    }
    await assert.rejects(db.lock('m', {}, lose), mine)
    await assert.rejects(db.lock('m', {}, () => db.delete('m')), ConditionFailedError)
  })
})

test('a_run_that_would_see_two_states_is_repeated_whatever_it_does_with_the_error', async () => {
  for (const react of [(error) => Promise.reject(error), () => Promise.reject(new TypeError('own')), () => 'ignored']) {
    await db.put('{s}a', 'old')
    const result = await db.transaction(async (t) => {
      const first = String(await t.get('{s}a'))
      if (first === 'old') await db.put('{s}a', 'new')
      return [first, await t.get('{s}b').catch(react)]
    })
    assert.deepEqual(result, ['new', undefined])
  }
})

describe('repeated calls', () => {
  const retry = '1-2-3-4-5'
  const calls = [
    (store, o) => store.put('r', 'v', o),
    (store, o) => store.delete('r', o),
    (store, o) => store.incr('r', 1, o),
    (store, o) => store.append('r', 'v', o),
    (store, o) => store.update('r', () => 'v', o),
    (store, o) => store.transaction(() => {}, o)
  ]

  test('a_call_that_cannot_begin_keeps_its_request', async () => {
    const closed = await open()
    await closed.close()
    const cases = [[closed, {}], [db, { timeout: 0 }], [db, { timeout: -1 }], [db, { signal: AbortSignal.abort() }]]
    for (const call of calls) {
      for (const [store, o] of cases) {
        await assert.rejects(call(store, { ...o, retry }), { maybeApplied: true, request: retry })
        await assert.rejects(call(store, o), { maybeApplied: false, request: undefined })
      }
    }
  })

  test('a_call_that_is_aborted_in_flight_keeps_its_request', async (t) => {
    const node = await open(undefined, { listen: '127.0.0.1:0', create: true })
    const client = await connect(`ringkeep://${node.address}`)
    t.after(() => client.close().then(() => node.close()))
    for (const call of calls) {
      const controller = new AbortController()
      // The client must ask its node for this bucket, so the call cannot end at once.
      const running = call(client.bucket('unknown'), { retry, signal: controller.signal })
      controller.abort()
      await assert.rejects(running, { maybeApplied: true, request: retry })
    }
  })
})
