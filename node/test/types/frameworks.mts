// Checks that Express and Socket.IO accept the types of the adapters.

import express from 'express'
import { rateLimit } from 'express-rate-limit'
import session from 'express-session'
import { connect } from 'ringkeep'
import { RateLimitStore } from 'ringkeep/express-rate-limit'
import { withRingkeep } from 'ringkeep/next'
import { SessionStore } from 'ringkeep/express-session'
import { createAdapter } from 'ringkeep/socket.io'
import { Server } from 'socket.io'

const db = await connect()
express()
  .use(session({ store: new SessionStore(db, { ttl: 1000 }), secret: 'secret' }))
  .use(rateLimit({ store: new RateLimitStore(db, { prefix: 'login:' }), limit: 5 }))
new Server({ adapter: createAdapter(db, { heartbeatInterval: 1000, onError: console.error }) })

export const output: 'standalone' = withRingkeep({ output: 'standalone' }).output
