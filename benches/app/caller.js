'use strict'
// The application of app.py in Node.js. Prints the names of its steps. Then it repeats each step that its input names,
// and prints the calls and their seconds.

const readline = require('node:readline')
const { setTimeout: sleep } = require('node:timers/promises')
const { ClassicLevel } = require('classic-level')
const Redis = require('ioredis')
const lmdb = require('lmdb')

const ringkeep = require(process.argv[2])
const plan = JSON.parse(process.argv[3])
const KEYS = Array.from({ length: 10_000 }, (_, number) => `user:${String(number).padStart(8, '0')}`)
const VALUE = Buffer.alloc(100, 'v')
const UNLOCK = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end"

const hundred = (at) => KEYS.slice(at - (at % 100), at - (at % 100) + 100)

async function filled(bucket) {
  await bucket.putMany(KEYS.map((key) => [key, VALUE]))
  return bucket
}

async function ringSteps() {
  const db = await ringkeep.open(`${plan.directory}/member`, { listen: plan.seeds[0], seeds: plan.seeds })
  await db.ready()
  const isHealthy = ({ health, members, partitionsMoving }) => health === 'healthy' && members.length === 3 && !partitionsMoving
  while (!isHealthy(await db.cluster.status())) await sleep(100)
  await filled(db)
  const steps = {
    'ring get': (key) => db.get(key),
    'ring put': (key) => db.put(key, VALUE),
    'ring incr': (key) => db.incr(`count:${key}`),
    'ring get_many': (_, at) => db.getMany(hundred(at)),
    'ring lock': async (key) => (await db.lock(`lock:${key}`, { ttl: 10_000 })).release()
  }
  try {
    await db.cluster.createBucket('local', { localReads: true })
  } catch (error) {
    if (!(error instanceof ringkeep.InvalidArgumentError)) throw error
    console.error(error.message)
    return steps
  }
  const local = await filled(db.bucket('local'))
  return { ...steps, 'ring local_get': (key) => local.get(key) }
}

async function redisSteps() {
  const redis = new Redis(plan.redis_port, '127.0.0.1')
  redis.defineCommand('unlock', { numberOfKeys: 1, lua: UNLOCK })
  await redis.mset(KEYS.flatMap((key) => [key, VALUE]))
  return {
    'redis get': (key) => redis.getBuffer(key),
    'redis put': (key) => redis.set(key, VALUE),
    'redis incr': (key) => redis.incr(`count:${key}`),
    'redis get_many': (_, at) => redis.mgetBuffer(hundred(at)),
    // The lock from the documentation of Redis.
    'redis lock': async (key) => {
      const token = String(Math.random())
      await redis.set(`lock:${key}`, token, 'PX', 10_000, 'NX')
      await redis.unlock(`lock:${key}`, token)
    }
  }
}

async function embeddedSteps() {
  const alone = await filled(await ringkeep.open(`${plan.directory}/alone`))
  const level = new ClassicLevel(`${plan.directory}/level`, { valueEncoding: 'buffer' })
  const mapped = lmdb.open({ path: `${plan.directory}/lmdb`, encoding: 'binary' })
  await Promise.all(KEYS.map((key) => mapped.put(key, VALUE)))
  return {
    'alone get': (key) => alone.get(key),
    'alone put': (key) => alone.put(key, VALUE),
    // It is synchronous, so it is not awaited.
    'embedded get': (key) => void mapped.get(key),
    'embedded put': (key) => level.put(key, VALUE)
  }
}

async function repeat(step, first) {
  const start = performance.now()
  let calls = 0
  while (performance.now() - start < plan.seconds * 1000) {
    for (const end = calls + 50; calls < end; calls++) {
      const at = (first + calls) % KEYS.length
      const pending = step(KEYS[at], at)
      if (pending !== undefined) await pending
    }
  }
  return [calls, (performance.now() - start) / 1000]
}

async function main() {
  const steps = { ...(await ringSteps()), ...(await redisSteps()), ...(await embeddedSteps()) }
  console.log(JSON.stringify(Object.keys(steps)))
  const done = {}
  for await (const name of readline.createInterface({ input: process.stdin })) {
    const [calls, seconds] = await repeat(steps[name], (done[name] ??= 0))
    done[name] += calls
    console.log(JSON.stringify([calls, seconds]))
  }
}

main()
