'use strict'
// Tests that the archive outlives the directory of its node.

const assert = require('node:assert/strict')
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
  await db.cluster.waitArchived({ timeout })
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
