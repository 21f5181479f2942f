'use strict'
// Tests the adapters with their frameworks: two web servers share a ring of three, of which one member is killed.

const assert = require('node:assert/strict')
const { once } = require('node:events')
const http = require('node:http')
const { test } = require('node:test')
const { setTimeout: sleep } = require('node:timers/promises')
const { promisify } = require('node:util')
const express = require('express')
const { rateLimit } = require('express-rate-limit')
const session = require('express-session')
const { TestCluster, connect, open } = require('ringkeep')
const { RateLimitStore } = require('ringkeep/express-rate-limit')
const { SessionStore } = require('ringkeep/express-session')
const { createAdapter } = require('ringkeep/socket.io')
const { Server } = require('socket.io')
const { io: socketClient } = require('socket.io-client')

const HOUR = 3_600_000

/** Starts a ring, and returns two clients. `kill` ends the leader of a key. */
async function ring(t) {
  const cluster = await TestCluster.start(3)
  const uri = `ringkeep://${cluster.nodes.map((node) => node.address)}?timeout=120s`
  const stores = [await connect(uri), await connect(uri)]
  t.after(async () => {
    for (const store of stores) await store.close()
    await cluster.close()
  })
  const kill = async (key) => {
    await stores[0].get(key)
    const leader = await until(async () => (await stores[0].explain(key)).replicas.find(({ role }) => role === 'leader'))
    await cluster.kill(cluster.nodes.findIndex(({ id }) => id === leader.id))
  }
  return { stores, kill }
}

async function until(condition) {
  for (const end = Date.now() + 120_000; Date.now() < end; await sleep(20)) {
    const result = await condition()
    if (result) return result
  }
  assert.fail(`never true: ${condition}`)
}

/** Starts a server, and returns its URL. */
async function listen(t, server) {
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.after(() => server.close().closeAllConnections())
  return `http://127.0.0.1:${server.address().port}`
}

function shop(db) {
  const app = express()
  app.use(session({ store: new SessionStore(db), secret: 'secret', resave: false, saveUninitialized: false, cookie: { maxAge: HOUR } }))
  app.get('/login', (request, response) => response.send((request.session.user = 'Ada')))
  app.get('/user', (request, response) => response.send(request.session.user ?? 'nobody'))
  app.get('/logout', (request, response, next) => request.session.destroy((error) => (error ? next(error) : response.end())))
  return http.createServer(app)
}

test('an_express_session_is_on_every_server_and_survives_a_killed_member', async (t) => {
  const { stores, kill } = await ring(t)
  const [one, other] = await Promise.all(stores.map((db) => listen(t, shop(db))))
  const login = await fetch(`${one}/login`)
  await login.text()
  const [cookie] = login.headers.get('set-cookie').split(';')
  const get = async (url) => (await fetch(url, { headers: { cookie } })).text()
  const { value: [key] } = await stores[0].scan({ prefix: 'session:' }).next()
  const expires = async () => (await stores[0].read(key)).expires[0]
  const first = await expires()
  assert.ok(first > Date.now() + HOUR / 2 && first < Date.now() + 2 * HOUR)

  await kill(key)
  assert.equal(await get(`${other}/user`), 'Ada')
  assert.ok((await expires()) > first, 'a request extends the session')
  await get(`${other}/logout`)
  assert.equal(await get(`${one}/user`), 'nobody')
})

test('the_session_store_lists_expires_and_clears_only_its_sessions', async () => {
  const db = await open()
  const store = new SessionStore(db)
  const call = (name, ...args) => promisify(store[name]).apply(store, args)
  await db.put('order', 'kept')
  await call('set', 'a', { user: 'Ada', cookie: {} })
  await call('set', 'old', { cookie: { expires: new Date(0) } })
  await until(async () => (await call('get', 'old')) === null)
  await call('touch', 'old', { cookie: {} })
  assert.deepEqual([{ ...(await call('all')) }, await call('length')], [{ a: { user: 'Ada', cookie: {} } }, 1])
  await call('clear')
  assert.deepEqual([await call('length'), await db.count()], [0, 1])
  await db.close()
  await assert.rejects(call('get', 'a'), { code: 'RINGKEEP_CLOSED' })
})

test('servers_share_one_express_rate_limit_while_a_member_is_killed', async (t) => {
  const { stores, kill } = await ring(t)
  const limiters = stores.map((db) => rateLimit({ store: new RateLimitStore(db), windowMs: HOUR, limit: 10, keyGenerator: () => 'ada' }))
  const urls = await Promise.all(limiters.map((limiter) => listen(t, http.createServer(express().use(limiter, (_, response) => response.end())))))
  const passed = async (count) => {
    const responses = await Promise.all(Array.from({ length: count }, (_, i) => fetch(urls[i % 2])))
    return responses.filter(({ ok }) => ok).length
  }
  assert.equal(await passed(4), 4)
  await kill('rate-limit:ada')
  assert.equal(await passed(20), 6)
  const refused = await fetch(urls[0])
  assert.equal(refused.status, 429)
  assert.ok(refused.headers.get('retry-after') > 1800)
  await limiters[0].resetKey('ada')
  assert.equal(await passed(2), 2)
})

test('the_rate_limit_store_takes_hits_back_only_within_their_window', async () => {
  const db = await open()
  const store = new RateLimitStore(db)
  store.init({ windowMs: HOUR })
  await store.decrement('ada')
  assert.equal(await store.get('ada'), undefined)
  const { resetTime } = await store.increment('ada')
  await store.decrement('ada')
  await store.decrement('ada')
  assert.deepEqual(await store.get('ada'), { totalHits: 0, resetTime })
  await store.resetAll()
  assert.equal(await db.count(), 0)
  await db.close()
})

/** Starts a Socket.IO server with one connected client, which collects the events `news`. */
async function chatServer(t, db) {
  const server = http.createServer()
  const io = new Server(server, { adapter: createAdapter(db, { heartbeatInterval: 500, heartbeatTimeout: HOUR, onError: () => {} }) })
  const client = socketClient(await listen(t, server), { transports: ['websocket'], forceNew: true })
  const [[socket]] = await Promise.all([once(io, 'connection'), new Promise((connected) => client.once('connect', connected))])
  const news = []
  client.on('news', (item) => news.push(item)).on('question', (answer) => answer(client.id))
  const close = () => (client.close(), io.close())
  t.after(close)
  return { io, socket, client, news, close }
}

test('socket_io_reaches_the_clients_of_all_servers_after_a_member_is_killed', async (t) => {
  const { stores, kill } = await ring(t)
  const [one, other] = [await chatServer(t, stores[0]), await chatServer(t, stores[1])]
  await kill('socket.io:/')
  // Packets can be lost until both subscriptions have recovered.
  for (const [from, to] of [[one, other], [other, one]]) await until(() => (from.socket.broadcast.emit('news', 'ping'), to.news.length))

  const items = [...Array(500).keys(), 'b\n"text"', { file: Buffer.alloc(300_000, 7) }, 'end']
  one.io.to('empty room').emit('news', 'for nobody')
  for (const item of items) one.io.emit('news', item)
  for (const { news } of [one, other]) {
    await until(() => news.includes('end'))
    assert.deepEqual(news.filter((item) => item !== 'ping'), items)
  }

  const ids = [one.client.id, other.client.id].sort()
  assert.deepEqual((await one.io.timeout(120_000).emitWithAck('question')).sort(), ids)
  one.io.socketsJoin('room')
  await until(() => one.socket.rooms.has('room') && other.socket.rooms.has('room'))
  assert.deepEqual((await other.io.in('room').timeout(120_000).fetchSockets()).map(({ id }) => id).sort(), ids)
  const told = once(other.io, 'between servers')
  other.io.on('fault', () => assert.fail('a listener throws'))
  for (let i = 0; i < 2; i++) one.io.serverSideEmit('fault')
  one.io.serverSideEmit('between servers', 7)
  assert.deepEqual(await told, [7])

  await other.close()
  await until(async () => (await one.io.of('/').adapter.serverCount()) === 1)
})

test('a_saved_session_keeps_its_last_touch_and_an_ended_one_stays_ended', async () => {
  const db = await open()
  const store = new SessionStore(db)
  const call = (name, ...args) => promisify(store[name]).apply(store, args)
  const lasting = (hours) => ({ cookie: { expires: new Date(Date.now() + hours * HOUR) } })
  await call('set', 'a', lasting(1))
  const early = await call('load', 'a')
  await call('touch', 'a', lasting(9))
  await call('set', 'a', early)
  const loaded = await call('load', 'a')
  await call('set', 'a', loaded)
  assert.ok((await db.read('session:a')).expires[0] > Date.now() + 8 * HOUR)
  await call('destroy', 'a')
  await call('set', 'a', loaded)
  assert.equal(await call('get', 'a'), null)
  await db.close()
})

test('socket_io_serves_its_own_sockets_at_once', async (t) => {
  const db = await open()
  const { io, socket, news, close } = await chatServer(t, db)
  io.socketsJoin('game')
  io.to('game').emit('news', 'over')
  socket.leave('game')
  await until(() => news.length)
  await close()
  await db.close()
})

test('a_touched_session_from_the_list_keeps_its_expiry_when_it_is_saved', async (t) => {
  const db = await open()
  t.after(() => db.close())
  const store = new SessionStore(db)
  const call = (name, ...args) => promisify(store[name]).apply(store, args)
  const expiring = (time) => ({ cookie: { expires: new Date(Date.now() + time) } })
  await call('set', 'ada', expiring(HOUR))
  await call('touch', 'ada', expiring(3 * HOUR))
  await call('set', 'ada', { ...(await call('all')).ada, role: 'editor' })
  assert.ok(new Date((await call('get', 'ada')).cookie.expires) > Date.now() + 2 * HOUR)
})
