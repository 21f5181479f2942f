'use strict'
// Tests of processes and threads: what keeps them alive, and exits while operations are running.

const assert = require('node:assert/strict')
const { execFile } = require('node:child_process')
const fs = require('node:fs')
const os = require('node:os')
const path = require('node:path')
const { describe, test } = require('node:test')
const { promisify } = require('node:util')
const { Worker } = require('node:worker_threads')
const { open } = require('..')

const MODULE = JSON.stringify(path.join(__dirname, '..'))
const TIMES = Number(process.env.RINGKEEP_LIFECYCLE_TIMES ?? 20)
/** Time limit of a process. Far longer than necessary, because the machine may be slow. */
const PATIENCE_MS = 120_000

/** Runs a script in a separate process. It can use `open`, `connect`, `TestCluster` and `dir`. */
async function run(script, { dir = '', logs = '' } = {}) {
  const code = `const { open, connect, TestCluster } = require(${MODULE}); const dir = ${JSON.stringify(dir)};
    (async () => { ${script} })()`
  const { stdout, stderr } = await promisify(execFile)(process.execPath, ['-e', code], { timeout: PATIENCE_MS })
  assert.equal(stderr, logs)
  return stdout.trim()
}

/**
 * Runs a script in a worker thread, which is returned. It can use `open`, `TestCluster`, `parentPort` and
 * `dir`.
 */
function work(script, workerData = '') {
  const code = `const { open, TestCluster } = require(${MODULE}); const { parentPort, workerData: dir } = require('node:worker_threads');
    (async () => { ${script} })()`
  return new Worker(code, { eval: true, workerData })
}

function ended(worker) {
  return new Promise((resolve, reject) => worker.once('error', reject).once('exit', resolve))
}

function temporary(t) {
  const dir = fs.mkdtempSync(path.join(os.tmpdir(), 'ringkeep-lifecycle-'))
  t.after(() => fs.rmSync(dir, { recursive: true, force: true }))
  return dir
}

describe('process lifetime', () => {
  test('a_node_without_a_port_lets_the_process_exit', async () => {
    assert.equal(await run(`const db = await open(); await db.put('k', 'v'); console.log('done')`), 'done')
  })

  test('a_running_operation_keeps_the_process_alive', async () => {
    const script = `const cluster = await TestCluster.start(3); const kv = await cluster.client()
      await Promise.all(Array.from({ length: 100 }, (_, i) => kv.put('k' + i, 'v')))
      console.log(String(await kv.get('k99')))`
    assert.equal(await run(script), 'v')
  })

  test('only_a_waiting_step_of_a_feed_keeps_the_process_alive', async () => {
    const script = `const db = await open(); const messages = await db.subscribe('c'); await db.queue('q').push('v')
      globalThis.idle = [messages, await db.mirror(), await db.watch('k'), await db.queue('q').claim()]
      setTimeout(() => db.publish('c', 'late'), 50).unref()
      console.log(String((await messages.next()).value.value))`
    assert.equal(await run(script), 'late')
  })

  test('a_listening_node_keeps_the_process_alive_until_it_is_closed', async () => {
    const listening = `const db = await open(undefined, { listen: '127.0.0.1:0', create: true })`
    await assert.rejects(
      promisify(execFile)(process.execPath, ['-e', `const { open } = require(${MODULE}); (async () => { ${listening} })()`], { timeout: 2000 }),
      { killed: true }
    )
    assert.equal(await run(`${listening}; console.log('open'); await db.close()`), 'open')
    assert.equal(await run(`${listening}; db.unref(); console.log('open')`), 'open')
  })
})

describe('the end of a process', () => {
  test('exit_with_operations_under_way_is_clean', async (t) => {
    const dir = temporary(t)
    const script = `const cluster = await TestCluster.start(3); const kv = await cluster.client()
      const db = await open(dir, { durability: 'sync' })
      for (let i = 0; i < 200; i++) { kv.put('k' + i, 'v').catch(() => {}); db.put('k' + i, 'v').catch(() => {}) }
      setTimeout(() => process.exit(0), Math.random() * 5)`
    for (let i = 0; i < TIMES; i++) assert.equal(await run(script, { dir }), '')
  })

  test('exit_closes_an_ephemeral_node', async (t) => {
    // Only `close` releases the lock before its ttl, so that the next process gets it.
    const script = `const db = await open(dir, { config: { ephemeral: true, timeout_ms: 60000, timeouts: { close_ms: 60000 } } })
      await db.ready(); globalThis.held = await db.lock('k', { ttl: 3600000, wait: 0 })`
    const dir = temporary(t)
    const logs = 'WARNING ringkeep: this ephemeral node has no seeds, so it is a cluster of its own\n'
    for (const end of ['process.exit(0)', '', '']) await run(`${script}; ${end}`, { dir, logs })
  })

  test('acknowledged_writes_survive_exit', async (t) => {
    const dir = temporary(t)
    await run(`const db = await open(dir); await db.put('k', 'v'); process.exit(0)`, { dir })
    assert.equal(await run(`const db = await open(dir); console.log(String(await db.get('k')))`, { dir }), 'v')
  })
})

describe('fromEnv', () => {
  test('the_variables_make_a_shared_node_or_a_client', async (t) => {
    const script = `const { fromEnv } = require(${MODULE}); const secret = '0123456789abcdef'.repeat(2)
      Object.assign(process.env, { RINGKEEP_SECRET: secret, RINGKEEP_TIMEOUT_MS: 60000, RINGKEEP_LISTEN: '127.0.0.1:0', RINGKEEP_CREATE: true })
      const stores = [await fromEnv(dir), await fromEnv(dir)]
      process.env.RINGKEEP_CONNECT = 'ringkeep://' + stores[0].address
      stores.push(await fromEnv(dir), await connect(process.env.RINGKEEP_CONNECT, { secret, timeout: 60000 }))
      for (const db of stores) console.log(db.constructor.name, await db.incr('visits'))
      for (const db of stores.reverse()) await db.close()`
    assert.equal(await run(script, { dir: temporary(t) }), 'Node 1\nNode 2\nClient 3\nClient 4')
  })

  test('a_worker_thread_has_its_own_variables', async () => {
    const worker = work(`process.env.RINGKEEP_SEED = 'app.internal:7400'; await require(${MODULE}).fromEnv()`)
    await assert.rejects(ended(worker), /Did you mean RINGKEEP_SEEDS/)
  })
})

describe('worker threads', () => {
  test('a_worker_has_its_own_stores', async () => {
    const worker = work(`const db = await open(); await db.put('k', 'v'); parentPort.postMessage(String(await db.get('k')))`)
    const [message, code] = await Promise.all([new Promise((resolve) => worker.once('message', resolve)), ended(worker)])
    assert.deepEqual([message, code], ['v', 0])
  })

  test('a_worker_that_exits_gives_its_directory_back', async (t) => {
    const dir = temporary(t)
    assert.equal(await ended(work(`const db = await open(dir); await db.put('k', 'v'); process.exit(3)`, dir)), 3)
    const db = await open(dir)
    assert.equal(String(await db.get('k')), 'v')
    await db.close()
  })

  test('a_worker_that_ends_with_operations_under_way_ends_cleanly', async () => {
    const script = `const cluster = await TestCluster.start(3); const kv = await cluster.client()
      for (let i = 0; i < 500; i++) kv.put('k' + i, 'v').catch(() => {})
      parentPort.postMessage('under way')`
    for (let i = 0; i < TIMES; i++) {
      const worker = work(i % 2 ? script : `${script}; process.exit(0)`)
      const end = ended(worker)
      await new Promise((resolve) => worker.once('message', resolve).once('exit', resolve))
      if (i % 2) await worker.terminate()
      await end
    }
  })

  test('the_module_may_be_loaded_in_workers_alone', async () => {
    const worker = `const { open } = require(${MODULE}); open().then(async (db) => { await db.put('k', 'v'); process.exit(0) })`
    const script = `const { Worker } = require('node:worker_threads'); let left = 5
      const next = () => left-- && new Worker(${JSON.stringify(worker)}, { eval: true }).once('exit', next); next()`
    const { stderr } = await promisify(execFile)(process.execPath, ['-e', script], { timeout: PATIENCE_MS })
    assert.equal(stderr, '')
  })
})

test('without_its_compiled_part_the_module_says_what_to_run', async (t) => {
  const dir = temporary(t)
  fs.cpSync(path.join(__dirname, '..', 'lib'), path.join(dir, 'lib'), { recursive: true })
  fs.copyFileSync(path.join(__dirname, '..', 'index.js'), path.join(dir, 'index.js'))
  assert.throws(() => require(dir), /make build/)
})
