// Checks that Keyv accepts the adapter's type.

import Keyv, { type KeyvStoreAdapter } from 'keyv'
import { Keyv as Keyv6 } from 'keyv6'
import { connect } from 'ringkeep'
import { KeyvStore } from 'ringkeep/keyv'

const store: KeyvStoreAdapter = new KeyvStore(await connect(), 'cache')
const cache = new Keyv<{ name: string }>({ store })
await cache.set('user', { name: 'Ada' }, 1000)
const name: string | undefined = (await cache.get('user'))?.name
void name
void new Keyv6({ store: new KeyvStore(await connect()), namespace: 'users' })
