'use strict'
// The application of app.py in Node.js. Prints the names of its steps. Then it repeats each step that its input names,
// and prints the calls and their seconds.

const { spawn } = require('node:child_process')
const { existsSync } = require('node:fs')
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
const [JOBS, WORKERS, CHANGES] = [1000, 4, 200]

const hundred = (at) => KEYS.slice(at - (at % 100), at - (at % 100) + 100)

async function filled(bucket) {
  await bucket.putMany(KEYS.map((key) => [key, VALUE]))
  return bucket
}

// Fills a queue, and measures how long the workers need to empty it. `work` returns whether it got a job.
async function jobs(push, work) {
  for (const key of KEYS.slice(0, JOBS)) await push(key.padEnd(VALUE.length))
  const start = performance.now()
  let done = 0
  await Promise.all(Array.from({ length: WORKERS }, async () => { while (await work()) done++ }))
  return [done, (performance.now() - start) / 1000]
}

// Starts a watcher. Returns a round in which each change counts with the median time until it arrives there.
async function watched(store, change) {
  await change()
  const command = [`${__dirname}/watcher.js`, ...process.argv.slice(2), store]
  const watcher = spawn(process.execPath, command, { stdio: ['ignore', 'pipe', 'inherit'] })
  const lines = readline.createInterface({ input: watcher.stdout })[Symbol.asyncIterator]()
  await lines.next()
  return async () => {
    const delays = []
    while (delays.length < CHANGES) {
      const start = process.hrtime.bigint()
      await change()
      delays.push(Number(BigInt((await lines.next()).value) - start) / 1e9)
    }
    return [CHANGES, CHANGES * delays.sort((a, b) => a - b)[CHANGES / 2]]
  }
}

// Reads 100 keys in a loop without a function of its own, which would take longer than a read.
function reads(map) {
  const start = performance.now()
  let found = 0
  for (let at = 0; at < 200_000; at++) if (map.get(KEYS[at % 100]) !== undefined) found++
  return [found, (performance.now() - start) / 1000]
}

// Returns the steps that measure a whole round themselves.
async function rounds(db, redis) {
  const queue = db.queue('jobs')
  const redisWork = async () => {
    const job = await redis.lmoveBuffer('jobs', 'claimed', 'LEFT', 'RIGHT')
    return job !== null && redis.lrem('claimed', 1, job)
  }
  // A mirror and a watch make the members note each write, so they have a bucket of their own.
  await db.cluster.createBucket('watched')
  const bucket = await filled(db.bucket('watched'))
  const [mirror, map] = [await bucket.mirror({ prefix: 'user:' }), new Map(KEYS.map((key) => [key, VALUE]))]
  return {
    'ring jobs': () => jobs((value) => queue.push(value), () => queue.claim({}, () => true)),
    'redis jobs': () => jobs((value) => redis.rpush('jobs', value), redisWork),
    'ring watch': await watched('ring', () => bucket.put('signal', VALUE)),
    'redis watch': await watched('redis', () => redis.publish('signal', VALUE)),
    'memory mirror': () => reads(mirror),
    'memory dict': () => reads(map)
  }
}

async function ringSteps(db) {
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

async function redisSteps(redis) {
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

async function floorSteps() {
  const addon = `${plan.directory}/floor.node`
  if (!existsSync(addon)) return {}
  const floor = require(addon)
  // The calls that wait for each member, oldest first.
  const waiting = [[], [], []]
  floor.open(plan.directory, ...plan.floor_ports, (member, count, values) => {
    for (let at = 0; at < count; at++) {
      const resolve = waiting[member].shift()
      resolve(values?.subarray(at * VALUE.length, (at + 1) * VALUE.length))
    }
  })
  // All calls of one turn share their frames.
  let isFlushDue = false
  const flush = () => {
    isFlushDue = false
    floor.flush()
  }
  const answerOf = (member) => {
    if (!isFlushDue) process.nextTick(flush)
    isFlushDue = true
    return new Promise((resolve) => waiting[member].push(resolve))
  }
  const get = (key) => answerOf(floor.begin(key))
  const put = (key) => answerOf(floor.begin(key, VALUE))
  for (const key of KEYS) await put(key)
  if (!VALUE.equals(await get(KEYS[0]))) throw new Error('the floor returns a wrong value')
  return { 'floor get': get, 'floor put': put, 'floor get_many': (_, at) => Promise.all(hundred(at).map(get)) }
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

async function repeatConcurrently(step) {
  const start = performance.now()
  let calls = 0
  const caller = async () => {
    while (performance.now() - start < plan.seconds * 1000) await step(KEYS[calls++ % KEYS.length])
  }
  await Promise.all(Array.from({ length: 64 }, caller))
  return [calls, (performance.now() - start) / 1000]
}

// Returns a round with 64 callers for each step.
function concurrentRounds(steps) {
  return Object.fromEntries(Object.entries(steps).map(([name, step]) => [`${name} x64`, () => repeatConcurrently(step)]))
}

async function main() {
  const db = await ringkeep.open(`${plan.directory}/member`, { listen: plan.seeds[0], seeds: plan.seeds })
  const redis = new Redis(plan.redis_port, '127.0.0.1')
  const steps = { ...(await ringSteps(db)), ...(await redisSteps(redis)), ...(await floorSteps()), ...(await embeddedSteps()) }
  const whole = { ...(await rounds(db, redis)), ...concurrentRounds(steps) }
  console.log(JSON.stringify(Object.keys({ ...steps, ...whole })))
  const done = {}
  for await (const name of readline.createInterface({ input: process.stdin })) {
    const [calls, seconds] = await (whole[name]?.() ?? repeat(steps[name], done[name] ?? 0))
    done[name] = (done[name] ?? 0) + calls
    console.log(JSON.stringify([calls, seconds]))
  }
}

main()
