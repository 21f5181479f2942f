'use strict'
// Next.js runs the modules of an application while it builds them, and keeps what its pages have read.

const path = require('node:path')
const { setTimeout: sleep } = require('node:timers/promises')
const { invalid } = require('./errors.js')
const { iterablePromise } = require('./feed.js')

const RETRY_PAUSE = 1000
const IO_TIME = 10
/** The `revalidate` of a page that is cached for good. */
const NEVER = 0xfffffffe
const LASTING = ['RINGKEEP_INVALID_ARGUMENT', 'RINGKEEP_CLOSED', 'RINGKEEP_CANCELED']
/** A module may call these while the build loads it, because they return no data. */
const WITHOUT_DATA = ['put', 'putMany', 'push', 'publish', 'jobs']
const UNCHANGED = ['constructor', 'queue', 'subscribe', 'events', 'work', 'mirror', 'createBucket', 'alterBucket']

const isCommand = (name) => path.basename(process.argv[1] ?? '') === 'next' && process.argv[2] === name

/** `NEXT_PHASE` is set only after the configuration has been loaded. */
const isBuild = ({ NEXT_PHASE }) => NEXT_PHASE === 'phase-production-build' || isCommand('build')

/** The store of a build must neither join the cluster, nor leave a directory in the image. */
const needsEmptyStore = (variables) => isBuild(variables) && !variables.RINGKEEP_CONNECT

/** The exports of a module that Next.js has loaded. */
const loaded = (name) => require.cache[Object.keys(require.cache).find((file) => file.endsWith(name))]?.exports

const route = () => loaded('work-async-storage.external.js')?.workAsyncStorage.getStore()?.route

/** Ends the build. Keyv, or a page, could catch an error and keep its fallback for good. */
function failBuild(name) {
  const page = route() ?? 'a module, or a function such as getStaticProps'
  const remedy = 'Call it in a page or route after `await connection()` of next/server, or give the build RINGKEEP_CONNECT'
  console.error(invalid(`ringkeep: in ${page}, ${name} would use the empty store of next build. ${remedy}`))
  process.exit(1)
}

/** A mirror of the empty store. Its reads cannot wait for a request. */
function refusingMirror() {
  const refuse = () => failBuild('a mirror')
  const reads = ['get', 'has', 'keys', 'values', 'entries', Symbol.iterator].map((name) => [name, refuse])
  const others = { async sync() {}, close() {}, [Symbol.dispose]() {} }
  return Object.defineProperties({ ...Object.fromEntries(reads), ...others }, { size: { get: refuse }, age: { get: refuse } })
}

/**
 * Lets each call first wait for the promise of `gate`, if that returns one. This changes classes, but only in a process
 * of Next.js.
 */
function intercept(classes, gate) {
  for (const { prototype } of classes) {
    for (const name of Object.getOwnPropertyNames(prototype)) {
      const method = prototype[name]
      if (UNCHANGED.includes(name)) continue
      prototype[name] = function (...args) {
        const waiting = gate(name)
        if (waiting === undefined) return method.apply(this, args)
        const result = waiting.then(() => method.apply(this, args))
        if (name === 'watch') return iterablePromise(result)
        if (!['scan', 'dead', 'jobs'].includes(name)) return result
        // The loop gets the error, and may begin later.
        result.catch(() => {})
        return iterate(result)
      }
    }
  }
}

async function* iterate(promise) {
  yield* await promise
}

/** No read of the empty store returns, throws or stays pending, because a static page could keep any such result. */
function refuseData(name) {
  if (route() !== undefined || !WITHOUT_DATA.includes(name)) failBuild(name)
}

let renderings

/** The kind of page or route that Next.js is computing, if any. */
function rendering() {
  renderings ??= loaded('work-unit-async-storage.external.js')?.workUnitAsyncStorage
  return renderings?.getStore()
}

let hasWarned = false

/** The reads of a mirror cannot wait for a request, so a page that is rendered once would keep their values for good. */
function checkMirrorRead(page) {
  if (!page?.type.startsWith('prerender') || page.phase === 'after') return
  if (page.type !== 'prerender-legacy') {
    const text = 'Next.js would cache this read of a mirror. Await connection() of next/server before it'
    // A page that catches the error would keep its fallback for good.
    console.error(`ringkeep: ${text}`)
    throw invalid(text)
  }
  // The page may be meant to be static, or turn out to be dynamic.
  if (hasWarned || page.revalidate < NEVER) return
  hasWarned = true
  console.warn('ringkeep: a static page keeps its read of a mirror. To avoid that, make it dynamic, or set revalidate')
}

function guardMirror({ prototype }) {
  for (const name of ['get', 'has', 'keys', 'size', 'age']) {
    const { get, value } = Object.getOwnPropertyDescriptor(prototype, name)
    function read(...args) {
      checkMirrorRead(rendering())
      return (get ?? value).apply(this, args)
    }
    Object.defineProperty(prototype, name, get ? { get: read } : { value: read })
  }
}

/** With `cacheComponents`, the server caches all that a page computes without I/O. A local call would look like that. */
function pauseIfPrerendering() {
  return rendering()?.type.startsWith('prerender') ? sleep(IO_TIME) : undefined
}

let isPrevented = false

/** Lets the store act like a remote database while Next.js renders ahead of requests. */
function preventPrerendering(variables, Mirror, Bucket, ...others) {
  if (isPrevented) return
  if (!isBuild(variables) && !isAnyServer()) return
  isPrevented = true
  const classes = [Bucket, ...others]
  guardMirror(Mirror)
  if (needsEmptyStore(variables)) {
    intercept(classes, refuseData)
    Bucket.prototype.mirror = async () => refusingMirror()
  } else {
    intercept(classes, pauseIfPrerendering)
  }
}

/** Whether this is a server of Next.js itself. A short command line cuts off its title, and the application may change that. */
function isServer() {
  const isStandalone = '__NEXT_PRIVATE_STANDALONE_CONFIG' in process.env && loaded(path.join('lib', 'start-server.js')) !== undefined
  return isStandalone || isCommand('start') || process.title.startsWith('next-s')
}

/** A custom server has the title of any other program. */
const isAnyServer = () => isServer() || loaded(path.join('next', 'dist', 'server', 'next.js')) !== undefined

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

/** At SIGTERM, Next.js exits right after its last request, and has no hook for other work. */
function delayExit(finish) {
  if (!isServer()) return
  const exit = process.exit
  process.exit = (code) => void finish().then(() => exit(code))
}

module.exports = { delayExit, isAnyServer, isBuild, loaded, needsEmptyStore, patiently, preventPrerendering }
