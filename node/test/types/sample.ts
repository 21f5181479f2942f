// Every kind of call as an application would write it. Compiled with --strict and never run.

import {
  Bucket,
  Client,
  ConditionFailedError,
  ConflictError,
  Context,
  type EventualBucket,
  Node,
  QuorumUnavailableError,
  RingkeepError,
  Store,
  type StrongBucket,
  TestCluster,
  TimeoutError,
  connect,
  open,
  type ClusterEvent,
  type Consistency,
  type Entry,
  type Explanation,
  type Lock,
  type ReadAnswer,
  type Receipt,
  type Status
} from 'ringkeep'

/** Compiles only if both types are the same. */
type Same<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false
function same<A, B>(_: Same<A, B>): void {}

async function plain(db: Store, signal: AbortSignal): Promise<void> {
  const receipt: Receipt = await db.put('k', new Uint8Array(1), { w: 2, timeout: 500, ttl: 0, signal })
  await db.put(Buffer.from('k'), 'v', { context: receipt.context, consistency: 'local_quorum' })
  const value = await db.get('k', { r: 2 })
  same<typeof value, Buffer | undefined>(true)
  const entry: Entry = await db.read('k')
  same<typeof entry.siblings, readonly Buffer[]>(true)
  const expires: Date | undefined = entry.expires[0]
  await db.delete('k', { context: Context.from(String(entry.context)) })
  const merged = await db.merge('k', (siblings) => Buffer.concat(siblings))
  same<typeof merged, Buffer>(true)
  const maybe = await db.merge('k', async (siblings) => (siblings.length > 1 ? undefined : 'text'), { signal })
  same<typeof maybe, Buffer | undefined>(true)
  const many = await db.getMany(new Set(['a', 'b']))
  same<typeof many, (Buffer | undefined)[]>(true)
  await db.putMany([['a', 'b'], ['c', new Uint8Array(2)]])
  for await (const [key, each] of db.scan({ prefix: 'user:', limit: 10 })) {
    same<typeof key, Buffer>(true)
    same<typeof each, Buffer>(true)
  }
  const counted: number = (await db.count({ prefix: 'user:' })) + (await db.clear())
  void [expires, counted]
}

interface Cart {
  items: string[]
}

async function typed(db: Store): Promise<void> {
  const carts = db.bucket<Cart>('carts', { codec: 'json' })
  same<typeof carts, Bucket<Cart>>(true)
  await carts.put('k', { items: [] })
  // @ts-expect-error a json bucket takes its type
  await carts.put('k', 'milk')
  const cart = await carts.merge('k', ([first]) => first ?? { items: [] })
  same<typeof cart, Cart>(true)
  const texts = db.bucket('texts', { codec: 'utf8' })
  const text = await texts.get('k')
  same<typeof text, string | undefined>(true)
  // @ts-expect-error a utf8 bucket takes strings
  await texts.put('k', Buffer.alloc(1))
  db.bucket('raw', { resolve: (siblings) => siblings[0] ?? Buffer.alloc(0) })
  const seats: StrongBucket = db.bucket('seats')
  await seats.incr('free')
  // @ts-expect-error Only eventual buckets have siblings.
  await seats.merge('free', () => '')
  const drafts: EventualBucket<string> = db.bucket('drafts', { codec: 'utf8' })
  await drafts.merge('k', (siblings) => siblings.join())
  // @ts-expect-error Only strong buckets have counters.
  await drafts.incr('k')
  // @ts-expect-error there is no such option
  await db.get('k', { w: 2 })
}

async function strong(db: Store): Promise<void> {
  await db.cluster.createBucket('stock', { n: 3 })
  const stock = db.bucket<Cart>('stock', { codec: 'json' })
  const { version }: Receipt = await stock.put('k', { items: [] }, { ifAbsent: true })
  if (version !== undefined) await stock.delete('k', { ifMatch: version })
  // @ts-expect-error a key without value has no version: use ifAbsent
  await stock.put('k', { items: [] }, { ifMatch: (await stock.read('k')).version })
  const sum = [await stock.incr('n'), await stock.incr('n', -2, { ttl: 0 }), await stock.append('log', 'text')]
  same<typeof sum, number[]>(true)
  await stock.incr('n').catch((error: RingkeepError) => stock.incr('n', 1, { retry: error.request }))
  const exact = await stock.incr('n', 1n)
  same<typeof exact, bigint>(true)
  const updated = await stock.update('k', (cart) => cart ?? { items: [] }, { timeout: 100 })
  same<typeof updated, Cart>(true)
  const maybe = await stock.update('k', async (cart) => (cart?.items.length === 0 ? undefined : cart))
  same<typeof maybe, Cart | undefined>(true)
  const moved = await stock.transaction(async (t) => {
    const cart = await t.get('{ada}cart')
    if (cart === undefined) return 0
    t.put('{ada}order', cart, { ttl: 1000 })
    t.delete('{ada}cart')
    return cart.items.length
  })
  same<typeof moved, number>(true)
  const again = await stock.transaction(async (t) => [await t.get('k')].length, { retry: 'request' })
  same<typeof again, number | undefined>(true)
  const present = await stock.update('k', () => ({ items: [] }), { retry: 'request' })
  same<typeof present, Cart | undefined>(true)
  const lock: Lock = await stock.lock('leader', { ttl: 5000, wait: 0 })
  lock.check()
  await lock.release()
  const fence = await stock.lock('leader', {}, async (held) => held.fence)
  same<typeof fence, bigint>(true)
}

async function waiting(db: Store, signal: AbortSignal): Promise<void> {
  const numbers = db.bucket<number>('numbers', { codec: 'json' })
  const verdict = await db.rateLimit('user:7', { limit: 100, per: 60_000, signal })
  same<typeof verdict, { allowed: boolean; remaining: number; retryAfter: number }>(true)
  // @ts-expect-error a limit needs its time
  await db.rateLimit('user:7', { limit: 100 })
  await using gpu = await db.lock('gpu', { permits: 3 })
  const cached = await numbers.getOrSet('sum', async () => 7, { ttl: 1000 })
  same<typeof cached, number>(true)
  const queue = numbers.queue('sums', { maxAttempts: 3 })
  await queue.requeue(await queue.push(1, { delay: 1000 }))
  await numbers.transaction((t) => t.push('{a}sums', 1))
  await using job = await queue.claim({ ttl: 1000, wait: 1000, signal })
  await job?.done()
  const doubled = await queue.claim({}, async ({ value }) => value * 2)
  same<typeof doubled, number | undefined>(true)
  for await (const { value } of queue.dead()) same<typeof value, number>(true)
  for await (const { value } of numbers.watch({ prefix: 'a', signal })) same<typeof value, number | undefined>(true)
  using messages = await numbers.subscribe('room')
  await numbers.publish('room', 1)
  const step = await messages.next({ wait: 1000 })
  if (!step.done) same<typeof step.value.value, number>(true)
  using flags = await numbers.mirror({ prefix: 'flags:', maxAge: 60_000 })
  const flag = flags.get('flags:beta')
  same<typeof flag, number | undefined>(true)
  gpu.check()
}

async function stores(): Promise<void> {
  const node: Node = await open('data', { listen: '127.0.0.1:0', create: true, durability: 'sync', config: { n: 2, limits: { value_bytes: 64 } } })
  const address: string | undefined = node.address
  const level: Consistency = 'each_quorum'
  const client: Client = await connect(['ringkeep://127.0.0.1:7400'], { consistency: level, timeout: 2000 })
  const tls = { cert: 'member.pem', key: 'member.key.pem', ca: 'ca.pem' }
  const guarded: Node = await open('data', { tls: { ...tls, tokens: 'tokens.toml' } })
  const guest: Client = await connect(undefined, { tls: { ca: tls.ca }, token: 'a secret', location: 'cloud/eu/b' })
  void [guarded, guest]
  await node.ready({ timeout: 100 })
  const status: Status = await node.cluster.status()
  await node.cluster.createBucket('carts', { kind: 'eventual', n: { eu: 2, us: 1 }, w: 'quorum', r: 1, resolver: 'siblings', ttl: 1000 })
  const names: string[] = (await client.cluster.buckets()).map((bucket) => bucket.name)
  await using cluster = await TestCluster.start(3, { n: 3 })
  await cluster.kill(0)
  await cluster.restart(0)
  await cluster.partition([0], [1, 2])
  await cluster.heal()
  await cluster.settle(1000)
  const explained: Explanation = await client.explain('k')
  const held: Date | undefined = explained.replicas[0]?.record?.time
  const answer: ReadAnswer | undefined = explained.reads[0]
  for await (const event of client.cluster.events({ signal: AbortSignal.timeout(1) })) {
    const seen: ClusterEvent = event
    void [seen.kind, seen.time.getTime(), seen.node, held, answer, status.available]
  }
  node.unref().ref()
  await node.close({ timeout: 100 })
  void [address, status.members[0]?.hintsPending, names, node.metrics()['puts']]
  // @ts-expect-error handles are not made with new
  new Node()
}

function errors(error: unknown): string {
  if (error instanceof TimeoutError) return `${error.received} of ${error.needed}`
  if (error instanceof QuorumUnavailableError) return JSON.stringify(error.replicas)
  if (error instanceof ConditionFailedError) return `${error.key}: ${error.value ?? 'no value'}, ${error.version}`
  if (error instanceof ConflictError) return String(error.siblings.length)
  if (error instanceof RingkeepError) return `${error.code} ${error.retryable} ${error.maybeApplied} ${String(error.cause)}`
  return ''
}

void [plain, typed, strong, waiting, stores, errors]
