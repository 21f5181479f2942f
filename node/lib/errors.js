'use strict'
// Error classes, one per kind, with the stable codes that all languages share. `failure` creates them from
// native replies.

class RingkeepError extends Error {
  constructor(message, fields = {}) {
    super(message, fields.cause === undefined ? undefined : { cause: fields.cause })
    this.code = `RINGKEEP_${fields.code ?? new.target.kind ?? 'INTERNAL'}`
    this.help = `ringkeep tools error ${this.code}`
    this.retryable = fields.retryable ?? false
    this.maybeApplied = fields.maybe_applied ?? false
    this.request = fields.request ?? undefined
    this.operation = fields.operation ?? ''
  }

  get name() {
    return this.constructor.name
  }
}

// Start of the errors that scripts/generate writes. Do not edit.
class TimeoutError extends RingkeepError {
  static kind = 'TIMEOUT'
  constructor(message, fields = {}) {
    super(message, fields)
    this.needed = fields.needed ?? 0
    this.received = fields.received ?? 0
  }
}

class QuorumUnavailableError extends RingkeepError {
  static kind = 'QUORUM_UNAVAILABLE'
  constructor(message, fields = {}) {
    super(message, fields)
    this.needed = fields.needed ?? 0
    this.received = fields.received ?? 0
    this.replicas = fields.replicas ?? {}
  }
}

class ConflictError extends RingkeepError {
  static kind = 'CONFLICT'
  constructor(message, fields = {}) {
    super(message, fields)
    this.key = fields.key
    this.siblings = fields.siblings ?? []
    this.context = fields.context
  }
}

class ConditionFailedError extends RingkeepError {
  static kind = 'CONDITION_FAILED'
  constructor(message, fields = {}) {
    super(message, fields)
    this.key = fields.key
    this.value = fields.value
    this.version = fields.version
  }
  /** JSON has no BigInt. */
  toJSON() {
    return { ...this, version: this.version?.toString() }
  }
}

class TooManySiblingsError extends RingkeepError {
  static kind = 'TOO_MANY_SIBLINGS'
  constructor(message, fields = {}) {
    super(message, fields)
    this.limit = fields.limit ?? 0
  }
}

class InvalidArgumentError extends RingkeepError {
  static kind = 'INVALID_ARGUMENT'
}

class NoSuchBucketError extends InvalidArgumentError {
  static kind = 'NO_SUCH_BUCKET'
}

class ClosedError extends RingkeepError {
  static kind = 'CLOSED'
}

class LockedError extends RingkeepError {
  static kind = 'LOCKED'
  constructor(message, fields = {}) {
    super(message, fields)
    this.pid = fields.pid ?? 0
  }
}

class ForkedError extends RingkeepError {
  static kind = 'FORKED'
}

class OverloadedError extends RingkeepError {
  static kind = 'OVERLOADED'
}

class ClockSkewError extends RingkeepError {
  static kind = 'CLOCK_SKEW'
}

class StorageFullError extends RingkeepError {
  static kind = 'STORAGE_FULL'
}

class CorruptionError extends RingkeepError {
  static kind = 'CORRUPTION'
}

class UnauthorizedError extends RingkeepError {
  static kind = 'UNAUTHORIZED'
}

class CanceledError extends RingkeepError {
  static kind = 'CANCELED'
}

class IoError extends RingkeepError {
  static kind = 'IO'
}

class VersionMismatchError extends RingkeepError {
  static kind = 'VERSION_MISMATCH'
}

class InternalError extends RingkeepError {
  static kind = 'INTERNAL'
}

class PartialFailureError extends RingkeepError {
  static kind = 'PARTIAL'
  constructor(message, fields = {}) {
    super(message, fields)
    this.errors = fields.errors ?? new Map()
    this.values = fields.values ?? []
  }
}
// End of the generated errors.

const classes = {
  // Start of the names that scripts/generate writes. Do not edit.
  TimeoutError,
  QuorumUnavailableError,
  ConflictError,
  ConditionFailedError,
  TooManySiblingsError,
  InvalidArgumentError,
  NoSuchBucketError,
  ClosedError,
  LockedError,
  ForkedError,
  OverloadedError,
  ClockSkewError,
  StorageFullError,
  CorruptionError,
  UnauthorizedError,
  CanceledError,
  IoError,
  VersionMismatchError,
  InternalError,
  PartialFailureError,
  // End of the generated names.
  RingkeepError
}

const byKind = new Map(
  Object.values(classes)
    .filter((each) => Object.hasOwn(each, 'kind'))
    .map((each) => [each.kind, each])
)

/** Creates the error that a native reply describes. `fields` contains its code and details. */
function failure(fields) {
  const Class = byKind.get(fields.code) ?? RingkeepError
  return new Class(fields.message, { ...fields, cause: fields.cause ?? causes(fields.sources) })
}

/** Converts the source messages, outermost first, to nested errors. */
function causes(sources = []) {
  return sources.reduceRight((cause, message) => new Error(message, cause && { cause }), undefined)
}

/** Creates the error for an invalid argument. */
function invalid(message, cause) {
  return new InvalidArgumentError(message, { cause })
}

/** Corrects the error of a repeated call. The first call may have taken effect, even if this one never began. */
function afterRetry(error, retry) {
  // A failed condition is the outcome of both calls.
  const isUnknown = error instanceof RingkeepError && !(error instanceof ConditionFailedError)
  if (retry === undefined || !isUnknown || error.request !== undefined) return error
  return Object.assign(error, { maybeApplied: true, request: retry })
}

module.exports = { ...classes, afterRetry, failure, invalid }
