'use strict'
// Ringkeep: a replicated key-value store that runs inside your process. `index.d.ts` documents all exports.

const { Bucket } = require('./lib/bucket.js')
const { Context } = require('./lib/context.js')
const {
  // Start of the imports that scripts/generate writes. Do not edit.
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
  // End of the generated imports.
  RingkeepError
} = require('./lib/errors.js')
const { logTo } = require('./lib/log.js')
const { Client, Node, Store, connect, fromEnv, open } = require('./lib/store.js')
const { TestCluster } = require('./lib/testing.js')

// Plain names, one per line: Node.js detects only these for `import { open } from 'ringkeep'`.
module.exports = {
  open,
  connect,
  fromEnv,
  logTo,
  Store,
  Node,
  Client,
  Bucket,
  Context,
  TestCluster,
  // Start of the exports that scripts/generate writes. Do not edit.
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
  // End of the generated exports.
  RingkeepError
}
