// An adapter for Socket.IO, which passes events to the sockets of all replicas.

import type { Adapter, ClusterAdapterOptions } from 'socket.io-adapter'
import type { Store } from './index.js'

export interface AdapterOptions extends ClusterAdapterOptions {
  /** Name of the bucket. The default is `default`. */
  bucket?: string | undefined
  /** Start of the channels, of which each namespace has one. The default is `socket.io:`. */
  prefix?: string | undefined
  /** Is told when this server fails to send packets to the others, or misses theirs. The default emits a warning. */
  onError?: ((error: Error) => void) | undefined
}

/**
 * Returns an adapter for Socket.IO: `new Server(http, { adapter: createAdapter(db) })`. Broadcasts, acknowledgements,
 * `fetchSockets` and `serverSideEmit` then reach all replicas. A packet arrives at most once, so connection state
 * recovery is not supported. Close the server before the store.
 */
export function createAdapter(store: Store, o?: AdapterOptions): (namespace: any) => Adapter
