'use strict'
// The server of Next.js passes its probe once `register` in instrumentation.ts has returned, and loads the other modules
// only at their first request. An ephemeral replica must have its data by then, or a deployment could replace all that do.

const fs = require('node:fs')
const path = require('node:path')
const { inspect } = require('node:util')
const { invalid } = require('./errors.js')
const { isServer, loaded } = require('./next.js')

const REMEDY = 'Await fromEnv in the function register of instrumentation.ts: see "Next.js" in the guide to web frameworks'
/** A property of `process`, which the check in a built server can read without loading this package. */
const HAS_OPENED = 'ringkeep.hasOpened'

/** Wraps the exports of instrumentation.js. Its text becomes part of the built server, so it can use nothing around it. */
async function withCheck(exported, hasOpened, remedy) {
  const own = await exported
  async function register() {
    await own.register?.()
    const { RINGKEEP_EPHEMERAL, RINGKEEP_CONNECT } = process.env
    const isReplica = /^(1|true|yes)$/i.test(RINGKEEP_EPHEMERAL) && !RINGKEEP_CONNECT && process.title.startsWith('next-server')
    if (!isReplica || process[Symbol.for(hasOpened)]) return
    console.error(`ringkeep: this ephemeral replica would pass its probe without its data. ${remedy}`)
    process.exit(1)
  }
  return { ...own, register }
}

/** The page or route that the build is loading, and the folder `server` of its output. */
function findEntry() {
  for (const file of Object.keys(require.cache).reverse()) {
    const [, server] = /^(.*[\\/]server)[\\/](?:app|pages)[\\/]/.exec(file) ?? []
    if (server && fs.existsSync(path.join(server, '../required-server-files.json'))) return { file, server }
  }
}

/** The standalone output has only the files that a trace lists. */
function addToTrace(entry, file) {
  const name = `${entry}.nft.json`
  if (!fs.existsSync(name)) return
  const trace = JSON.parse(fs.readFileSync(name, 'utf8'))
  trace.files.push(path.relative(path.dirname(entry), file))
  fs.writeFileSync(name, JSON.stringify(trace))
}

/** Lets the built server end at its start if it would pass its probe too early. None of our own code runs by then. */
function addCheckToBuild() {
  const entry = findEntry()
  if (entry === undefined) return
  const instrumentation = path.join(entry.server, 'instrumentation.js')
  const check = `\n;module.exports = (${withCheck})(module.exports, ${JSON.stringify(HAS_OPENED)}, ${JSON.stringify(REMEDY)})\n`
  if (fs.existsSync(instrumentation) && fs.readFileSync(instrumentation, 'utf8').includes(check)) return
  fs.appendFileSync(instrumentation, check)
  addToTrace(entry.file, instrumentation)
}

/** Whether the server still waits for `register`. Older versions only tell whether there is one. */
function isRegistering() {
  const globals = loaded('instrumentation-globals.external.js')
  if (globals?.ensureInstrumentationRegistered) return inspect(globals.ensureInstrumentationRegistered()).includes('<pending>')
  return loaded(path.join('server', 'instrumentation.js')) !== undefined
}

/** Opens an ephemeral store. A server lacks the check above if its build has never loaded this package. */
async function openBeforeProbe(open) {
  if (!isServer()) return open()
  if (!process[Symbol.for(HAS_OPENED)] && !isRegistering()) {
    throw invalid(`Next.js has passed its probe before it opened this ephemeral store, so a deployment could lose all data. ${REMEDY}`)
  }
  const store = await open()
  process[Symbol.for(HAS_OPENED)] = true
  return store
}

if (process.env.NEXT_PHASE === 'phase-production-build') addCheckToBuild()

module.exports = { openBeforeProbe }
