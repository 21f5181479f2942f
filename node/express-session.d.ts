// A store for express-session, with which all replicas share the sessions.

import { type SessionData, Store as BaseStore } from 'express-session'
import type { Store } from './index.js'

export interface SessionStoreOptions {
  /** Name of a strong bucket. The default is `default`. */
  bucket?: string | undefined
  /** Start of all keys. The default is `session:`. */
  prefix?: string | undefined
  /** Milliseconds after its last request at which a session ends, unless its cookie expires. The default is a day. */
  ttl?: number | undefined
}

/** A store for express-session: `session({ store: new SessionStore(db), secret })`. A session ends with its cookie. */
export class SessionStore extends BaseStore {
  /** Uses this node or client. The caller remains responsible for closing it. */
  constructor(store: Store, o?: SessionStoreOptions)
  get(id: string, callback: (error: any, session?: SessionData | null) => void): void
  set(id: string, session: SessionData, callback?: (error?: any) => void): void
  /** Extends a session without writing it. A session that has ended does not come back. */
  touch(id: string, session: SessionData, callback?: (error?: any) => void): void
  destroy(id: string, callback?: (error?: any) => void): void
  /** Returns all sessions by their id. */
  all(callback: (error: any, sessions?: Record<string, SessionData>) => void): void
  length(callback: (error: any, length?: number) => void): void
  clear(callback?: (error?: any) => void): void
}
