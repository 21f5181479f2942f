'use strict'
// A server of Next.js would pass its probe before it has opened the store: it serves files at once, and loads most modules
// only at their first request. A deployment could then replace all ephemeral replicas that have the data.

const fs = require('node:fs')
const path = require('node:path')
const { inspect } = require('node:util')
const { invalid } = require('./errors.js')
const { isAnyServer, isServer, loaded } = require('./next.js')

const REMEDY = 'Await fromEnv in the function register of instrumentation.ts: see "Next.js" in the guide to web frameworks'
/** Names a property of `process`, which is 'waiting', 'open' or 'late'. A built server sets it without loading this package. */
const STATE = 'ringkeep.probe'

// The text of the next two functions becomes part of the built server, so they can use nothing around them.

function isEphemeralReplica() {
  const { RINGKEEP_CONFIG, RINGKEEP_CONNECT, RINGKEEP_EPHEMERAL } = process.env
  if (RINGKEEP_CONNECT) return false
  if (RINGKEEP_EPHEMERAL) return /^(1|true|yes)$/i.test(RINGKEEP_EPHEMERAL)
  if (!RINGKEEP_CONFIG) return false
  try {
    return /^\s*["']?ephemeral["']?\s*=\s*true/m.test(require('node:fs').readFileSync(RINGKEEP_CONFIG, 'utf8'))
  } catch {
    // `fromEnv` reports this.
    return false
  }
}

/** Gives all HTTP responses of this process the status 503 until its store is open. */
function failProbes(stateName, remedy) {
  const state = Symbol.for(stateName)
  if (state in process) return
  process[state] = 'waiting'
  const { prototype } = require('node:http').ServerResponse
  const { writeHead } = prototype
  let hasWarned = false
  prototype.writeHead = function (status, ...rest) {
    if (process[state] === 'open') return writeHead.call(this, status, ...rest)
    if (!hasWarned) console.error(`ringkeep: this ephemeral replica answers with 503 until its store is open. ${remedy}`)
    hasWarned = true
    return writeHead.call(this, 503, ...rest)
  }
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

/** A server loads its instrumentation.js before its first response, even if the application has none. */
function guardBuiltServer() {
  const entry = findEntry()
  if (entry === undefined) return
  const instrumentation = path.join(entry.server, 'instrumentation.js')
  const guard = `\n;if ((${isEphemeralReplica})()) (${failProbes})(${JSON.stringify(STATE)}, ${JSON.stringify(REMEDY)})\n`
  if (fs.existsSync(instrumentation) && fs.readFileSync(instrumentation, 'utf8').includes(guard)) return
  fs.appendFileSync(instrumentation, guard)
  addToTrace(entry.file, instrumentation)
}

/** Whether the server still waits for `register`. Older versions only tell whether there is one. */
function isRegistering() {
  const globals = loaded('instrumentation-globals.external.js')
  if (globals?.ensureInstrumentationRegistered) return inspect(globals.ensureInstrumentationRegistered()).includes('<pending>')
  return loaded(path.join('server', 'instrumentation.js')) !== undefined
}

/** A server lacks the guard if its build has never loaded this package. A custom server may open its store at any time. */
function guardRunningServer() {
  const state = Symbol.for(STATE)
  // The configuration is loaded before this module of Next.js.
  const isServing = isServer() && loaded(path.join('server', 'next-server.js')) !== undefined
  const isLate = isServing && !(state in process) && !isRegistering()
  failProbes(STATE, REMEDY)
  if (isLate) process[state] = 'late'
  if (process[state] === 'late') {
    throw invalid(`Next.js has passed its probe before it opened this ephemeral store, so a deployment could lose all data. ${REMEDY}`)
  }
}

/** Opens the store, and then lets the probes pass. A custom server may do so before it starts Next.js. */
async function openBeforeProbe(open) {
  if (!isEphemeralReplica()) return open()
  if (isAnyServer()) guardRunningServer()
  const store = await open()
  process[Symbol.for(STATE)] = 'open'
  return store
}

if (process.env.NEXT_PHASE === 'phase-production-build') guardBuiltServer()

module.exports = { openBeforeProbe }
