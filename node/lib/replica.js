'use strict'
// Lets a process finish its jobs, and hand over or archive its data, however it ends. This is the only place where
// Ringkeep changes the state of its process. See decision 0061.

const { constants } = require('node:os')
const { setTimeout: sleep } = require('node:timers/promises')
const { isMainThread } = require('node:worker_threads')
const { invalid } = require('./errors.js')
const { delayExit, isAnyServer } = require('./next.js')
const { failProbesUntilOpen } = require('./next-probe.js')
const { native } = require('./operations.js')

// pm2 and Fly.io stop a process with SIGINT.
const SIGNALS = ['SIGTERM', 'SIGINT']
/** The time between two looks at the running jobs, and after the last one for the process to end by itself. */
const JOB_INTERVAL = 10
const RETURN_TIME = 2000
/** A process that still runs this long after a signal may not mean to end. */
const SURVIVAL_TIME = 5000
/** The state of a listener in the tables of Linux. */
const LISTENING = '0A'
/** The open nodes that are ephemeral or have an archive. */
const replicas = new Set()
let isPrepared = false

/** Called before such a node opens, or a worker starts. Other threads get no signals, so the addon acts for them. */
function prepare() {
  if (isPrepared) return
  isPrepared = true
  native.failExitUnlessSaved()
  if (!isMainThread) return native.closeAtSigterm()
  process.on('exit', handOver)
  // First, because a listener of `once` is removed before it runs.
  for (const signal of SIGNALS) process.prependListener(signal, terminate)
}

let hasOpened = false

/** Called before such a node opens. Refuses a late open, and covers one that nobody awaits. Next.js has its own guard. */
function guardProbes({ RINGKEEP_ARCHIVE }) {
  if (!hasOpened && RINGKEEP_ARCHIVE === 'none' && !isAnyServer()) {
    if (listens() || (process.versions.bun && listensOnLinux())) {
      throw invalid('this ephemeral replica listens before it has opened its store, so a deployment would lose all data: await fromEnv before you listen')
    }
    failProbesUntilOpen('Await fromEnv before you listen')
  }
  hasOpened = true
}

function listens() {
  // A worker of `cluster` has no listener of its own.
  return require('node:cluster').worker?.state === 'listening' || process._getActiveHandles?.().some((handle) => handle.listening)
}

/** For Bun, which lists no handles. This also sees the ports of a node. */
function listensOnLinux() {
  // With `require`, bundlers would trace these paths.
  const fs = process.getBuiltinModule?.('node:fs')
  const read = (method, path) => {
    try {
      return fs[method](`/proc/self/${path}`, 'utf8')
    } catch {
      return ''
    }
  }
  const own = new Set(Array.from(read('readdirSync', 'fd'), (number) => read('readlinkSync', `fd/${number}`)))
  const rows = ['net/tcp', 'net/tcp6'].flatMap((table) => read('readFileSync', table).split('\n'))
  return rows.map((row) => row.trim().split(/ +/)).some((row) => row[3] === LISTENING && own.has(`socket:[${row[9]}]`))
}

function handOver() {
  // The function of `logTo` cannot run any more, so a failure goes to standard error.
  native.logEnd()
  // For Windows, where `failExitUnlessSaved` has no effect.
  if (!native.closeSaving()) process.exitCode = 1
}

async function terminate(signal) {
  native.beginTermination()
  // A handler of the application may only close its server, and expect the process to end.
  for (const node of replicas) node.unref()
  if (native.wereWorkersStopped()) delayExit(awaitJobs)
  if (hasOwnHandler(signal)) return warnIfSurviving(signal)
  const [codes] = await Promise.all([stopWorkers(signal), awaitJobs()])
  if (native.wereWorkersStopped()) await sleep(RETURN_TIME, undefined, { ref: false })
  process.exit(codes.includes(1) ? 1 : 128 + constants.signals[signal])
}

/** Nobody can tell whether a handler of the application will end the process. */
async function warnIfSurviving(signal) {
  do await sleep(SURVIVAL_TIME, undefined, { ref: false })
  while (native.areWorkersFinishing())
  if (native.wereWorkersStopped()) console.error(`ringkeep: since ${signal}, this process takes no more jobs. End it, or use another signal`)
}

async function awaitJobs() {
  while (native.areWorkersFinishing()) await sleep(JOB_INTERVAL)
}

// Marks the listeners of all copies of this package.
const MARK = Symbol.for('ringkeep.terminate')
terminate[MARK] = true

function hasOwnHandler(signal) {
  // The package signal-exit also listens, but acts only if nobody else does.
  const emitters = [process.__signal_exit_emitter__, globalThis[Symbol.for('signal-exit emitter')]]
  const passive = emitters.reduce((sum, emitter) => sum + (emitter?.count ?? 0), 0)
  return process.listeners(signal).filter((listener) => !listener[MARK]).length > passive
}

/** Ends the workers of the module `cluster`, and returns their exit codes. In a container, they would be killed with their primary. */
function stopWorkers(signal) {
  const cluster = require('node:cluster')
  // Such listeners usually start a new worker.
  cluster.removeAllListeners('exit').removeAllListeners('disconnect')
  const stop = (worker) =>
    new Promise((ended) => {
      worker.removeAllListeners('exit').once('exit', ended)
      // On Windows, the console has told all its processes, and `kill` would end them without a handover.
      if (process.platform !== 'win32') worker.process.kill(signal)
    })
  return Promise.all(Object.values(cluster.workers ?? {}).filter((worker) => !worker.isDead()).map(stop))
}

// The primary of a cluster usually loads this package, but opens no store.
const isEphemeral = ['1', 'true', 'yes'].includes(String(process.env.RINGKEEP_EPHEMERAL).toLowerCase())
const hasArchive = !['', 'none'].includes(process.env.RINGKEEP_ARCHIVE ?? '')
if (isEphemeral || hasArchive || process.env.RINGKEEP_CONFIG || process.env.RINGKEEP_CONNECT) {
  require('node:cluster').once('fork', prepare)
}

module.exports = { guardProbes, prepare, replicas }
