'use strict'
// Next.js loads the modules of an application while it builds them, but in its server only at their first request.

const fs = require('node:fs')
const { createRequire } = require('node:module')
const path = require('node:path')
const { setTimeout: sleep } = require('node:timers/promises')
const { inspect } = require('node:util')
const { invalid } = require('./errors.js')

const RETRY_PAUSE = 1000
const LASTING = ['RINGKEEP_INVALID_ARGUMENT', 'RINGKEEP_CLOSED', 'RINGKEEP_CANCELED']
/** A module may call these while the build loads it, because they return no data. */
const WITHOUT_DATA = ['put', 'putMany', 'push', 'publish', 'mirror', 'work', 'jobs']
const REMEDY = 'Await fromEnv in the function register of instrumentation.ts: see "Next.js" in the guide to web frameworks'

/** Whether `next build` runs. Its store must neither join the cluster, nor leave a directory in the image. */
function isBuild({ NEXT_PHASE, RINGKEEP_CONNECT }) {
  return NEXT_PHASE === 'phase-production-build' && !RINGKEEP_CONNECT
}

function emptyStore(name) {
  return invalid(`${name} would use the empty store of next build. Call it within a request, or give the build RINGKEEP_CONNECT`)
}

/** Tells Next.js that the present page or route needs a request. That throws or never ends, unless it is static anyway. */
function awaitRequest(name) {
  try {
    return createRequire(path.resolve('package.json'))('next/server').connection()
  } catch (error) {
    // The other errors are signals for Next.js itself.
    if (error.digest !== undefined || !(error instanceof Error) || error.$$typeof) throw error
    if (!error.message.includes('outside a request scope')) throw emptyStore(name)
  }
}

/** Keeps the empty store of the build out of all pages. This changes classes, but only in a process of `next build`. */
function preventPrerendering(Mirror, ...classes) {
  for (const name of ['get', 'has', 'keys', 'size']) {
    function refuse() {
      awaitRequest('a mirror')?.catch(() => {})
      throw emptyStore('a mirror')
    }
    Object.defineProperty(Mirror.prototype, name, name === 'size' ? { get: refuse } : { value: refuse })
  }
  for (const { prototype } of classes) {
    for (const name of Object.getOwnPropertyNames(prototype)) {
      const method = prototype[name]
      if (['constructor', 'queue', 'watch', 'subscribe'].includes(name)) continue
      async function call(...args) {
        await awaitRequest(name)
        if (!WITHOUT_DATA.includes(name)) throw emptyStore(name)
        return method.apply(this, args)
      }
      async function* iterate(...args) {
        yield* await call.apply(this, args)
      }
      prototype[name] = ['scan', 'dead', 'jobs'].includes(name) ? iterate : call
    }
  }
}

/** The build is the last moment at which any of our code is sure to run before a deployment. */
function warnWithoutInstrumentation() {
  const files = ['.', 'src'].filter((folder) => fs.existsSync(folder)).flatMap((folder) => fs.readdirSync(folder))
  if (!files.some((file) => file.startsWith('instrumentation.'))) console.warn(`ringkeep: ephemeral replicas of this build would lose their data. ${REMEDY}`)
}

const isServer = () => process.title.startsWith('next-server')

/** Whether the server still waits for `register` in instrumentation.ts. Older versions only tell whether there is one. */
function isRegistering() {
  const loaded = (name) => Object.keys(require.cache).find((file) => file.endsWith(name))
  const globals = require.cache[loaded('instrumentation-globals.external.js')]?.exports
  if (globals?.ensureInstrumentationRegistered) return inspect(globals.ensureInstrumentationRegistered()).includes('<pending>')
  return loaded(path.join('server', 'instrumentation.js')) !== undefined
}

/** Next.js keeps the error of a module for good. So its server waits until the store opens. */
async function patiently(open) {
  for (;;) {
    try {
      return await open()
    } catch (error) {
      if (!isServer() || LASTING.includes(error.code)) throw error
      console.error(`ringkeep: ${error.message}`)
      await sleep(RETRY_PAUSE)
    }
  }
}

let hasStartedEarly = false

/** Refuses a replica that would pass its probe before it has the data. A deployment could then replace all that have it. */
function checkEarlyStart() {
  hasStartedEarly ||= !isServer() || isRegistering()
  if (hasStartedEarly) return
  throw invalid(`Next.js has passed its probe before it opened this ephemeral store, so a deployment could lose all data. ${REMEDY}`)
}

/** At SIGTERM, Next.js exits right after its last request, and has no hook for other work. */
function delayExit(finish) {
  if (!isServer()) return
  const exit = process.exit
  process.exit = (code) => void finish().then(() => exit(code))
}

module.exports = { checkEarlyStart, delayExit, isBuild, patiently, preventPrerendering, warnWithoutInstrumentation }
