// The same application in Node.js. It has no handler for SIGTERM, and does not ask for Ringkeep's log.
import { createServer } from 'node:http'
import ringkeep from 'ringkeep'

const db = await ringkeep.fromEnv('data')

async function visit(path) {
  if (path === '/health') return ''
  await db.put(path, 'x')
  return String(await db.incr('visits'))
}

createServer(async (request, response) => {
  try {
    response.end(await visit(request.url))
  } catch (error) {
    console.log(error.message)
    response.writeHead(500).end()
  }
}).listen(8000)
