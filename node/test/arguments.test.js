'use strict'
// Tests of arguments and results at the edges: reused buffers, other realms, URLs, secrets and JSON.

const assert = require('node:assert/strict')
const { execFile } = require('node:child_process')
const fs = require('node:fs')
const os = require('node:os')
const path = require('node:path')
const { after, before, test } = require('node:test')
const { pathToFileURL } = require('node:url')
const { inspect, promisify } = require('node:util')
const vm = require('node:vm')
const { TestCluster, connect, open } = require('..')
const { KeyvStore } = require('../keyv.js')

let db
let dir

before(async () => {
  dir = fs.mkdtempSync(path.join(os.tmpdir(), 'ringkeep-'))
  process.chdir(dir)
  db = await open()
  await db.cluster.createBucket('carts', { kind: 'eventual', resolver: 'siblings' })
})
after(async () => {
  await db.close()
  fs.rmSync(dir, { recursive: true })
})

/** Returns the error of a promise that must fail. */
const errorOf = (promise) => promise.then(() => assert.fail('no error'), (error) => error)

test('each_item_of_an_iterator_is_copied_before_the_next_one', async () => {
  const buffer = Buffer.alloc(2)
  function* keys(prefix) {
    for (const digit of '123') yield (buffer.write(prefix + digit), buffer)
  }
  await db.putMany((function* () { for (const key of keys('a')) yield [key, key] })())
  await db.putMany((async function* () { for (const key of keys('b')) yield [key, key] })())
  for (const prefix of 'ab') assert.deepEqual((await db.getMany(keys(prefix))).map(String), [1, 2, 3].map((n) => prefix + n))
  const { errors } = await errorOf(db.putMany((function* () { for (const key of keys('a')) yield [key, ''] })(), { ifAbsent: true }))
  assert.deepEqual([...errors.keys()].map(String), ['a1', 'a2', 'a3'])
})

test('a_call_has_copied_its_arguments_when_it_returns', async () => {
  const [key, carts, json] = [Buffer.from('u'), db.bucket('carts'), db.bucket('default', { codec: 'json' })]
  const options = { ttl: 600_000 }
  // More items than one batch has.
  const last = { state: 'given' }
  const items = [...Array.from({ length: 8192 }, (_, i) => [`{many}${i}`, i]), ['{many}last', last]]
  const calls = [db.update(key, () => 'v', options), carts.merge(key, () => 'v', options), json.putMany(items, { timeout: 600_000 })]
  key.write('x')
  last.state = 'changed'
  delete options.ttl
  await Promise.all(calls)
  for (const bucket of [db, carts]) assert.ok((await bucket.read('u')).expires[0] instanceof Date)
  assert.deepEqual(await json.get('{many}last'), { state: 'given' })
})

test('the_values_in_an_error_are_decoded_by_the_codec', async () => {
  const [json, carts] = ['default', 'carts'].map((name) => db.bucket(name, { codec: 'json' }))
  await json.put('order', { state: 'done' })
  assert.deepEqual((await errorOf(json.put('order', 1, { ifAbsent: true }))).value, { state: 'done' })
  assert.deepEqual((await errorOf(json.delete('order', { ifMatch: 1n }))).value, { state: 'done' })
  const { errors } = await errorOf(json.putMany([['order', 1]], { ifAbsent: true }))
  assert.deepEqual(errors.get('order').value, { state: 'done' })
  await db.put('order', '{')
  assert.deepEqual((await errorOf(json.put('order', 1, { ifAbsent: true }))).value, Buffer.from('{'))
  for (const item of [1, 2]) await carts.put('both', [item])
  assert.deepEqual((await errorOf(carts.get('both'))).siblings, [[1], [2]])
  const entry = await carts.read('both')
  assert.throws(() => entry.value, { siblings: [[1], [2]] })
})

test('a_function_whose_steps_would_never_run_is_refused', async () => {
  const [json, carts] = ['default', 'carts'].map((name) => db.bucket(name, { codec: 'json' }))
  for (const fn of [function* () {}, async function* () {}]) {
    for (const call of [() => json.transaction(fn), () => json.update('g', fn), () => carts.merge('g', fn), () => db.lock('g', {}, fn)]) {
      await assert.rejects(call, { code: 'RINGKEEP_INVALID_ARGUMENT', message: /generator/ })
    }
  }
  await assert.rejects(json.put('g', Promise.resolve(1)), /promise/)
  assert.equal(await json.get('g'), undefined)
  for (const item of 'ab') await carts.put('async', item)
  await assert.rejects(db.bucket('carts', { resolve: async ([first]) => first }).getMany(['async']), /promise/)
})

test('a_text_of_any_length_arrives_whole', async () => {
  for (const last of ['x', 'ü', '€', '😀']) {
    for (let length = 245; length < 262; length++) {
      const text = 'a'.repeat(length) + last
      await db.put(text, text)
      assert.equal(String(await db.get(Buffer.from(text))), text)
    }
  }
})

test('bytes_of_another_realm_are_accepted', async () => {
  const bytes = vm.runInNewContext('new Uint8Array([114])')
  await db.put(bytes, bytes)
  await db.putMany(vm.runInNewContext('new Map([[new Uint8Array([115]), new Uint8Array([116])]])'))
  assert.deepEqual((await db.getMany([bytes, 's'])).map(String), ['r', 't'])
})

test('a_file_url_is_a_path_and_other_urls_are_refused', async () => {
  const node = await open(pathToFileURL(path.join(dir, 'data')).href)
  await (await node.cluster.backup(pathToFileURL(path.join(dir, 'backup')).href)).done()
  for (const url of ['s3://x/y', new URL('s3://x/y')]) {
    for (const call of [() => open(url), () => TestCluster.start(1, { path: url })]) {
      await assert.rejects(call, { code: 'RINGKEEP_INVALID_ARGUMENT', message: /is a URL/ })
    }
  }
  await node.close()
  assert.deepEqual(fs.readdirSync(dir).sort(), ['backup', 'data'])
})

test('results_with_a_version_can_be_written_as_json', async () => {
  const json = (value) => JSON.parse(JSON.stringify(value))
  const receipt = await db.put('versioned', 'v')
  for (const result of [receipt, await db.read('versioned'), await errorOf(db.put('versioned', 'w', { ifAbsent: true }))]) {
    assert.equal(BigInt(json(result).version), receipt.version)
  }
  await db.lock('fenced', {}, (lock) => assert.equal(BigInt(json(lock).fence), lock.fence))
})

test('no_error_shows_a_secret_that_was_given_in_the_wrong_place', async () => {
  const token = '0123456789abcdef'.repeat(4)
  for (const secret of [token, `-----BEGIN KEY-----\n${token.slice(0, 16)}\n-----END KEY-----\n`]) {
    const tls = { ca: secret, cert: secret, key: secret }
    const calls = [{ config: secret }, { tls, listen: '127.0.0.1:0' }, { location: secret }].map((o) => () => open(undefined, o))
    for (const call of [...calls, () => connect(secret), () => connect(undefined, { tls })]) {
      assert.doesNotMatch(inspect(await errorOf(call())), /0123456789abcdef/)
    }
  }
})

test('only_one_of_two_deletes_through_keyv_finds_the_key', async () => {
  const store = new KeyvStore(db)
  await store.set('once', 'v')
  assert.deepEqual((await Promise.all([store.delete('once'), store.delete('once')])).sort(), [false, true])
})

test('a_test_cluster_runs_as_long_as_one_of_its_handles_is_in_use', async () => {
  const script = `const { TestCluster } = require(${JSON.stringify(path.join(__dirname, '..'))})
    ;(async () => {
      for (const take of [(cluster) => cluster.client(), (cluster) => cluster.nodes[0].bucket('default')]) {
        let collected = false
        const registry = new FinalizationRegistry(() => (collected = true))
        const handle = await TestCluster.start(3).then((cluster) => (registry.register(cluster), take(cluster)))
        while (!collected) await (gc(), new Promise(setImmediate))
        await new Promise(setImmediate)
        await handle.put('k', 'v', { timeout: 60_000 })
        registry.unregister(handle)
      }
    })()`
  await promisify(execFile)(process.execPath, ['--expose-gc', '-e', script], { timeout: 240_000 })
})

test('the_function_of_update_or_merge_may_reuse_its_result', async () => {
  const [buffer, object, ids] = [Buffer.alloc(1), {}, Array.from({ length: 50 }, (_, i) => i)]
  const codecs = [
    ['bytes', (i) => buffer.fill(i), (i) => Buffer.of(i)],
    ['json', (i) => Object.assign(object, { i }), (i) => ({ i })]
  ]
  for (const [name, call] of [['default', 'update'], ['carts', 'merge']]) {
    for (const [codec, reused, fresh] of codecs) {
      const [bucket, keys] = [db.bucket(name, { codec }), ids.map((i) => `reused:${codec}:${i}`)]
      const results = await Promise.all(ids.map((i) => bucket[call](keys[i], () => reused(i), { timeout: 60_000 })))
      assert.deepEqual(await bucket.getMany(keys), ids.map(fresh))
      assert.deepEqual(results, ids.map(fresh))
    }
  }
})
