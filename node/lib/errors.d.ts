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
export class TimeoutError extends RingkeepError {
  readonly needed: number
  readonly received: number
}
export class QuorumUnavailableError extends RingkeepError {
  readonly needed: number
  readonly received: number
  /** The replicas that failed, with the reason. */
  readonly replicas: Record<string, string>
}
export class InvalidArgumentError extends RingkeepError {}
export class NoSuchBucketError extends InvalidArgumentError {}
export class ConflictError<V = unknown> extends RingkeepError {
  readonly key: Buffer
  /** The live values, decoded like the value of a ConditionFailedError. */
  readonly siblings: V[]
  readonly context: Context
}
/** The key did not have the state that the write asked for, or a lock is lost. Nothing was written. */
export class ConditionFailedError<V = unknown> extends RingkeepError {
  /** Empty if a lock is lost. */
  readonly key: Buffer
  /** The present value, decoded by the bucket's codec. A Buffer if it does not fit. Undefined if the key has none. */
  readonly value: V | undefined
  /** The version of the present value. */
  readonly version: bigint | undefined
}
export class ClosedError extends RingkeepError {}
export class LockedError extends RingkeepError {
  /** Id of the process that uses the directory, or 0 if unknown. */
  readonly pid: number
}
export class ForkedError extends RingkeepError {}
export class OverloadedError extends RingkeepError {}
export class CorruptionError extends RingkeepError {}
export class IoError extends RingkeepError {}
export class UnauthorizedError extends RingkeepError {}
export class VersionMismatchError extends RingkeepError {}
export class CanceledError extends RingkeepError {}
export class TooManySiblingsError extends RingkeepError {
  readonly limit: number
}
export class StorageFullError extends RingkeepError {}
export class ClockSkewError extends RingkeepError {}
export class PartialFailureError extends RingkeepError {
  /** The failed keys with their errors. */
  readonly errors: ReadonlyMap<Bytes, RingkeepError>
  /** The values that `getMany` found, in the order of the keys. */
  readonly values: readonly unknown[]
}
export class InternalError extends RingkeepError {}
