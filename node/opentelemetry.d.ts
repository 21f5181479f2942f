// Makes each call an OpenTelemetry span, by the conventions for databases. Needs the package `@opentelemetry/api`.

import type { TracerProvider } from '@opentelemetry/api'
import type { EventualBucket, StrongBucket } from './index.js'

export interface TraceOptions {
  /** Replaces the global provider. */
  tracerProvider?: TracerProvider | undefined
  /** Adds the key of each call, as `db.query.text`. Spans never have values or the messages of errors. */
  keys?: boolean | undefined
}

/**
 * Returns a view of a store or a bucket, in which each call is a span under the active one:
 * `const db = traced(await fromEnv())`. Its buckets, locks, queues and jobs have spans, too.
 */
export function traced<B extends StrongBucket<any> | EventualBucket<any>>(store: B, o?: TraceOptions): B
