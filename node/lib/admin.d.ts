// Types of cluster administration: status, buckets, members, tasks and events.

import type { Abortable, Consistency, Resolver } from '../index.js'

export interface Member {
  id: string
  number: number
  address: string
  location: string
  state: 'joining' | 'up' | 'suspect' | 'down' | 'leaving'
  /** The phase of its life, such as `probation` or `serving`. Empty if it is down or unheard. */
  phase: string
  /** Its present wait, and the end of that. Empty if there is none. */
  waitsFor: string
  /** Share of the default bucket's replicas that the member owns, from 0 to 1. */
  owns: number
  hintsPending: number
  /** Release that the member runs. Empty until it is known. */
  version: string
}

export interface Status {
  health: 'healthy' | 'degraded' | 'unavailable'
  /** Whether every partition has enough owners for the `r` and `w` of every bucket. */
  available: boolean
  epoch: number
  partitions: number
  partitionsAvailable: number
  partitionsMoving: number
  /**
   * The archive has all writes to strong buckets except those of the last milliseconds. Undefined without an archive,
   * and until it is complete.
   */
  archiveLag: number | undefined
  /** The same for eventual buckets. */
  archiveEventualLag: number | undefined
  members: Member[]
  /** Messages for the operator. */
  notes: string[]
}

/** A long-running operation. It continues even if this object is deleted. */
export interface Task {
  /** Id of the task: the member that runs it and a number. */
  readonly id: string
  /** Progress from 0 to 1. It is 1 only when the task is done. */
  readonly progress: number
  /** Description of the current step, for people. */
  readonly detail: string
  /**
   * Waits until the task has ended. Rejects with the task's error if it failed. Aborting only stops the wait.
   */
  done(o?: Abortable & { timeout?: number | undefined }): Promise<void>
  /** Cancels the task. Completed work is not undone. */
  cancel(): Promise<void>
}

/**
 * In a strong bucket, each operation takes effect at one moment. It fails if no majority of the key's owners answers.
 * An eventual bucket can accept writes even while most replicas are away, and keeps concurrent ones as siblings.
 */
export type BucketKind = 'strong' | 'eventual'

// Start of the settings that scripts/generate writes. Do not edit.
/** The settings of a bucket that can change. `null` removes a time. */
export interface BucketSettings {
  /** The number of replicas, or a number for each data centre. */
  n?: number | Record<string, number> | undefined
  /** How many owners must answer a read, by default a quorum. Only in eventual buckets. */
  r?: number | Consistency | undefined
  /** How many owners must store a write, by default a quorum. Only in eventual buckets. */
  w?: number | Consistency | undefined
  /** Whether fallback nodes replace unavailable owners by default. Only in eventual buckets. */
  sloppy?: boolean | undefined
  /** Selects the value of a key with several siblings. Only in eventual buckets. */
  resolver?: Resolver | undefined
  /** The default time to live of values. Without it, or with 0, they never expire. */
  ttl?: number | null | undefined
  /** Whether Redis clients may run Lua scripts in a strong bucket. */
  scripts?: boolean | undefined
  /**
   * Makes a strong bucket a cache, which evicts the least recently used values beyond this size. It cannot be removed.
   */
  maxBytes?: number | undefined
  /** Whether each owner of a strong bucket answers reads itself. Writes then wait for all owners that read. */
  localReads?: boolean | undefined
}

/** A bucket and its settings. */
export interface BucketInfo {
  /** The name of the bucket. */
  name: string
  /** The consistency of the bucket, strong by default. It cannot change later. */
  kind: BucketKind
  /** The number of replicas, or a number for each data centre. */
  n: number | Record<string, number>
  /** How many owners must answer a read, by default a quorum. Only in eventual buckets. */
  r: number | Consistency
  /** How many owners must store a write, by default a quorum. Only in eventual buckets. */
  w: number | Consistency
  /** Whether fallback nodes replace unavailable owners by default. Only in eventual buckets. */
  sloppy: boolean
  /** Selects the value of a key with several siblings. Only in eventual buckets. */
  resolver: Resolver
  /** The default time to live of values. Without it, or with 0, they never expire. */
  ttl: number | undefined
  /** Whether a strong bucket is one shard, so that a transaction can use any keys. It cannot change later. */
  colocated: boolean
  /** Whether Redis clients may run Lua scripts in a strong bucket. */
  scripts: boolean
  /**
   * Makes a strong bucket a cache, which evicts the least recently used values beyond this size. It cannot be removed.
   */
  maxBytes: number | undefined
  /** Whether each owner of a strong bucket answers reads itself. Writes then wait for all owners that read. */
  localReads: boolean
}
// End of the generated settings.

/** An event in the cluster as one member saw it. */
export interface ClusterEvent {
  /** Sequence number at that member, or 0 for events of the client itself. */
  number: number
  time: Date
  /**
   * `member_joined`, `member_up`, `member_suspected`, `member_down`, `member_restarted`, `topology_changed`,
   * `hints_pending`, `hints_delivered`, `hints_collapsed`, `fallback_started`, `fallback_drained`,
   * `replica_damaged`, `problem_began`, `problem_ended`, `refused`. The client itself adds `source_changed`
   * (numbers start again) and `events_missed`. More kinds may be added.
   */
  kind: string
  /** Id and number of the affected member. */
  node: string | undefined
  nodeNumber: number | undefined
  /** Details for people. */
  detail: string
}

/** The options of `restore`. */
export interface RestoreOptions extends Abortable {
  /** Loads the last point at or before this time. By default the newest. */
  at?: Date | undefined
  /** Loads only this bucket. By default all, or with `prefix` or `into` the default bucket. */
  bucket?: string | undefined
  /** Loads only the keys and queues whose names begin with this. */
  prefix?: string | undefined
  /** Loads the bucket under this name, beside its present data. */
  into?: string | undefined
  /** Makes the keys and queues equal to the point. Otherwise there must be none. */
  replace?: boolean | undefined
  /** Changes nothing, but counts what would change. */
  dryRun?: boolean | undefined
  /** Opens the source. By default the store's `archive_secret`, or else its `secret`. */
  secret?: string | undefined
}

export interface ClusterAdmin {
  status(o?: Abortable): Promise<Status>
  /** Returns the owner ids of each partition, in preference order. */
  ring(o?: Abortable): Promise<string[][]>
  /**
   * Creates a bucket, by default a strong one. One that exists keeps its settings. Only eventual buckets
   * take `r`, `w`, `sloppy` and `resolver`. `kind` and `colocated` never change.
   */
  createBucket(
    name: string,
    o?: { kind?: BucketKind | undefined; colocated?: boolean | undefined } & BucketSettings & Abortable,
  ): Promise<void>
  buckets(o?: Abortable): Promise<BucketInfo[]>
  /**
   * Removes this node from the cluster. It hands over its data, then stops serving; you can close it
   * afterwards. Clients cannot call this. Cancelling the task only stops the wait: the node leaves anyway.
   */
  leave(o?: Abortable): Promise<Task>
  /**
   * Removes a dead member permanently. The task ends when other members have taken over its partitions. Its id
   * can never join again. `force` also removes a member that is up, or that holds the last reachable copy of
   * a partition. Data that only it held is lost. Cancelling the task only stops the wait: the member stays
   * removed.
   */
  remove(nodeId: string, o?: { force?: boolean | undefined } & Abortable): Promise<Task>
  /**
   * Changes the capacity or location of a member. Omitted options stay as they are. Partitions then move in
   * the background; see `status`. If the member changes its data centre, it hands over its data and receives
   * its share there.
   */
  alterMember(nodeId: string, o: { capacity?: number | undefined; location?: string | undefined } & Abortable): Promise<void>
  /**
   * Replaces the voters after a majority of them is lost permanently. Refused while a majority is reachable.
   * Afterwards, `remove` the dead members; new ones can join again. On a client, the first member of its URI
   * that answers does this.
   */
  recover(o?: Abortable): Promise<void>
  /**
   * Lets the cluster use the formats of the new release now. It can then no longer be rolled back. Rejects with a
   * VersionMismatchError if a member still has the previous release.
   */
  finishUpgrade(o?: Abortable): Promise<void>
  /**
   * Waits until the archive has all writes that were acknowledged before this call. They then survive the loss of all
   * replicas. Rejects with an InvalidArgumentError if the cluster has no archive, and with a TimeoutError after
   * `timeout`, by default a minute. Rejects with a CorruptionError if a recovery may have lost a write of this store,
   * and for good. `since` is a time, as from `Date.now()`: the loss of earlier writes does not count.
   */
  waitArchived(o?: { timeout?: number | undefined; since?: Date | number | undefined } & Abortable): Promise<void>
  /**
   * Repairs an eventual bucket, or all of them: compares the copies of all owners and resolves differences.
   * The task waits for members that are down. Strong buckets need no repair.
   */
  repair(bucket?: string, o?: Abortable): Promise<Task>
  /**
   * Backs up the whole cluster to a new directory or URL, while writes go on. Transactions are whole in it. `secret`
   * encrypts it: by default the store's `archive_secret`, or else its `secret`. The task runs in this process, and ends
   * if the store closes.
   */
  backup(target: string | URL, o?: Abortable & { secret?: string | undefined }): Promise<Task>
  /**
   * Loads a backup, or a point in time of an archive: by default that of the store. The task runs in this process, and
   * its `detail` counts the changes. It refuses damaged data before it changes anything.
   */
  restore(source?: string | URL, o?: RestoreOptions): Promise<Task>
  /**
   * Changes the given bucket settings; `ttl: null` removes the TTL. All members apply them within a second. A
   * new `n` moves partitions in the background; see `status`.
   */
  alterBucket(name: string, o: BucketSettings & Abortable): Promise<void>
  /**
   * Drops a bucket with all its data. When this resolves, the bucket is gone for all requests. The task ends
   * when every member has deleted its data, including those that are down now.
   */
  dropBucket(name: string, o?: Abortable): Promise<Task>
  /** Returns new events in the cluster as one member sees them. Ends when the store is closed. */
  events(o?: Abortable): AsyncIterableIterator<ClusterEvent>
}
