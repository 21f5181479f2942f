// The basic flows of programs for Node.js: node flows.js NAME URL. Each asks the test to kill the leader once.
'use strict'

const assert = require('node:assert/strict')
const { once } = require('node:events')
const { setTimeout: sleep } = require('node:timers/promises')
const { promisify } = require('node:util')
const Redis = require('ioredis')
const { createClient } = require('redis')

const [name, url] = process.argv.slice(2)
const JOBS = 60

async function killLeader() {
  console.log('kill')
  await once(process.stdin, 'data')
}

async function until(condition) {
  while (!(await condition())) await sleep(20)
}

/** Pushes jobs, some of which fail once, and waits until all are completed. */
async function runJobs(push, start, completed) {
  const [done, failed] = [new Set(), new Set()]
  start(async ({ data: { number } }) => {
    await sleep(20)
    if (number % 10 === 0 && !failed.has(number)) throw new Error(`attempt ${failed.add(number).size} fails`)
    return done.add(number).size
  })
  for (let number = 0; number < JOBS; number++) await push(number)
  await until(() => done.size >= JOBS / 10)
  await killLeader()
  await until(async () => (await completed()) === JOBS)
  assert.equal(done.size, JOBS)
}

const options = (number) => ({ attempts: 2, backoff: 50, delay: number % 7 === 0 ? 200 : 0, priority: number % 3 })

const FLOWS = {
  async bullmq() {
    const { FlowProducer, Queue, QueueEvents, Worker } = require('bullmq')
    const connection = new Redis(url, { maxRetriesPerRequest: null })
    const [queue, events] = [new Queue('q', { connection }), new QueueEvents('q', { connection })]
    const start = (work) => new Worker('q', work, { connection, concurrency: 2 })
    await runJobs((number) => queue.add('job', { number }, options(number)), start, () => queue.getCompletedCount())
    const child = { name: 'child', queueName: 'q', data: { number: 101 } }
    const { job } = await new FlowProducer({ connection }).add({ ...child, data: { number: 102 }, children: [child] })
    assert.equal(await job.waitUntilFinished(events), JOBS + 2)
    await queue.upsertJobScheduler('often', { every: 100, limit: 2 }, { data: { number: 103 } })
    await until(async () => (await queue.getCompletedCount()) === JOBS + 4)
    await queue.obliterate({ force: true })
  },

  async bull() {
    const queue = new (require('bull'))('q', url)
    await runJobs((number) => queue.add({ number }, options(number)), (work) => queue.process(2, work), () => queue.getCompletedCount())
  },

  async 'bee-queue'() {
    const queue = new (require('bee-queue'))('q', { redis: { url } })
    const push = (number) => queue.createJob({ number }).retries(1).save()
    await runJobs(push, (work) => queue.process(2, work), async () => (await queue.checkHealth()).succeeded)
  },

  async 'socket.io'() {
    const { createAdapter } = require('@socket.io/redis-adapter')
    const serve = async () => {
      const http = require('node:http').createServer().listen(0, '127.0.0.1')
      await once(http, 'listening')
      const io = new (require('socket.io').Server)(http, { adapter: createAdapter(new Redis(url), new Redis(url)) })
      return [io.on('connection', (socket) => socket.join('room')), http.address().port]
    }
    const [[one], [, port]] = [await serve(), await serve()]
    const client = require('socket.io-client').io(`http://127.0.0.1:${port}`)
    await until(async () => (await one.in('room').fetchSockets()).length === 1)
    for (const text of ['before', 'after']) {
      if (text === 'after') await killLeader()
      one.to('room').emit('news', text)
      assert.deepEqual(await once(client, 'news'), [text])
    }
  },

  async 'connect-redis'() {
    const { RedisStore } = await import('connect-redis')
    const store = new RedisStore({ client: await createClient({ url }).connect() })
    const call = (method, ...rest) => promisify((...all) => void store[method](...all))(...rest)
    await call('set', 'id', { user: 'ada', cookie: {} })
    await killLeader()
    await call('touch', 'id', { cookie: {} })
    assert.deepEqual([(await call('get', 'id')).user, await call('length')], ['ada', 1])
    await call('destroy', 'id')
    assert.equal(await call('length'), 0)
  },

  async 'rate-limiter-flexible'() {
    const { RateLimiterRedis } = require('rate-limiter-flexible')
    const limiter = new RateLimiterRedis({ storeClient: new Redis(url), points: 2, duration: 1000 })
    assert.equal((await limiter.consume('ada')).remainingPoints, 1)
    await killLeader()
    assert.equal((await limiter.consume('ada')).remainingPoints, 0)
    await assert.rejects(limiter.consume('ada'), { consumedPoints: 3 })
  },

  async keyv() {
    const keyv = require('@keyv/redis').createKeyv(url, { namespace: 'n' })
    await keyv.setMany([{ key: 'a', value: 1 }, { key: 'b', value: [2], ttl: 1e6 }])
    await killLeader()
    assert.deepEqual(await keyv.getMany(['a', 'b']), [1, [2]])
    await keyv.clear()
    assert.equal(await keyv.has('a'), false)
  },
}

FLOWS[name]().then(() => process.exit(0))
