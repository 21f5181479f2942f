// Tests ioredis with the Redis gateway: one node, and a cluster of two.
'use strict'

const assert = require('node:assert')
const test = require('node:test')
const Redis = require('ioredis')

const at = (address) => {
  const [host, port] = address.split(':')
  return { host, port: Number(port) }
}
const GATEWAY = at(process.env.GATEWAY)
const OTHER = at(process.env.OTHER_GATEWAY)

test('strings, expiry, scans and pipelines', async () => {
  const client = new Redis({ ...GATEWAY, maxRetriesPerRequest: 0 })
  try {
    assert.strictEqual(await client.set('io:a', 'ä', 'EX', 100), 'OK')
    assert.strictEqual(await client.get('io:a'), 'ä')
    assert.ok((await client.ttl('io:a')) > 90)
    assert.deepStrictEqual(await client.mget('io:a', 'io:x'), ['ä', null])
    const values = Array.from({ length: 100 }, (_, number) => client.set(`io:${number}`, number))
    await Promise.all(values)
    const found = []
    for await (const keys of client.scanStream({ match: 'io:*', count: 10 })) found.push(...keys)
    assert.strictEqual(new Set(found).size, 101)
    const replies = await client.pipeline().set('io:a', 1).get('io:a').del(...found).get('io:a').exec()
    assert.deepStrictEqual(replies, [[null, 'OK'], [null, '1'], [null, 101], [null, null]])
    const counts = Array.from({ length: 50 }, () => client.multi().incr('io:{n}a').incrby('io:{n}b', 2).exec())
    assert.deepStrictEqual((await Promise.all(counts)).at(-1), [[null, 50], [null, 100]])
    assert.strictEqual(await client.del('io:{n}a', 'io:{n}b'), 2)
    await assert.rejects(client.pfadd('io:a', 'x'), /unknown command 'pfadd'/)
  } finally {
    client.disconnect()
  }
})

test('a client finds both nodes of a cluster', async () => {
  const cluster = new Redis.Cluster([GATEWAY], { scaleReads: 'all', clusterRetryStrategy: null, slotsRefreshTimeout: 60_000 })
  try {
    for (let number = 0; number < 50; number++) await cluster.set(`io:c${number}`, number)
    const ports = cluster.nodes('master').map((node) => node.options.port)
    assert.deepStrictEqual(ports.sort(), [GATEWAY.port, OTHER.port].sort())
    for (let number = 0; number < 50; number++) {
      assert.strictEqual(await cluster.get(`io:c${number}`), String(number))
      assert.strictEqual(await cluster.del(`io:c${number}`), 1)
    }
  } finally {
    cluster.disconnect()
  }
})
