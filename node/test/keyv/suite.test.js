// Keyv's own test suite for storage adapters, with a cluster of three nodes.

import keyvTestSuite, { keyvIteratorTests } from '@keyv/test-suite'
import Keyv from 'keyv'
import { Keyv as Keyv6 } from 'keyv6'
import * as vitest from 'vitest'
import { TestCluster } from '../../index.js'
import { KeyvStore } from '../../keyv.js'

const cluster = await TestCluster.start(3)
const client = await cluster.client()
vitest.afterAll(() => cluster.close())

/** Writes of the current test. The suite does not wait for all of them, and a late one would disturb the next test. */
const writes = []
vitest.afterEach(async () => {
  await new Promise(setImmediate)
  await Promise.allSettled(writes.splice(0))
})

class Store extends KeyvStore {}
for (const name of ['set', 'delete', 'clear']) {
  Store.prototype[name] = function (...args) {
    const write = KeyvStore.prototype[name].apply(this, args)
    writes.push(write)
    return write
  }
}

const store = () => new Store(client)
keyvTestSuite(vitest, Keyv, store)
keyvIteratorTests(vitest, Keyv, store)

vitest.test('a get that fails emits an error event of Keyv', async () => {
  await client.cluster.createBucket('torn', { kind: 'eventual', resolver: 'siblings' })
  const keyv = new Keyv({ store: new KeyvStore(client, 'torn') })
  const errors = []
  keyv.on('error', (error) => errors.push(error.code))
  await keyv.set('k', 1)
  await keyv.set('k', 2)
  vitest.expect(await keyv.get('k')).toBeUndefined()
  vitest.expect(errors).toEqual(['RINGKEEP_CONFLICT'])
})

// The suite has no release for Keyv 6.
vitest.test.for([Keyv, Keyv6])('the namespaces of a bucket stay apart (%#)', async (Cache) => {
  const [users, pages] = ['users', 'pages'].map((namespace) => new Cache({ store: store(), namespace }))
  await users.set('k', 'Ada', 600_000)
  await pages.set('k', 'Home')
  vitest.expect(await users.getMany(['k', 'other'])).toEqual(['Ada', undefined])
  vitest.expect(await Array.fromAsync(users.iterator())).toEqual([['k', 'Ada']])
  await users.clear()
  vitest.expect(await users.has('k')).toBe(false)
  vitest.expect(await pages.get('k')).toBe('Home')
  vitest.expect(await pages.delete('k')).toBe(true)
})
