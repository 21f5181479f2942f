'use strict'
// Tests the process of a replica: it hands over its data without any code for that in the application.

const assert = require('node:assert/strict')
const { spawn } = require('node:child_process')
const { once } = require('node:events')
const fs = require('node:fs')
const os = require('node:os')
const path = require('node:path')
const { describe, test } = require('node:test')
const { setTimeout: sleep } = require('node:timers/promises')
const { open } = require('..')

const PATIENCE_MS = 120_000
const PRELUDE = `const { fromEnv, logTo } = require(${JSON.stringify(path.join(__dirname, '..'))})
  const serve = () => fromEnv('data').then((db) => db.ready()).then(() => console.log('serving'))\n`

/** Starts a member in this process, and a replica with this script in another. */
async function start(t, script, variables = {}) {
  const cwd = fs.mkdtempSync(path.join(os.tmpdir(), 'ringkeep-'))
  const config = { remove_after_ms: 3_600_000, probation_ms: 3_600_000, timeout_ms: 60_000 }
  const first = await open(path.join(cwd, 'first'), { listen: '127.0.0.1:0', create: true, partitions: 8, config })
  await first.put('key', 'value')
  fs.writeFileSync(path.join(cwd, 'server.js'), PRELUDE + script)
  const env = {
    RINGKEEP_SEEDS: first.address,
    RINGKEEP_LISTEN: '127.0.0.1:0',
    RINGKEEP_EPHEMERAL: 'true',
    RINGKEEP_ARCHIVE: 'none',
    RINGKEEP_PROBATION_MS: '0',
    RINGKEEP_TIMEOUT_MS: '60000',
    RINGKEEP_TIMEOUTS_CLOSE_MS: '60000',
    ...variables
  }
  const child = spawn(process.execPath, ['server.js'], { cwd, env, timeout: PATIENCE_MS, killSignal: 'SIGKILL' })
  const ended = once(child, 'exit')
  t.after(async () => {
    child.kill('SIGKILL')
    await Promise.all([ended, first.close()])
    fs.rmSync(cwd, { recursive: true, maxRetries: 10 })
  })
  let log = ''
  for (const stream of [child.stdout, child.stderr]) stream.on('data', (text) => (log += text))

  async function untilLogged(text) {
    const deadline = Date.now() + PATIENCE_MS
    while (!log.includes(text)) {
      assert.ok(Date.now() < deadline, log)
      await sleep(50)
    }
  }

  async function assertHandsOver(signal, code) {
    assert.equal((await first.cluster.status()).members.length, 2)
    child.kill(signal)
    assert.deepEqual(await ended, [code, null], log)
    assert.equal((await first.cluster.status()).members.length, 1)
    assert.doesNotMatch(log, /WARNING|ERROR/)
  }
  return { first, child, ended, untilLogged, assertHandsOver }
}

describe('a replica', { concurrency: true }, () => {
  test('sigterm_and_sigint_hand_over', async (t) => {
    for (const [signal, code] of Object.entries({ SIGTERM: 143, SIGINT: 130 })) {
      const replica = await start(t, 'serve(); setInterval(() => {}, 1000)')
      await replica.untilLogged('serving')
      await replica.assertHandsOver(signal, code)
    }
  })

  test('the_first_open_within_a_request_is_refused', async (t) => {
    const script = `const http = require('node:http')
      const server = http.createServer(serve).listen(0, '127.0.0.1', () => http.get({ host: '127.0.0.1', port: server.address().port }))`
    const replica = await start(t, script)
    await replica.untilLogged('listens before it has opened its store')
  })

  test('the_first_open_of_a_cluster_worker_that_listens_is_refused', async (t) => {
    const script = `const cluster = require('node:cluster')
      if (cluster.isPrimary) cluster.fork()
      else require('node:http').createServer().listen(0, '127.0.0.1', () => setImmediate(serve))`
    const replica = await start(t, script)
    await replica.untilLogged('listens before it has opened its store')
  })

  test('a_server_that_does_not_await_its_open_answers_with_503_until_then', async (t) => {
    const script = `const http = require('node:http')
      const probe = () => new Promise((resolve) => http.get({ host: '127.0.0.1', port: server.address().port }, resolve))
      const server = http.createServer((_, response) => response.end())
      const canceled = new AbortController()
      const seeds = process.env.RINGKEEP_SEEDS
      process.env.RINGKEEP_SEEDS = '127.0.0.1:1'
      const opening = fromEnv('stuck', { signal: canceled.signal }).catch(() => {})
      server.listen(0, '127.0.0.1', async () => {
        const early = await probe()
        canceled.abort()
        process.env.RINGKEEP_SEEDS = seeds
        await opening.then(serve)
        console.log('statuses', early.statusCode, (await probe()).statusCode)
      })`
    const replica = await start(t, script)
    await replica.untilLogged('statuses 503 200')
  })

  test('a_handler_that_only_closes_its_server_ends_the_process', async (t) => {
    const script = `const server = require('node:net').createServer()
      process.once('SIGTERM', () => setTimeout(() => server.close(), 100)); serve().then(() => server.listen(0, '127.0.0.1'))`
    const replica = await start(t, script)
    await replica.untilLogged('serving')
    await replica.assertHandsOver('SIGTERM', 0)
  })

  test('the_primary_of_a_cluster_waits_for_the_handover_of_its_workers', async (t) => {
    const script = `const cluster = require('node:cluster')
      if (cluster.isPrimary) { cluster.fork(); cluster.fork(); cluster.on('exit', () => cluster.fork()) } else serve()`
    const replica = await start(t, script)
    await replica.untilLogged('serving\nserving')
    await replica.assertHandsOver('SIGTERM', 143)
  })

  test('from_env_logs_its_wait_and_sigterm_ends_it', async (t) => {
    const replica = await start(t, 'serve()', { RINGKEEP_SEEDS: '127.0.0.1:1' })
    await replica.untilLogged('INFO ringkeep: this node does not belong to a cluster yet')
    replica.child.kill()
    assert.deepEqual(await replica.ended, [143, null])
  })

  test('a_handler_that_waits_for_a_stream_does_not_delay_the_handover', async (t) => {
    const replica = await start(t, `process.on('SIGTERM', () => setInterval(() => {}, 1000)); serve()`)
    await replica.untilLogged('serving')
    replica.child.kill()
    while ((await replica.first.cluster.status()).members.length > 1) {
      assert.equal(replica.child.exitCode ?? replica.child.signalCode, null)
      await sleep(50)
    }
  })

  test('the_wait_can_be_aborted_or_turned_off', async (t) => {
    const script = `fromEnv('data', { signal: AbortSignal.timeout(1000) })
      .catch(() => fromEnv('data', { waitForReady: false })).then((db) => db.close())`
    const replica = await start(t, script, { RINGKEEP_SEEDS: '127.0.0.1:1' })
    assert.deepEqual(await replica.ended, [0, null])
  })

  test('a_failed_handover_at_the_exit_goes_to_standard_error', async (t) => {
    const replica = await start(t, 'logTo(() => {}); serve()')
    await replica.untilLogged('serving')
    await replica.first.close()
    replica.child.kill()
    await replica.untilLogged('ERROR ringkeep: this node closes without having handed over')
  })
})
