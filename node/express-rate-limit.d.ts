// A store for express-rate-limit, with which all replicas share one count for each client.

import type { Store } from './index.js'

export interface RateLimitStoreOptions {
  /** Name of a strong bucket. The default is `default`. */
  bucket?: string | undefined
  /** Start of all keys. Give each limiter its own. The default is `rate-limit:`. */
  prefix?: string | undefined
}

/** The requests of one client in its window. */
export interface Hits {
  totalHits: number
  resetTime: Date | undefined
}

/**
 * A store for express-rate-limit: `rateLimit({ store: new RateLimitStore(db), limit: 100 })`. All replicas share one
 * count for each client. Its window begins with its first request.
 */
export class RateLimitStore {
  /** Uses this node or client. The caller remains responsible for closing it. */
  constructor(store: Store, o?: RateLimitStoreOptions)
  prefix: string
  init(options: { windowMs: number }): void
  get(key: string): Promise<Hits | undefined>
  increment(key: string): Promise<Hits>
  decrement(key: string): Promise<void>
  resetKey(key: string): Promise<void>
  resetAll(): Promise<void>
}
