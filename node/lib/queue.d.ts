// Types of queues of jobs.

import type { Abortable, Input } from '../index.js'
import type { RetryOptions } from './strong.js'

export interface QueueOptions {
  /** After this many attempts, a job that this handle has claimed moves to the dead jobs. The default is 5. */
  maxAttempts?: number | undefined
  /** The longest pause after the first failure of a job. Each further one is four times as long. The default is 4 s. */
  backoff?: number | undefined
}

export interface PushOptions extends RetryOptions {
  /** How long it takes until the job can be claimed. */
  delay?: number | undefined
  /** The span that pushes the job, as in W3C Trace Context. `ringkeep/opentelemetry` sets it. */
  traceparent?: string | undefined
}

export interface ClaimOptions extends Abortable {
  /** How long the job stays claimed after its worker has died. The default is 30 s. */
  ttl?: number | undefined
  /** How long to wait for a job. The default is 0. */
  wait?: number | undefined
}

export interface WorkOptions<V = Buffer> extends ClaimOptions {
  /** The most jobs that run at once. The default is 8. */
  concurrency?: number | undefined
  /** The worker stops if there is no job for this long. By default, it never does. */
  wait?: number | undefined
  /** Gets the errors of the handler and of `done`. By default, they go to `console.error`. */
  onError?: ((error: unknown, job: Claim<V>) => unknown) | undefined
}

export interface QueueStats {
  waiting: number
  claimed: number
  dead: number
  /** How long the oldest ready job has waited. */
  age: number
}

export interface DeadJob<V = Buffer> {
  id: string
  /** It stays a Buffer if it does not fit the codec. */
  value: V
  attempts: number
  /** The reason for its last failure, unless it was only released. */
  error: string | undefined
}

/** A queue in a strong bucket. It delivers each job at least once, and the oldest first. */
export interface Queue<V = Buffer> {
  /** Adds a job. Returns its id. */
  push(value: Input<V>, o?: PushOptions): Promise<string>
  /**
   * Claims the oldest job. Returns `undefined` if there is none after `wait`.
   *
   * With `fn`, the job is done when `fn` has ended, and the result is that of `fn`. If `fn` throws, the job fails.
   */
  claim(o?: ClaimOptions): Promise<Claim<V> | undefined>
  claim<T>(o: ClaimOptions | undefined, fn: (job: Claim<V>) => T | Promise<T>): Promise<T | undefined>
  /**
   * Calls `handler` with each job. The job is done if that succeeds, and fails if it throws. The worker outlasts outages. It
   * stops at `close`, at SIGTERM or when the signal aborts. The promise resolves once its running jobs have ended.
   */
  work(handler: (job: Claim<V>) => unknown, o?: WorkOptions<V>): Promise<void>
  /**
   * The jobs for a `for await` of your own, which stops as `work` does. End each with `done` or `fail`. An error or a `break`
   * fails the present job, unless it has ended.
   */
  jobs(o?: ClaimOptions): AsyncIterableIterator<Claim<V>>
  stats(o?: Abortable): Promise<QueueStats>
  /** Lists the jobs that have used up their attempts. */
  dead(o?: Abortable): AsyncIterableIterator<DeadJob<V>>
  /** Puts a dead job back into the queue. Returns whether there was one with this id. */
  requeue(id: string, o?: Abortable): Promise<boolean>
  /** Deletes a dead job. Returns whether there was one with this id. */
  discard(id: string, o?: Abortable): Promise<boolean>
}

/**
 * A job that this process works on. Its claim is renewed in the background. Ending it twice is an error. Without
 * an end, the job fails: at the end of `await using`, or when it is garbage-collected.
 */
export interface Claim<V = Buffer> extends AsyncDisposable {
  readonly id: string
  /** Throws if the value does not fit the codec. */
  readonly value: V
  /** How often the job was claimed, including this time. */
  readonly attempts: number
  /** The error with which the job has last failed. */
  readonly error: string | undefined
  /** The `traceparent` of its push. */
  readonly traceparent: string | undefined
  /** Throws a ConditionFailedError once the claim is lost or has ended. */
  check(): void
  /** Removes the job from its queue. Rejects with a ConditionFailedError if the claim was lost. */
  done(): Promise<void>
  /** Gives the job back with this error, to be claimed again after its backoff. After its last attempt, it is dead. */
  fail(error: unknown): Promise<void>
  /** Gives the job back, to be claimed again after `delay`. After its last attempt, it is dead. If the signal of its claim has aborted, the attempt does not count. */
  release(o?: { delay?: number | undefined }): Promise<void>
}
