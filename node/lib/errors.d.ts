/// <reference types="node" />

import type { Bytes, Context } from '../index.js'

/** Base class of all errors. `code` is stable: `RINGKEEP_TIMEOUT`, `RINGKEEP_QUORUM_UNAVAILABLE`, … */
export class RingkeepError extends Error {
  readonly code: string
  /** Command that explains the error and what to do. */
  readonly help: string
  /** Whether the same request may succeed later. */
  readonly retryable: boolean
  /** Whether the write may have been applied. False guarantees that it was not. */
  readonly maybeApplied: boolean
  /**
   * Names the request if a write in a strong bucket may have been applied. To repeat the call without applying it
   * twice, pass this as the option `retry`.
   */
  readonly request: string | undefined
  /** The operation that failed, or an empty string. */
  readonly operation: string
}

// Start of the errors that scripts/generate writes. Do not edit.
/** The call timed out. A write may have been stored: see `maybeApplied`. */
export class TimeoutError extends RingkeepError {
  /** The number of replicas that had to answer, or 0 if the operation did not get that far. */
  readonly needed: number
  /** The number of replicas that answered. */
  readonly received: number
}
/** Too few replicas answered. Retry later, or use a lower consistency level. */
export class QuorumUnavailableError extends RingkeepError {
  /** The number of replicas that had to answer, or 0 if the operation did not get that far. */
  readonly needed: number
  /** The number of replicas that answered. */
  readonly received: number
  /** The replicas that failed, with the reason. */
  readonly replicas: Record<string, string>
}
/** The key has several live values (siblings). Use `merge`, or read, merge and put with the context. */
export class ConflictError<V = unknown> extends RingkeepError {
  /** The key. Empty if a lock was lost. */
  readonly key: Buffer
  /** The live values, decoded by the codec of the bucket. One that does not fit the codec stays bytes. */
  readonly siblings: V[]
  /** The context for the put of the merged value. */
  readonly context: Context
}
/**
 * A condition such as `ifAbsent` does not hold, so nothing was written. Read the key and decide again. A lock fails
 * with this if another process holds it, or if this process has lost it.
 */
export class ConditionFailedError<V = unknown> extends RingkeepError {
  /** The key. Empty if a lock was lost. */
  readonly key: Buffer
  /**
   * The present value, if there is one, decoded by the codec of the bucket. It stays bytes if it does not fit the
   * codec.
   */
  readonly value: V | undefined
  /** The version of the present value. */
  readonly version: bigint | undefined
}
/** The key has reached its limit of live siblings. Read, merge and put with the context. */
export class TooManySiblingsError extends RingkeepError {
  /** The most siblings that a key may have. */
  readonly limit: number
}
/** An argument is invalid. */
export class InvalidArgumentError extends RingkeepError {}
/** The bucket does not exist. Create it, or check its name. */
export class NoSuchBucketError extends InvalidArgumentError {}
/** The store is closed. */
export class ClosedError extends RingkeepError {}
/** Another process or store uses the data directory. */
export class LockedError extends RingkeepError {
  /** The id of the process that uses the directory, or 0 if it is unknown. */
  readonly pid: number
}
/** The store was inherited through a fork. Open a new one in this process. */
export class ForkedError extends RingkeepError {}
/** The store is overloaded and refused the request. Retry after a pause. */
export class OverloadedError extends RingkeepError {}
/** A clock is too far ahead. Check the time synchronisation of all machines. */
export class ClockSkewError extends RingkeepError {}
/** The disk is full. Reads still work; writes are refused until there is space. */
export class StorageFullError extends RingkeepError {}
/** Stored data is damaged. Contact the operator. */
export class CorruptionError extends RingkeepError {}
/** The credentials do not permit this operation. */
export class UnauthorizedError extends RingkeepError {}
/** The operation was canceled. */
export class CanceledError extends RingkeepError {}
/** The operating system reported an error. Contact the operator. */
export class IoError extends RingkeepError {}
/** The two sides have no common protocol version. Upgrade the older one. */
export class VersionMismatchError extends RingkeepError {}
/** A bug in Ringkeep. */
export class InternalError extends RingkeepError {}
/** Some items of `getMany` or `putMany` failed. The others succeeded. */
export class PartialFailureError extends RingkeepError {
  /** The failed keys with their errors. */
  readonly errors: ReadonlyMap<Bytes, RingkeepError>
  /** The values that `getMany` found. */
  readonly values: readonly unknown[]
}
// End of the generated errors.
