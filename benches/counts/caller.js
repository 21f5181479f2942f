'use strict'
// The member of counts.py that makes the calls in Node.js. Usage: caller.js PACKAGE DIRECTORY SEEDS
// Each line of its input names an operation and a count. It prints a line when it is ready, and after each of these.

const readline = require('node:readline')
const { setTimeout: sleep } = require('node:timers/promises')

const ringkeep = require(process.argv[2])
const VALUE = Buffer.alloc(100, 'v')

const keys = (prefix, length) => Array.from({ length }, (_, number) => prefix + String(number).padStart(8, '0'))
const isSettled = ({ health, members, partitionsMoving }) => health === 'healthy' && members.length === 3 && !partitionsMoving

// Keys with the same tag are in one shard, so each member has one role.
async function tagLedBy(db, address) {
  const { members } = await db.cluster.status()
  const leader = members.find((member) => member.address === address)
  for (let number = 100; ; number++) {
    const tag = `{${number}}`
    const { replicas } = await db.explain(tag)
    if (replicas[0].id === leader.id) return tag
  }
}

// A worker that is one job behind. The end of that job claims the next one.
let held
async function job(queue, jobs) {
  await queue.push(VALUE)
  await held?.done()
  held = (await jobs.next()).value
}

async function repeat({ callers, call }, count) {
  let begun = 0
  const caller = async () => {
    while (begun < count) await call(begun++)
  }
  await Promise.all(Array.from({ length: callers }, caller))
}

async function main() {
  const seeds = process.argv[4].split(',')
  const db = await ringkeep.open(process.argv[3], { listen: seeds[0], seeds })
  await db.ready()
  while (!isSettled(await db.cluster.status())) await sleep(200)
  const tag = await tagLedBy(db, seeds[1])
  const other = keys(tag, 500)
  const spread = keys('user:', 1000)
  const queue = db.queue(`${tag}jobs`)
  const jobs = queue.jobs({ ttl: 3_600_000 })
  await db.putMany([...other, ...spread].map((key) => [key, VALUE]))
  const operations = {
    'put, second leads': { callers: 1, call: (n) => db.put(other[n % 500], VALUE) },
    'get, second leads': { callers: 1, call: (n) => db.get(other[n % 500]) },
    'put, 64 callers': { callers: 64, call: (n) => db.put(spread[n % 1000], VALUE) },
    'get, 64 callers': { callers: 64, call: (n) => db.get(spread[n % 1000]) },
    'job: push, claim, done': { callers: 1, call: () => job(queue, jobs) }
  }
  console.log()
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [name, count] = JSON.parse(line)
    await repeat(operations[name], count)
    console.log()
  }
}

main()
