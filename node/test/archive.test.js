'use strict'
// Tests that the archive outlives the directory of its node.

const assert = require('node:assert/strict')
const { spawnSync } = require('node:child_process')
const fs = require('node:fs')
const os = require('node:os')
const path = require('node:path')
const { test } = require('node:test')
const { pathToFileURL } = require('node:url')
const { open } = require('..')

const timeout = 120_000

test('a_node_that_has_lost_its_directory_returns_with_all_kinds_of_data', async (t) => {
  const dir = fs.mkdtempSync(path.join(os.tmpdir(), 'ringkeep-archive-'))
  let db
  t.after(async () => {
    await db?.close()
    fs.rmSync(dir, { recursive: true, force: true })
  })
  async function start() {
    const archive = pathToFileURL(path.join(dir, 'archive')).href
    db = await open(path.join(dir, 'data'), { partitions: 4, config: { archive, timeout_ms: 60_000 } })
    await db.ready({ timeout })
  }
  async function nextFence() {
    const lock = await db.lock('report')
    await lock.release()
    return lock.fence
  }

  await start()
  await db.cluster.createBucket('carts', { kind: 'eventual', resolver: 'siblings' })
  await db.put('session', 'Ada', { ttl: 3_600_000 })
  const { expires } = await db.read('session')
  await db.queue('mail').push('first')
  const fence = await nextFence()
  await db.cluster.waitArchived({ timeout, since: new Date() })
  await assert.rejects(db.cluster.waitArchived({ since: Date.now() * 1000 }), /future/)
  assert.equal(typeof (await db.cluster.status()).archiveLag, 'number')
  // Only `close` archives these.
  await db.queue('mail').push('second')
  for (const item of ['milk', 'bread']) await db.bucket('carts').put('ada', item)
  await db.close({ timeout })
  fs.rmSync(path.join(dir, 'data'), { recursive: true })

  await start()
  assert.equal(String(await db.get('session')), 'Ada')
  assert.deepEqual((await db.read('session')).expires, expires)
  assert.deepEqual((await db.bucket('carts').read('ada')).siblings.map(String).sort(), ['bread', 'milk'])
  for (const value of ['first', 'second']) {
    const job = await db.queue('mail').claim()
    assert.equal(String(job.value), value)
    await job.done()
  }
  assert.ok((await nextFence()) > fence)
})

/** Runs a script in which `start` opens a node with an archive. */
function run(t, script, closeMs) {
  const cwd = fs.mkdtempSync(path.join(os.tmpdir(), 'ringkeep-archive-'))
  t.after(() => fs.rmSync(cwd, { recursive: true, force: true }))
  const archive = pathToFileURL(path.join(cwd, 'archive')).href
  const prelude = `async function start() {
      const db = await require(${JSON.stringify(path.join(__dirname, '..'))}).fromEnv('data')
      await db.ready()
      await db.cluster.waitArchived()
      return db
    }\n`
  fs.writeFileSync(path.join(cwd, 'main.js'), prelude + script)
  const env = { ...process.env, RINGKEEP_ARCHIVE: archive, RINGKEEP_PARTITIONS: '4', RINGKEEP_TIMEOUTS_CLOSE_MS: String(closeMs) }
  return { archive, ...spawnSync(process.execPath, ['main.js'], { cwd, env, timeout, killSignal: 'SIGKILL', encoding: 'utf8' }) }
}

const onUnix = { skip: process.platform === 'win32' }

async function signalWorker (t, signal, code) {
  const script = `const { Worker, isMainThread } = require('node:worker_threads')
    if (isMainThread) new Worker(__filename).on('message', () => process.kill(process.pid, '${signal}'))
    else start().then((db) => db.put('last', 'value')).then(() => require('node:worker_threads').parentPort.postMessage(0))
    setInterval(() => {}, 1000)`
  const { archive, status, signal: fatal, stderr } = run(t, script, 60_000)
  assert.ok(status === code || fatal === signal, stderr)
  const db = await open()
  t.after(() => db.close())
  await (await db.cluster.restore(archive)).done()
  assert.equal(String(await db.get('last')), 'value')
}

test('sigterm_archives_the_store_of_a_worker_thread', onUnix, (t) => signalWorker(t, 'SIGTERM', 143))
test('sigint_archives_the_store_of_a_worker_thread', onUnix, (t) => signalWorker(t, 'SIGINT', 130))

function failAtTheExit(t, end, condition = '') {
  const script = `${condition} start().then((db) => {
      require('node:fs').renameSync('archive', 'moved')
      require('node:fs').writeFileSync('archive', '')
      return db.put('last', 'value')
    }).then(() => { ${end} })`
  const { status, stderr } = run(t, script, 2_000)
  assert.equal(status, 1, stderr)
  assert.match(stderr, /without archiving/)
}

test('a_close_that_fails_at_the_exit_changes_the_exit_code', onUnix, (t) => failAtTheExit(t, ''))
const terminate = (id) => `setInterval(() => {}, 1000); process.kill(${id})`
test('a_close_that_fails_at_sigterm_changes_the_exit_code', onUnix, (t) => failAtTheExit(t, terminate('process.pid')))

test('no_listener_for_exit_hides_a_close_that_fails', onUnix, (t) => {
  failAtTheExit(t, `process.on('exit', () => { process.exitCode = 0 })`)
  failAtTheExit(t, '', `process.on('exit', (code) => process.exit(code));`)
})

test('a_close_that_fails_in_a_worker_thread_changes_the_exit_code', onUnix, (t) => {
  failAtTheExit(t, '', `const { Worker, isMainThread } = require('node:worker_threads'); if (isMainThread) new Worker(__filename); else`)
})

test('a_close_that_fails_in_a_worker_of_a_cluster_changes_the_exit_code_of_its_primary', onUnix, (t) => {
  const load = `require(${JSON.stringify(path.join(__dirname, '..'))})`
  failAtTheExit(t, terminate('process.ppid'), `${load}; const cluster = require('node:cluster'); if (cluster.isPrimary) cluster.fork(); else`)
})
