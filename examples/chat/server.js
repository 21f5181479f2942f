'use strict'
// One replica of a chat with logins, limits and a mail queue. The replicas keep all data themselves.

const crypto = require('node:crypto')
const http = require('node:http')
const path = require('node:path')
const { setTimeout: sleep } = require('node:timers/promises')
const { promisify } = require('node:util')
const express = require('express')
const { rateLimit } = require('express-rate-limit')
const session = require('express-session')
const { fromEnv } = require('ringkeep')
const { RateLimitStore } = require('ringkeep/express-rate-limit')
const { SessionStore } = require('ringkeep/express-session')
const { createAdapter } = require('ringkeep/socket.io')
const { Server } = require('socket.io')

const MINUTE = 60_000
/** It has the tag of the users' keys, so that one transaction can write to both. */
const MAIL = '{users}mail'

/** Checks a password. The first login with a name creates the user and queues a mail: both or neither. */
async function signIn(data, name, password) {
  const user = await data.transaction(async (t) => {
    const known = await t.get(`{users}:${name}`)
    if (known) return known
    const salt = crypto.randomUUID()
    const created = { salt, hash: await hash(password, salt) }
    t.put(`{users}:${name}`, created)
    t.push(MAIL, { to: name, text: 'Welcome!' })
    return created
  })
  return crypto.timingSafeEqual(Buffer.from(user.hash), Buffer.from(await hash(password, user.salt)))
}

async function hash(password, salt) {
  return (await promisify(crypto.scrypt)(password, salt, 32)).toString('hex')
}

function website(db, data, sessions) {
  const app = express().use(sessions, express.urlencoded())
  const attempts = rateLimit({ store: new RateLimitStore(db), windowMs: 15 * MINUTE, limit: 10 })
  app.get('/', (request, response) => response.sendFile(path.join(__dirname, request.session.name ? 'chat.html' : 'login.html')))
  app.post('/login', attempts, async (request, response) => {
    const { name = '', password = '' } = request.body ?? {}
    if (!/^\w{1,20}$/.test(name) || !(await signIn(data, String(name), String(password)))) {
      return response.status(403).send('Wrong name or password.')
    }
    await promisify(request.session.regenerate).call(request.session)
    request.session.name = String(name)
    await promisify(request.session.save).call(request.session)
    response.redirect('/')
  })
  return app
}

/** Stores a message. Returns the reason if it is refused. */
async function say(data, flags, name, id, text) {
  if (flags.get('flags:read-only')) return 'The chat is read-only.'
  const limit = await data.rateLimit(`messages:${name}`, { limit: 20, per: MINUTE })
  if (!limit.allowed) return `Too fast. Wait ${Math.ceil(limit.retryAfter / 1000)} s.`
  // The browser repeats a message whose answer was lost.
  await data.update('history', (all = []) => (all.some((old) => old.id === id) ? all : [...all.slice(-99), { id, name, text }]))
  for (const to of new Set(text.match(/(?<=@)\w+/g))) {
    if (await data.get(`{users}:${to}`)) await data.queue(MAIL).push({ to, text: `${name} wrote: ${text}` })
  }
}

function welcome(io, data, flags, socket) {
  const { session } = socket.request
  if (!session.name) return socket.disconnect()
  const { name } = session
  const on = (event, handle) => socket.on(event, async (...args) => handle(...args).catch(console.error))
  socket.join(session.id)
  on('say', async (id, text, answer) => answer(await say(data, flags, name, String(id).slice(0, 40), String(text).slice(0, 500))))
  on('load', async (answer) => {
    const users = await data.getOrSet('user-count', () => data.count({ prefix: '{users}:' }), { ttl: 10_000 })
    answer({ name, users, replica: process.pid, history: (await data.get('history')) ?? [] })
  })
  // The adapter takes these two to the sockets on all replicas.
  on('typing', async () => socket.broadcast.emit('typing', name))
  on('logout', async () => {
    await promisify(session.destroy).call(session)
    io.in(session.id).disconnectSockets()
  })
}

/** Sends one mail, if one comes. Only two replicas at a time may use the mail server. */
function sendMail(data, signal) {
  return data.queue(MAIL).claim({ wait: MINUTE, signal }, ({ value }) =>
    data.lock('mail-server', { permits: 2, wait: MINUTE }, () => console.log(`mail to ${value.to}: ${value.text}`))
  )
}

/** Shows each new message on this replica. A broadcast can be lost in a fault, but a watch catches up. */
async function showMessages(io, data, signal) {
  for await (const { value } of await data.watch('history', { signal })) io.local.emit('history', value ?? [])
}

/** Repeats a task until the signal, also after errors. */
async function repeat(signal, task) {
  while (!signal.aborted) {
    await task().catch((error) => signal.aborted || sleep(1000, console.error(error)))
  }
}

async function main() {
  const db = await fromEnv(process.env.DATA ?? 'data')
  const data = db.bucket('default', { codec: 'json' })
  const flags = await data.mirror({ prefix: 'flags:' })
  const secret = await data.getOrSet('cookie-secret', () => crypto.randomUUID())
  const sessions = session({ store: new SessionStore(db), secret, resave: false, saveUninitialized: false, cookie: { sameSite: 'strict' } })

  const server = http.createServer(website(db, data, sessions))
  // WebSockets need no sticky sessions in the load balancer.
  const io = new Server(server, { adapter: createAdapter(db), transports: ['websocket'] })
  io.engine.use(sessions)
  io.on('connection', (socket) => welcome(io, data, flags, socket))

  const stopping = new AbortController()
  const { signal } = stopping
  const tasks = [repeat(signal, () => sendMail(data, signal)), repeat(signal, () => showMessages(io, data, signal))]
  server.listen(process.env.PORT ?? 8000, process.env.HOST, () => process.send?.(server.address().port))
  process.once('SIGTERM', async () => {
    stopping.abort()
    // Browsers keep idle connections open, which would delay the end.
    setTimeout(() => server.closeAllConnections(), 1000)
    await Promise.all([io.close(), ...tasks])
    await db.close() // hands this replica's data to the others
    process.exit()
  })
}

main()
