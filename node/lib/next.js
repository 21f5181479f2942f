'use strict'
// Next.js loads the modules of an application while it builds them, but in its server only at their first request.

const { invalid } = require('./errors.js')

/** Whether `next build` runs. Its store must neither join the cluster, nor leave a directory in the image. */
function isBuild({ NEXT_PHASE, RINGKEEP_CONNECT }) {
  return NEXT_PHASE === 'phase-production-build' && !RINGKEEP_CONNECT
}

const isServer = () => process.title.startsWith('next-server')

/** Refuses a replica that would pass its probe before it has the data. A deployment could then replace all that have it. */
function checkEarlyStart() {
  if (!isServer() || Object.keys(require.cache).some((file) => /[\\/]server[\\/]instrumentation\.js$/.test(file))) return
  throw invalid(
    'Next.js has passed its probe before it opened this ephemeral store, so a deployment could lose all data. Await ' +
      'fromEnv in the function register of instrumentation.ts: see "Next.js" in the guide to web frameworks'
  )
}

/** At SIGTERM, Next.js exits right after its last request, and has no hook for other work. */
function delayExit(finish) {
  if (!isServer()) return
  const exit = process.exit
  process.exit = (code) => void finish().then(() => exit(code))
}

module.exports = { checkEarlyStart, delayExit, isBuild }
