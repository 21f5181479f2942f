'use strict'
// The other process of caller.js. Prints a line when it is ready, and then the time at which each change arrives.

const Redis = require('ioredis')

const ringkeep = require(process.argv[2])
const plan = JSON.parse(process.argv[3])
const arrived = () => console.log(String(process.hrtime.bigint()))

async function main() {
  if (process.argv[4] === 'ring') {
    const db = await ringkeep.connect(plan.seeds)
    for await (const _ of await db.bucket('watched').watch('signal')) arrived()
  } else {
    await new Redis(plan.redis_port, '127.0.0.1').on('message', arrived).subscribe('signal')
    arrived()
  }
}

main()
