// A web application in Node.js: `app.mjs SOCKET`. All its other configuration is in the environment.
// `src/deployment.rs` lists the requests.
import { createServer } from 'node:http'
import ringkeep from '../../../node/index.js'

const db = await ringkeep.fromEnv('data')

async function answer(action, key, body) {
  if (action === 'put') return db.put(key, body).then(() => '')
  if (action === 'incr') return String(await db.incr(key))
  if (action === 'startup') return db.ready({ timeout: 1000 }).then(() => '')
  if (action === 'archived') return db.cluster.waitArchived().then(() => '')
  if (action === 'scan') {
    let lines = ''
    for await (const [found, value] of db.scan({ prefix: key })) lines += `${found} ${value}\n`
    return lines
  }
  const { health, members, notes } = await db.cluster.status()
  return `${health} ${members.length} ${JSON.stringify(notes)}`
}

const server = createServer(async (request, response) => {
  const [, action, key] = request.url.split('/')
  let text
  try {
    text = await answer(action, key, Buffer.concat(await request.toArray()))
  } catch (error) {
    response.statusCode = error.maybeApplied === false ? 503 : 500
    text = `${error.code}: ${error.message}`
  }
  response.setHeader('content-length', Buffer.byteLength(text)).end(text)
}).listen(process.argv[2])

process.on('SIGTERM', () => server.close(() => db.close()))
