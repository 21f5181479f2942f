// Types of watches, subscriptions and mirrors.

import type { Abortable, Bytes } from '../index.js'

/** The latest state of a key. */
export interface Change<V = Buffer> {
  readonly key: Buffer
  /** Undefined after a delete or an expiry. */
  readonly value: V | undefined
  /** Undefined if there is no value, and in eventual buckets. */
  readonly version: bigint | undefined
}

export interface Message<V = Buffer> {
  readonly channel: Buffer
  readonly value: V
  /** Whether messages before this one may be lost, for example because the subscriber was too slow. */
  readonly missed: boolean
}

/**
 * A watch or a subscription. `close`, `break` and the end of `using` end it. If the store is closed, a step rejects
 * with a ClosedError. A waiting step keeps the process alive.
 */
export interface Feed<T> extends AsyncIterableIterator<T>, Disposable {
  /**
   * Waits for the next item, by default without a limit. Rejects with a TimeoutError after `wait`. A step that timed
   * out or was aborted loses nothing. A value that does not fit the codec rejects only its own step.
   */
  next(o?: { wait?: number | undefined } & Abortable): Promise<IteratorResult<T, undefined>>
  /** Ends the feed and its waiting steps. Idempotent. */
  close(): void
}

/** Resolves once the feed has begun. `for await` also takes it directly. */
export interface FeedPromise<T> extends Promise<Feed<T>>, AsyncIterable<T> {}

export interface FeedOptions {
  /** Closes the feed. Its steps then reject with a CanceledError whose cause is the signal's reason. */
  signal?: AbortSignal | undefined
}

export interface WatchOptions extends FeedOptions {
  /** If the cluster is away for so long, a step rejects, and the watch continues. The default is 30 s. */
  timeout?: number | undefined
}

export interface MirrorOptions extends Abortable {
  /** Only keys with this prefix. */
  prefix?: Bytes | undefined
  /** Reads throw while `age` is greater; at least 2 s. Without it, a mirror serves old values while the cluster is away. */
  maxAge?: number | undefined
  /** The mirror fails if its keys and values need more memory. The default is 64 MiB. */
  maxBytes?: number | undefined
  /** How long the mirror may take to become complete. */
  timeout?: number | undefined
}

/**
 * A read-only map in memory that stays current. Reads never wait. All readers share the decoded values: JSON values
 * are frozen, and Buffers must not be changed. A mirror does not keep the process alive.
 */
export interface Mirror<V = Buffer> extends Iterable<[Buffer, V]>, Disposable {
  get(key: Bytes): V | undefined
  has(key: Bytes): boolean
  readonly size: number
  /** The time since the mirror was last known to be complete. */
  readonly age: number
  /** The keys in byte order. */
  keys(): IterableIterator<Buffer>
  values(): IterableIterator<V>
  entries(): IterableIterator<[Buffer, V]>
  /** Resolves once the mirror has every write that was confirmed before this call. */
  sync(o?: { timeout?: number | undefined } & Abortable): Promise<void>
  /** Ends the mirror. Reads then throw a ClosedError. Idempotent. */
  close(): void
}
