'use strict'
// Ringkeep: a replicated key-value store that runs inside your process. `index.d.ts` documents all exports.

const { Bucket } = require('./lib/bucket.js')
const { Context } = require('./lib/context.js')
const {
  RingkeepError,
  TimeoutError,
  QuorumUnavailableError,
  InvalidArgumentError,
  NoSuchBucketError,
  ConflictError,
  ConditionFailedError,
  ClosedError,
  LockedError,
  ForkedError,
  OverloadedError,
  CorruptionError,
  IoError,
  UnauthorizedError,
  VersionMismatchError,
  CanceledError,
  TooManySiblingsError,
  StorageFullError,
  ClockSkewError,
  PartialFailureError,
  InternalError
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
  RingkeepError,
  TimeoutError,
  QuorumUnavailableError,
  InvalidArgumentError,
  NoSuchBucketError,
  ConflictError,
  ConditionFailedError,
  ClosedError,
  LockedError,
  ForkedError,
  OverloadedError,
  CorruptionError,
  IoError,
  UnauthorizedError,
  VersionMismatchError,
  CanceledError,
  TooManySiblingsError,
  StorageFullError,
  ClockSkewError,
  PartialFailureError,
  InternalError
}
