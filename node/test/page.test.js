'use strict'
// Tests of the web page and the Redis port of a node opened from JavaScript.

const assert = require('node:assert/strict')
const net = require('node:net')
const { test } = require('node:test')
const { open } = require('..')

/** Returns a free port below 32768. The system may give a higher one to another test at any moment. */
async function freePort() {
  for (;;) {
    const port = 10_000 + Math.floor(Math.random() * 22_768)
    const socket = net.connect(port, '127.0.0.1')
    const used = await new Promise((resolve) => socket.once('connect', () => resolve(true)).once('error', () => resolve(false)))
    socket.destroy()
    if (!used) return port
  }
}

test('a_node_serves_its_page_until_it_is_closed', async () => {
  const admin = `127.0.0.1:${await freePort()}`
  const node = await open(undefined, { admin })
  try {
    const answers = await Promise.all(['/', '/ready', '/metrics'].map((path) => fetch(`http://${admin}${path}`)))
    assert.deepEqual(answers.map(({ status }) => status), [200, 200, 200])
    await assert.rejects(open(undefined, { admin }), /admin: cannot listen on/)
  } finally {
    await node.close()
  }
  await assert.rejects(fetch(`http://${admin}/health`))
})

test('a_node_serves_redis_clients', async () => {
  const port = await freePort()
  const node = await open(undefined, { redis: { listen: `127.0.0.1:${port}` } })
  try {
    const socket = net.connect(port, '127.0.0.1')
    socket.write('SET k v\r\nQUIT\r\n')
    assert.equal((await socket.toArray()).join(''), '+OK\r\n+OK\r\n')
    assert.equal(String(await node.bucket('redis0').get('k')), 'v')
  } finally {
    await node.close()
  }
})
