// Checks that a traced store or bucket keeps its type.

import { trace } from '@opentelemetry/api'
import { type Node, open } from 'ringkeep'
import { traced } from 'ringkeep/opentelemetry'

const db: Node = traced(await open())
const names = traced(db.bucket('names', { codec: 'utf8' }), { keys: true, tracerProvider: trace.getTracerProvider() })
const name: string | undefined = await names.get('user:1')
// @ts-expect-error: the store must be open
traced(open())
