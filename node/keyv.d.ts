/// <reference types="node" />

import { EventEmitter } from 'node:events'
import type { Store } from './index.js'

/**
 * A storage adapter for Keyv 5 and 6: `new Keyv({ store: new KeyvStore(db, 'cache') })`. Keys start with the
 * namespace, and `clear` deletes all keys with this prefix. Keep Keyv's option `useKeyPrefix` enabled,
 * otherwise `clear` finds nothing.
 *
 * Create one KeyvStore for each Keyv; several can share a bucket. A KeyvStore knows only the namespace of the
 * Keyv that was created last, and `clear` uses that one.
 */
export class KeyvStore extends EventEmitter {
  /**
   * Uses a bucket of this node or client, by default `cache`. If that does not exist, it is created with a `maxBytes`
   * of 256 MiB. The caller remains responsible for closing the store.
   */
  constructor(store: Store, bucket?: string)
  opts: any
  namespace?: string | undefined
  get(key: string): Promise<any>
  getMany(keys: string[]): Promise<any[]>
  /** Stores a value. `ttl` is in milliseconds; the default is that of the bucket. */
  set(key: string, value: string, ttl?: number): Promise<void>
  has(key: string): Promise<boolean>
  /** Deletes a key. Returns whether it existed. */
  delete(key: string): Promise<boolean>
  clear(): Promise<void>
  iterator(namespace?: string): AsyncGenerator<any, void>
}
