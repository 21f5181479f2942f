/// <reference types="node" />
/// <reference lib="esnext.disposable" />
// Durations are in milliseconds. Values are Buffers unless a codec is set. Strings are stored as UTF-8.

import type { ClusterAdmin } from './lib/admin.js'
import type { Change, FeedOptions, FeedPromise, Message, Mirror, MirrorOptions, WatchOptions } from './lib/feed.js'
import type { Queue, QueueOptions } from './lib/queue.js'
import type { RedisSettings, Settings, TlsConfig } from './lib/settings.js'
import type {
  AtomicOptions,
  ChangeOptions,
  GetOrSetOptions,
  Lock,
  LockOptions,
  RetryOptions,
  Transaction,
  TransactionOptions
} from './lib/strong.js'

/** A key or plain value. Strings are stored as UTF-8. */
export type Bytes = string | Uint8Array

/** Number of replicas that must answer before an operation returns. */
export type Consistency = 'one' | 'quorum' | 'all' | 'local_one' | 'local_quorum' | 'each_quorum'

/** Determines the value of a key with several live siblings. */
export type Resolver = 'lww' | 'siblings'

/** Options of operations that can be aborted. */
export interface Abortable {
  /** Aborts the operation. It rejects with a CanceledError whose cause is the signal's reason. */
  signal?: AbortSignal | undefined
}

export interface Common extends Abortable {
  /** Consistency level. Cannot be combined with `r` or `w`. */
  consistency?: Consistency | undefined
  /**
   * Timeout of the call, or of each step of a scan. The default timeout applies to each key of a batch and to each
   * page of a count or clear.
   */
  timeout?: number | undefined
  /** Whether fallback nodes replace unavailable owners (sloppy quorum). */
  sloppy?: boolean | undefined
}

export interface ReadOptions extends Common {
  /** Number of owners that must answer, from 1 to the bucket's `n`. */
  r?: number | undefined
}

export interface WriteOptions extends Common {
  /** Number of owners that must have stored the write, from 1 to the bucket's `n`. */
  w?: number | undefined
  /** Time to live. 0 means that the value never expires, even if the bucket has a TTL. */
  ttl?: number | undefined
  /** Context of an earlier read. The write replaces the siblings that it covers. */
  context?: Context | undefined
  /**
   * Writes only if the key has no value. Otherwise the write fails with a ConditionFailedError. Conditions need a
   * strong bucket, and a write takes one of them.
   */
  ifAbsent?: boolean | undefined
  /** Writes only if the key has a value. */
  ifPresent?: boolean | undefined
  /** Writes only if the value still has this version, from `read` or `put`. Undefined is an error. */
  ifMatch?: bigint
  /**
   * Repeats the call that failed with an error with this `request`, without applying it twice. The key, the value and
   * the other options must be the same, except `timeout` and `signal`. Needs a strong bucket.
   */
  retry?: string | undefined
}

/** Options of `merge`, which uses the context of its own read. */
export type MergeOptions = Omit<WriteOptions, 'context' | 'ifAbsent' | 'ifPresent' | 'ifMatch' | 'retry'>

/** Options of `putMany`, which writes several keys. */
export type WriteManyOptions = Omit<WriteOptions, 'context' | 'ifMatch' | 'retry'>

export interface Range {
  /** Only keys with this prefix. */
  prefix?: Bytes | undefined
  /** Only keys from this one on. */
  start?: Bytes | undefined
  /** Only keys before this one. An empty one is no bound, and `clear` refuses it. */
  end?: Bytes | undefined
}

export interface ScanOptions extends ReadOptions, Range {
  /** Maximum number of items. */
  limit?: number | undefined
}

/**
 * Causal context: the versions of a key that a client has seen. Opaque, and valid for one key of one bucket.
 */
export class Context {
  private constructor(token: Uint8Array)
  /** Restores a context from the result of `toString` or `toJSON`. */
  static from(text: string): Context
  /** Returns the context as base64url. */
  toString(): string
  toJSON(): string
}

/** Result of a write. `JSON.stringify` writes versions and fences as decimal strings. */
export interface Receipt {
  readonly context: Context
  /** Number of owners that had stored the write when the call returned. */
  readonly owners: number
  /** Number of fallback nodes that had stored the write. */
  readonly fallbacks: number
  /** Version of the key. Each write gives a greater one. Undefined in eventual buckets. */
  readonly version: bigint | undefined
}

/** All live siblings of a key. */
export interface Entry<V = Buffer> {
  /** Empty if the key does not exist. */
  readonly siblings: readonly V[]
  readonly context: Context
  /** Version of the value, for `ifMatch`. Undefined if there is no value, and in eventual buckets. */
  readonly version: bigint | undefined
  /** Whether there is more than one live sibling. */
  readonly conflicted: boolean
  /** The value that the resolver selects. Throws ConflictError if it cannot decide. */
  readonly value: V | undefined
  /** Expiry time of each sibling. */
  readonly expires: readonly (Date | undefined)[]
}

/** Type of the values that a bucket accepts if its `get` returns `V`. */
export type Input<V> = V extends Buffer ? Bytes : V

/** Converts the values of a bucket to and from your own type. An error of either function is the `cause` of an InvalidArgumentError. */
export interface Codec<T> {
  encode: (value: T) => Bytes
  decode: (bytes: Buffer) => T
}

/** A named keyspace of a store. */
export class Bucket<V = Buffer> {
  protected constructor(...internal: never)
  readonly name: string
  /** Returns the value that the resolver selects. */
  get(key: Bytes, o?: ReadOptions): Promise<V | undefined>
  // Start of the operations that scripts/generate writes. Do not edit.
  /** Reads a key. Returns all live siblings and their context. An absent key has no siblings. */
  read(key: Bytes, o?: ReadOptions): Promise<Entry<V>>
  /**
   * Stores a value. In a strong bucket, `ifAbsent`, `ifPresent` or `ifMatch` makes the write conditional. It fails with
   * a ConditionFailedError if the condition does not hold. Returns the new version or context.
   */
  put(key: Bytes, value: Input<V>, o?: WriteOptions): Promise<Receipt>
  /**
   * Deletes a key, with the same conditions as a put. In an eventual bucket, a delete without a `context` also deletes
   * siblings that the caller has not read. Returns the new version or context.
   */
  delete(key: Bytes, o?: WriteOptions): Promise<Receipt>
  /**
   * Adds `by` to a decimal integer. An absent key counts as 0. An existing value keeps its expiry. Only in strong
   * buckets. Returns the sum. With a BigInt, the result is an exact BigInt; a number is exact up to 2^53.
   */
  incr(key: Bytes, by?: number, o?: ChangeOptions): Promise<number>
  incr(key: Bytes, by: bigint, o?: ChangeOptions): Promise<bigint>
  /**
   * Appends to a value. An absent key counts as empty. An existing value keeps its expiry. Only in strong buckets.
   * Returns the new length in bytes.
   */
  append(key: Bytes, value: Bytes, o?: ChangeOptions): Promise<number>
  /**
   * Gives a value a new time to live, without sending the value. With a `ttl` of 0, it never expires. The value gets a
   * new version. Only in strong buckets. Returns whether the key exists.
   */
  touch(key: Bytes, ttl: number, o?: Pick<ChangeOptions, 'timeout' | 'retry' | 'signal'>): Promise<boolean>
  /**
   * Counts a call against a limit that all processes share: `limit` calls in the time `per`. A call counts as `cost`
   * calls, and a `cost` of 0 only looks. A refused call does not count. Only in strong buckets. Returns whether the
   * call is allowed, how many more would be, and how long to wait after a refusal.
   */
  rateLimit(
    key: Bytes,
    o: { limit: number; per: number; cost?: number } & Pick<ChangeOptions, 'timeout' | 'retry' | 'signal'>
  ): Promise<{ allowed: boolean; remaining: number; retryAfter: number }>
  /** Sends a message to all who subscribe to the channel now. Each gets it at most once. Nothing is stored. */
  publish(channel: Bytes, value: Input<V>, o?: Pick<ChangeOptions, 'timeout' | 'signal'>): Promise<void>
  /**
   * Deletes a queue with all of its jobs, also the claimed and the dead ones. After a failure, jobs that were already
   * deleted stay deleted. Only in strong buckets. Returns their number.
   */
  deleteQueue(queue: Bytes, o?: Pick<ChangeOptions, 'timeout' | 'signal'>): Promise<number>
  /** Counts the keys that have a value. Returns their number. */
  count(o?: ScanOptions): Promise<number>
  /**
   * Deletes all keys that a scan returns. After a failure, keys that were already deleted stay deleted. Returns their
   * number.
   */
  clear(o?: ScanOptions): Promise<number>
  // End of the generated operations.
  /**
   * Reads all live siblings, merges them with `fn`, and stores the result. `fn` may be async. If it returns
   * `undefined`, the key is deleted. If it throws, nothing changes. For eventual buckets; strong ones have `update`.
   */
  merge(key: Bytes, fn: (siblings: readonly V[]) => Input<V> | Promise<Input<V>>, o?: MergeOptions): Promise<V>
  merge(
    key: Bytes,
    fn: (siblings: readonly V[]) => Input<V> | undefined | Promise<Input<V> | undefined>,
    o?: MergeOptions
  ): Promise<V | undefined>
  /**
   * Replaces a value by the result of `fn`, atomically. `fn` gets `undefined` for an absent key, and deletes the key
   * by returning `undefined`. It may be async. It runs again if another writer changes the key meanwhile. If it
   * throws, nothing changes. Returns the new value. If the call that `retry` repeats has taken effect, `fn` does not
   * run, and the result is the present value. Only in strong buckets, as are transactions and locks.
   */
  update(key: Bytes, fn: (value: V | undefined) => Input<V> | Promise<Input<V>>, o?: AtomicOptions): Promise<V>
  update(
    key: Bytes,
    fn: (value: V | undefined) => Input<V> | undefined | Promise<Input<V> | undefined>,
    o?: ChangeOptions
  ): Promise<V | undefined>
  /**
   * Runs `fn` and writes all its changes at once, or none. `fn` may be async. It runs again if another writer changes
   * a key that it has read. If it throws, nothing changes. Returns the result of the last run. All keys need the same
   * `{tag}`, as in `{ada}:cart` and `{ada}:orders`. If the call that `retry` repeats has taken effect, `fn` does not
   * run, and the result is `undefined`.
   */
  transaction<T>(fn: (t: Transaction<V>) => T | Promise<T>, o?: TransactionOptions): Promise<T>
  transaction<T>(fn: (t: Transaction<V>) => T | Promise<T>, o: RetryOptions): Promise<T | undefined>
  /**
   * Takes a lock, and waits while another process holds it. A lock does not protect other systems by itself: a process
   * that pauses for longer than the ttl loses its lock without noticing. Pass `fence` to the system that the lock
   * protects, and let it refuse requests with a smaller fence than it has seen.
   *
   * Waiters get the lock in the order of their arrival. With `fn`, the lock is released when `fn` has ended, and the
   * result is that of `fn`.
   */
  lock(key: Bytes, o?: LockOptions): Promise<Lock>
  lock<T>(key: Bytes, o: LockOptions | undefined, fn: (lock: Lock) => T | Promise<T>): Promise<T>
  /**
   * Returns the value of a key. If there is none, one process runs `compute` and stores the result, while the others
   * wait for it. If `compute` throws, the next one tries. Only in strong buckets.
   */
  getOrSet(key: Bytes, compute: () => Input<V> | Promise<Input<V>>, o?: GetOrSetOptions): Promise<V>
  /** Returns a queue of jobs. Its name is apart from the keys. Only in strong buckets. */
  queue(name: Bytes, o?: QueueOptions): Queue<V>
  /**
   * Watches a key, the keys with a prefix, or all keys. Gives the present values, and then the latest state of each key
   * that changes. A key never goes back to an older state, but states in between may be skipped.
   */
  watch(key: Bytes, o?: WatchOptions): FeedPromise<Change<V>>
  watch(o?: WatchOptions & { prefix?: Bytes | undefined }): FeedPromise<Change<V>>
  /** Copies keys into memory, and keeps them current. Resolves once the copy is complete. */
  mirror(o?: MirrorOptions): Promise<Mirror<V>>
  /** Receives the messages that are published after this has resolved: each at most once, in the order of its publisher. */
  subscribe(channel: Bytes, o?: FeedOptions): FeedPromise<Message<V>>
  /** Returns the values in the order of the keys. Throws PartialFailureError if some fail. */
  getMany(keys: Iterable<Bytes>, o?: ReadOptions): Promise<(V | undefined)[]>
  /**
   * Stores any number of values, from an iterable of `[key, value]`, which may be asynchronous. It reads a generator
   * step by step, so the items may exceed the memory. If some items fail, it stores the others and throws
   * PartialFailureError. After 1,000 failures it reads no more.
   */
  putMany(items: Iterable<readonly [Bytes, Input<V>]> | AsyncIterable<readonly [Bytes, Input<V>]>, o?: WriteManyOptions): Promise<void>
  /**
   * Returns keys and values in key order. This is not a snapshot. A conflict rejects one `next`; the scan can
   * continue.
   */
  scan(o?: ScanOptions): AsyncIterableIterator<[Buffer, V]>
  /** Explains where a key is stored, what each replica holds, and what reads would return now. */
  explain(key: Bytes, o?: Abortable): Promise<Explanation>
}

/** The operations of a strong bucket. Give a bucket this type, and the compiler refuses the others. */
export type StrongBucket<V = Buffer> = Omit<Bucket<V>, 'merge'>

/** The operations of an eventual bucket. Give a bucket this type, and the compiler refuses the others. */
export type EventualBucket<V = Buffer> = Omit<
  Bucket<V>,
  | 'update' | 'transaction' | 'lock' | 'getOrSet' | 'queue'
  // Start of the strong operations that scripts/generate writes. Do not edit.
  | 'incr' | 'append' | 'touch' | 'rateLimit' | 'deleteQueue'
  // End of the generated strong operations.
>

/** The record of a key on one replica. */
export interface HeldRecord {
  /** Number of live siblings. */
  values: number
  /** Number of tombstones among the siblings. */
  tombstones: number
  /** Number of expired siblings. */
  expired: number
  /** Replicas with equal hashes hold the same record. */
  hash: string
  /** Time of the newest write. */
  time: Date
  /** Age of the newest write in milliseconds, by the answering member's clock. */
  age: number
  clockEntries: number
}

/** One replica of a key. */
export interface Replica {
  id: string
  number: number
  /** The leader is the owner that executes all requests for the key. Only strong buckets have one. */
  role: 'leader' | 'owner' | 'fallback'
  state: 'joining' | 'up' | 'suspect' | 'down' | 'leaving'
  reachable: boolean
  /** Reason if the replica is unreachable. */
  error: string | undefined
  /** Whether it counts in read quorums: an owner that answered and is not recovering. */
  counts: boolean
  recovering: boolean
  /** Undefined if the replica holds no record or is unreachable. */
  record: HeldRecord | undefined
  /** Number of replicas with a hint for this one, because it missed a write. */
  hintsPending: number
}

/** The result that a read from `r` owners would have now. */
export interface ReadAnswer {
  r: number
  answer: 'value' | 'absent' | 'siblings' | 'unavailable'
  siblings: number
  /** Reason if the read is unavailable. */
  reason: string | undefined
}

/**
 * The replicas of one key as one member sees them. Each replica was asked once at about the same time, so the
 * answers may not be consistent. `reads` assumes that the coordinator asks the owners in preference order.
 * Real reads use the owners that answer first.
 */
export interface Explanation {
  bucket: string
  partition: number
  epoch: number
  /** Id of the member that asked the replicas. */
  answeredBy: string
  /** Owners, then fallbacks, each in preference order. */
  replicas: Replica[]
  /** One entry for each `r` from 1 to the bucket's `n`. */
  reads: ReadAnswer[]
}

/** A node or a client, with the same operations. It is also its own default bucket. */
export class Store extends Bucket<Buffer> implements AsyncDisposable {
  readonly cluster: ClusterAdmin
  /**
   * Returns a bucket. Operations fail if it does not exist. `codec` converts the values of all operations, also those
   * of `update` and `transaction`. Scans return keys as Buffers. `resolve` selects a value from several live siblings,
   * so operations also fail if the bucket is strong.
   */
  bucket(name: string, o?: { codec?: 'bytes' | undefined; resolve?: ((siblings: readonly Buffer[]) => Buffer) | undefined }): Bucket<Buffer>
  bucket(name: string, o: { codec: 'utf8'; resolve?: ((siblings: readonly string[]) => string) | undefined }): Bucket<string>
  bucket<T = unknown>(name: string, o: { codec: 'json' | Codec<T>; resolve?: ((siblings: readonly T[]) => T) | undefined }): Bucket<T>
  /** Returns all counters and gauges by name. */
  metrics(): Record<string, number>
  /** Closes the store. Waits at most `timeout` for running writes. Reads may fail. Idempotent. */
  close(o?: { timeout?: number | undefined }): Promise<void>
  /** Resolves once the store can serve operations. Rejects with a TimeoutError after `timeout`, by default a minute. */
  ready(o?: { timeout?: number | undefined } & Abortable): Promise<void>
  [Symbol.asyncDispose](): Promise<void>
}

/**
 * A cluster member in this process. A listening node keeps the process alive until it is closed, like a
 * net.Server.
 */
export class Node extends Store {
  readonly id: string
  /** The address on which the node listens, if any. */
  readonly address: string | undefined
  ref(): this
  unref(): this
}

/** A client, which stores no data itself. */
export class Client extends Store {}

export interface OpenOptions extends Abortable {
  /** `host:port` to listen on. Port 0 selects a free port. Without it, the node is a cluster of one. */
  listen?: string | undefined
  /** The address that other members use, if it differs from `listen`. */
  advertise?: string | undefined
  /**
   * Addresses of cluster members. Give all nodes the same list, with their own address: the first nodes
   * create the cluster.
   */
  seeds?: string[] | undefined
  /** Name of the cluster. Nodes and clients with another name are refused. */
  clusterName?: string | undefined
  /** Creates a new cluster. The directory must be empty. */
  create?: boolean | undefined
  /** Id of a dead member that this node replaces when it joins. */
  replace?: string | undefined
  /**
   * Shares one node between all processes that open the same path. If its process ends, another one takes
   * over. Only the process with the node can call `leave`.
   */
  attach?: boolean | undefined
  /** `cloud/region/zone`. */
  location?: string | undefined
  /** Address of the web page, metrics and JSON API, such as `127.0.0.1:7480`. */
  admin?: string | undefined
  /** The port for Redis clients, such as `{ listen: '127.0.0.1:6379' }`. */
  redis?: RedisSettings | undefined
  /** Share of partitions relative to other members. */
  capacity?: number | undefined
  /** When writes are acknowledged: after an fdatasync, or immediately with an fdatasync every second. */
  durability?: 'sync' | 'interval' | undefined
  /** Number of partitions. A power of two, fixed when the cluster is created. */
  partitions?: number | undefined
  /** Encrypts and authenticates all connections, in place of `tls`. `ringkeep secret` prints one. */
  secret?: string | undefined
  tls?: TlsConfig | undefined
  /** Allows unencrypted connections from other machines. */
  insecure?: boolean | undefined
  /**
   * Further settings, with the names of the settings file: an object or the path of a TOML file. Other
   * options take precedence.
   */
  config?: Settings | string | URL | undefined
}

/** Options of a client. They can also be part of the URI, there with the name `cluster_name`. */
export interface ConnectOptions extends Abortable {
  /** Level of calls that set none. Needs a default bucket that is eventual, and applies only to it. */
  consistency?: Consistency | undefined
  /** Whether fallback nodes replace unavailable owners. Needs a default bucket that is eventual, too. */
  sloppy?: boolean | undefined
  /** Default timeout of an operation: 5000 if it is not set. */
  timeout?: number | undefined
  /** Name of the cluster. Nodes of clusters with another name are refused. */
  clusterName?: string | undefined
  /** Where the client runs: `cloud/region/zone`. It prefers nodes in its data centre. */
  location?: string | undefined
  /** The secret of the cluster, in place of certificates. */
  secret?: string | undefined
  /** Certificates. In the URI, these are the options `tls.ca`, `tls.cert` and `tls.key`. */
  tls?: TlsConfig | undefined
  /** Token of a client without a certificate. Requires `tls.ca`. */
  token?: string | undefined
}

/**
 * Opens a node. Its data is kept in memory, or on disk if `path` is given. Resolves once it listens; see
 * `ready`.
 */
export function open(path?: string | URL, o?: OpenOptions): Promise<Node>

/**
 * Connects a client. The default URI is `ringkeep://127.0.0.1:7400`. It can have several addresses, and options:
 * `ringkeep://host:port,host:port?cluster_name=shop&timeout=2s`.
 */
export function connect(uri?: string | string[], o?: ConnectOptions): Promise<Client>

/**
 * Opens the store that the variables `RINGKEEP_*` in `process.env` describe. Without any, it is a single node. With
 * `RINGKEEP_SEEDS` it is a member that listens on port 7400, and with `RINGKEEP_CONNECT` a client. An unknown variable
 * is an error. `path` is the data directory of a node, unless `RINGKEEP_PATH` names another one. All processes that
 * give the same one share a node.
 *
 * With `RINGKEEP_EPHEMERAL`, it resolves once the replica is ready, so that an old one may stop, unless `waitForReady` is false.
 * It fails if the name in the seeds does not list this process for a minute. If the application has no listener for
 * SIGTERM or SIGINT, that signal makes the node hand over its data, and ends the process.
 */
export function fromEnv(path?: string | URL, o?: Abortable & { waitForReady?: boolean }): Promise<Node | Client>

export type LogLevel = 'error' | 'warn' | 'info' | 'debug'

/** A log message. */
export interface LogRecord {
  level: LogLevel
  /** Component that logs the message, such as `ringkeep::audit`. */
  target: string
  message: string
}

/**
 * Sends Ringkeep's log messages in this process to a function. This replaces an earlier function; `null`
 * stops logging. `warn` reports refused requests and slow operations. `info` (the default) also reports
 * administrative changes and who made them, and `debug` every request. Operations never wait for the
 * function. If it is too slow, messages are dropped, and a `warn` message reports their number. Logging does
 * not keep the process alive.
 */
export function logTo(listener: ((record: LogRecord) => void) | null, o?: { level?: LogLevel | undefined }): void

/** Real nodes in this process, for tests. Without a path, their data is kept in memory. */
export class TestCluster implements AsyncDisposable {
  private constructor(...internal: never)
  /** Starts a cluster, by default with three nodes and three replicas. */
  static start(size?: number, o?: { n?: number | undefined; path?: string | URL | undefined }): Promise<TestCluster>
  /** Restarting a node replaces its object. */
  readonly nodes: Node[]
  client(): Promise<Client>
  /** Kills a node like kill -9, without flushing anything. */
  kill(i: number): Promise<void>
  /** Restarts a node as the same member. */
  restart(i: number): Promise<void>
  /**
   * Splits the network into groups of nodes, given by index, until `heal` is called. All nodes without a
   * group form another one. Clients reach every node. A later call replaces this partition.
   */
  partition(...groups: number[][]): Promise<void>
  /** Reconnects all nodes. Call `settle` to wait until they have caught up. */
  heal(): Promise<void>
  /** Waits until all running nodes hold the same data. */
  settle(timeout?: number): Promise<void>
  close(): Promise<void>
  [Symbol.asyncDispose](): Promise<void>
}

export * from './lib/admin.js'
export * from './lib/errors.js'
export * from './lib/feed.js'
export * from './lib/queue.js'
export * from './lib/settings.js'
export * from './lib/strong.js'
