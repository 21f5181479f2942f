// Types of strong buckets: transactions and locks.

import type { Abortable, Bytes, Input } from '../index.js'

export interface TransactionOptions extends Abortable {
  /** Timeout of the operation, including all runs of its function. */
  timeout?: number | undefined
}

/** Options of a `transaction` that may repeat an earlier one. */
export interface RetryOptions extends TransactionOptions {
  /** Repeats the call that failed with an error with this `request`, without applying it twice, as for `put`. */
  retry?: string | undefined
}

/** Options of `update`. */
export interface AtomicOptions extends TransactionOptions {
  /**
   * Time to live. 0 means that the value never expires, even if the bucket has a TTL. `incr` and `append` keep the
   * expiry of an existing value. So does `update`, unless this is given.
   */
  ttl?: number | undefined
}

/** Options of `incr` and `append`, and of an `update` that may repeat an earlier one. */
export interface ChangeOptions extends AtomicOptions, RetryOptions {}

/** Reads and writes that take effect at one moment, when the function of `transaction` has ended. */
export interface Transaction<V = Buffer> {
  /** Returns the value, including changes of this transaction. All reads of a run come from one snapshot. */
  get(key: Bytes): Promise<V | undefined>
  /** Without `ttl`, a key that the transaction has read keeps its expiry. */
  put(key: Bytes, value: Input<V>, o?: { ttl?: number | undefined }): void
  delete(key: Bytes): void
  /** Adds a job to a queue, whose name needs the `{tag}` of the transaction. */
  push(queue: Bytes, value: Input<V>, o?: { delay?: number | undefined; traceparent?: string | undefined }): void
}

export interface LockOptions extends Abortable {
  /** How long the lock stays after its holder has died, at least 100 ms. The default is 10 s. */
  ttl?: number | undefined
  /** How long to wait for another holder or through an outage. 0 tries once. The default is the ttl. */
  wait?: number | undefined
  /** How many may hold the lock at once, from 1 to 1,024. The default is 1. */
  permits?: number | undefined
}

export interface GetOrSetOptions extends Abortable {
  /** Time to live of the computed value. */
  ttl?: number | undefined
  /** How long to wait for another process that computes the value. The default is 60 s. */
  wait?: number | undefined
}

/**
 * A lock cannot guarantee that its holder is the only one that acts: a process that pauses for longer than the ttl
 * loses its lock without noticing. The fence closes this gap. It is greater for every later holder, so a system that
 * refuses smaller fences than it has seen is safe.
 *
 * The lock is renewed in the background until it is released. Keep a reference to it: a lock that is garbage-collected
 * is released. It does not keep the process alive.
 */
export interface Lock extends AsyncDisposable {
  readonly fence: bigint
  /** Throws a ConditionFailedError once the lock is lost or released. Stop the work that it protects then. */
  check(): void
  /**
   * Gives the lock to the next one that waits, unless it was released before. Rejects with a ConditionFailedError if
   * it was lost. After another error, the release is repeated in the background.
   */
  release(): Promise<void>
}
