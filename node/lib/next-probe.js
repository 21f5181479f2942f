'use strict'
// A server of Next.js would pass its probe before it has opened the store: it serves files at once, and loads most modules
// only at their first request. A deployment could then replace all ephemeral replicas that have the data.

const fs = require('node:fs')
const path = require('node:path')
const { invalid } = require('./errors.js')
const { isAnyServer, isBuild, loaded } = require('./next.js')

const REMEDY =
  'Wrap next.config in withRingkeep of ringkeep/next, and await fromEnv in the function register of instrumentation.ts: ' +
  'see "Next.js" in the guide to web frameworks'
/**
 * Names a property of `process`, which is 'waiting', 'open', or 'refused' without `withRingkeep`. A built server sets it
 * without loading this package.
 */
const STATE = 'ringkeep.probe'

// The text of the next three functions becomes part of the built server, so they can use nothing around them.

/** No mistake in the other variables may turn the guard off. */
function isNode() {
  return !process.env.RINGKEEP_CONNECT?.trim() && process.env.NEXT_PHASE !== 'phase-production-build'
}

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

/** Gives all HTTP responses of this process the status 503 until its store is open. Only the first call counts. */
function failProbes(stateName, first, remedy) {
  const state = Symbol.for(stateName)
  if (state in process) return
  process[state] = first
  const { prototype } = require('node:http').ServerResponse
  const { writeHead } = prototype
  let hasWarned = false
  prototype.writeHead = function (status, ...rest) {
    if (process[state] === 'open') return writeHead.call(this, status, ...rest)
    if (!hasWarned) console.error(`ringkeep: this server answers with 503 until its store is open. ${remedy}`)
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

/**
 * A server loads its instrumentation.js before its first response, even if the application has none. The guard comes
 * first, because the rest may throw.
 */
function prependGuard(file, condition, first) {
  const code = fs.existsSync(file) ? fs.readFileSync(file, 'utf8') : ''
  const [directive] = /^(?:["']use strict["'];?)?/.exec(code)
  const guard = `;if ((${condition})()) (${failProbes})(...${JSON.stringify([STATE, first, REMEDY])});\n`
  if (!code.includes(guard)) fs.writeFileSync(file, directive + guard + code.slice(directive.length))
}

/** A standalone server does not load `next.config`. Its files are written after the last hook of the build. */
function guardOutput(code) {
  const { distDir } = loaded(path.join('build', 'build-context.js'))?.NextBuildContext ?? {}
  if (code !== 0 || !isBuild(process.env) || distDir === undefined) return
  const { config, relativeAppDir } = JSON.parse(fs.readFileSync(path.join(distDir, 'required-server-files.json'), 'utf8'))
  for (const output of [distDir, path.join(distDir, 'standalone', relativeAppDir, config.distDir)]) {
    const server = path.join(output, 'server')
    if (fs.existsSync(server)) prependGuard(path.join(server, 'instrumentation.js'), isNode, 'waiting')
  }
}

/** Called wherever `next.config` is loaded: in the build, and in all servers but the standalone one. */
function guardServers() {
  if (!process.listeners('exit').includes(guardOutput)) process.on('exit', guardOutput)
  const isProduction = process.env.NODE_ENV === 'production' && !isBuild(process.env)
  if (isProduction ? isNode() : isEphemeralReplica()) failProbesUntilOpen(REMEDY)
}

/** Keeps a release without `withRingkeep` from replacing the old replicas, if its build loads this package. */
function guardOutputWithoutPlugin() {
  const entry = findEntry()
  if (entry === undefined) return
  const instrumentation = path.join(entry.server, 'instrumentation.js')
  prependGuard(instrumentation, isEphemeralReplica, 'refused')
  addToTrace(entry.file, instrumentation)
}

/** A custom server can open its store before it starts Next.js, and then needs no plugin. */
function requireGuard() {
  // The configuration is loaded before this module of Next.js.
  const hasStarted = loaded(path.join('server', 'next-server.js')) !== undefined
  failProbes(STATE, hasStarted ? 'refused' : 'waiting', REMEDY)
  if (process[Symbol.for(STATE)] === 'refused') {
    throw invalid(`Next.js could pass its probe before this ephemeral store is open, so a deployment could lose all data. ${REMEDY}`)
  }
}

const failProbesUntilOpen = (remedy) => failProbes(STATE, 'waiting', remedy)

/** Opens the store, and then lets the probes pass. */
async function openBeforeProbe(open) {
  if (isEphemeralReplica() && isAnyServer()) requireGuard()
  const store = await open()
  process[Symbol.for(STATE)] = 'open'
  return store
}

if (process.env.NEXT_PHASE === 'phase-production-build') guardOutputWithoutPlugin()

module.exports = { failProbesUntilOpen, guardServers, openBeforeProbe }
