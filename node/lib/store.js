'use strict'
// Nodes and clients. A node is a cluster member in this process; a client stores no data itself. Both have
// the same operations.

const fs = require('node:fs/promises')
const { ClusterAdmin, metrics } = require('./admin.js')
const { Bucket, INTERNAL } = require('./bucket.js')
const { bytes, codecOf, typeName } = require('./codec.js')
const { IoError, invalid } = require('./errors.js')
const { Mirror } = require('./mirror.js')
const { openBeforeProbe } = require('./next-probe.js')
const next = require('./next.js')
const { hold, loop, native: addon, now, release, run, signalOf } = require('./operations.js')
const { checkNames, checkObject, connectOptions, isUrl, milliseconds, pathText, tlsFiles } = require('./options.js')
const { Queue } = require('./queue.js')
const { guardProbes, prepare, replicas } = require('./replica.js')

const DEFAULT_BUCKET = 'default'

class Store extends Bucket {
  #native

  constructor(internal, native) {
    super(internal, native && bucketOf(native), DEFAULT_BUCKET, { codec: bytes })
    this.#native = native
    Object.defineProperty(this, 'cluster', { value: new ClusterAdmin(native) })
  }

  bucket(name, o = {}) {
    checkNames(o, ['codec', 'resolve'])
    if (typeof name !== 'string') throw invalid(`the name of a bucket must be a string, not ${typeName(name)}`)
    const { resolve } = o
    if (resolve !== undefined && typeof resolve !== 'function') {
      throw invalid(`resolve must be a function of the siblings, not ${typeName(resolve)}`)
    }
    const opened = bucketOf(this.#native, name, resolve !== undefined)
    return new Bucket(INTERNAL, opened, name, { codec: codecOf(o.codec), resolve })
  }

  metrics() {
    return metrics(this.#native)
  }

  async ready(o = {}) {
    checkNames(o, ['timeout', 'signal'])
    const timeout = milliseconds('timeout', o.timeout)
    await run((id) => this.#native.ready(id, timeout), signalOf(o))
  }

  async close(o = {}) {
    checkNames(o, ['timeout'])
    const timeout = milliseconds('timeout', o.timeout)
    await run((id) => this.#native.close(id, timeout))
  }

  [Symbol.asyncDispose]() {
    return this.close()
  }
}

function bucketOf(native, name, resolves) {
  now(() => native.openBucket(name, resolves))
  return native.takeBucket()
}

class Node extends Store {
  #held = false

  constructor(internal, native) {
    super(internal, native)
    Object.defineProperty(this, 'id', { value: native.nodeId, enumerable: true })
    Object.defineProperty(this, 'address', { value: native.address ?? undefined, enumerable: true })
    if (this.address !== undefined) this.ref()
    if (native.savesAtClose) {
      prepare()
      replicas.add(this)
    }
  }

  /** Keeps the process alive until the node is closed. This is the default for listening nodes. */
  ref() {
    if (!this.#held) hold()
    this.#held = true
    return this
  }

  /** Allows the process to exit while the node is open. */
  unref() {
    if (this.#held) release()
    this.#held = false
    return this
  }

  async close(o) {
    try {
      await super.close(o)
    } finally {
      this.unref()
      replicas.delete(this)
    }
  }
}

class Client extends Store {}

/** Take the opened node or client of an operation from the native addon. */
const node = (_, id) => new Node(INTERNAL, loop.takeStore(id))
const client = (_, id) => new Client(INTERNAL, loop.takeStore(id))

const OPEN = [
  ...['listen', 'advertise', 'seeds', 'clusterName', 'create', 'replace', 'attach', 'location', 'admin', 'capacity', 'durability'],
  ...['partitions', 'secret', 'tls', 'insecure', 'redis', 'config', 'signal']
]

async function open(path, o = {}) {
  checkNames(o, OPEN)
  const { config, signal: _, clusterName, ...rest } = o
  const settings = { cluster_name: clusterName, ...rest }
  const directory = path === undefined ? undefined : pathText(path, '; options are the second argument')
  const isFile = typeof config === 'string' || isUrl(config)
  const all = { ...(isFile || config === undefined ? {} : checkObject(config)), ...given(settings) }
  const [json, signal] = [JSON.stringify({ ...all, tls: tlsFiles(all.tls) }), signalOf(o)]
  const toml = isFile ? await read(pathText(config)) : undefined
  return run((id) => loop.open(id, directory, json, toml), signal, undefined, node)
}

/** Removes undefined fields, which would otherwise override those of the configuration. */
function given(fields) {
  return Object.fromEntries(Object.entries(fields).filter(([, value]) => value !== undefined))
}

async function read(file) {
  try {
    return await fs.readFile(file, 'utf8')
  } catch (cause) {
    // The cause quotes the path, even if that is a secret.
    const message = addon.redact(cause.message)
    throw new IoError(`config: ${message}`, { operation: 'open', cause: message === cause.message ? cause : undefined })
  }
}

const URI_DEFAULT = 'ringkeep://127.0.0.1:7400'

async function connect(uri = URI_DEFAULT, o = {}) {
  const uris = Array.isArray(uri) ? uri : [uri]
  const other = uris.find((each) => typeof each !== 'string')
  if (other !== undefined) throw invalid(`the uri must be a string or an array of strings, not ${typeName(other)}`)
  const json = connectOptions(o)
  return run((id) => loop.connect(id, uris, json), signalOf(o), undefined, client)
}

async function fromEnv(path, o = {}) {
  checkNames(o, ['waitForReady', 'signal'])
  const directory = path === undefined ? undefined : pathText(path)
  // A test may have replaced `process.env` by an object with values of any type.
  const variables = Object.fromEntries(Object.entries(given(process.env)).map(([name, value]) => [name, String(value)]))
  next.preventPrerendering(variables, Mirror, Bucket, Queue, ClusterAdmin)
  if (next.needsEmptyStore(variables)) return open()
  if (o.waitForReady !== undefined) variables.RINGKEEP_WAIT_FOR_READY = String(o.waitForReady)
  if (addon.wouldSaveAtClose(directory, variables)) {
    guardProbes(variables)
    prepare()
  }
  const start = () => run((id) => loop.openFromEnv(id, directory, variables), signalOf(o), undefined, nodeOrClient)
  return openBeforeProbe(() => next.patiently(start))
}

function nodeOrClient(_, id) {
  const native = loop.takeStore(id)
  return native.isClient ? new Client(INTERNAL, native) : new Node(INTERNAL, native)
}

module.exports = { Store, Node, Client, open, connect, fromEnv, client }
