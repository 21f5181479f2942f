'use strict'
// Runs the behaviour suite (`tests/behaviour/*.json`), as specified in its README. Unknown words fail a case.

const assert = require('node:assert/strict')
const { execFileSync } = require('node:child_process')
const fs = require('node:fs')
const os = require('node:os')
const path = require('node:path')
const { after, test } = require('node:test')
const { setTimeout: sleep } = require('node:timers/promises')
const { Context, TestCluster, connect, open } = require('..')
const { camelCased, bytes, checkExpectation, codeOf } = require('./behaviour/expectations.js')
const { UNTIL_MS, WAITING } = require('./behaviour/waiting.js')

const SUITE = path.join(__dirname, '..', '..', 'tests', 'behaviour')
const ARGUMENTS = ['listen', 'advertise', 'seeds', 'create', 'replace', 'attach', 'location', 'admin', 'capacity', 'durability', 'partitions', 'tls', 'insecure']
const ABORT = new Error('the merge function gave up')

const counts = { passed: 0, failed: 0, skipped: 0 }

/** A running case with its stores, contexts and variables. */
class Case {
  constructor(dir) {
    this.variables = { dir, pid: String(process.pid) }
    this.stores = new Map()
    this.contexts = new Map()
    this.versions = new Map()
    this.locks = new Map()
    this.streams = new Map()
    this.tasks = new Map()
    this.handles = new Map()
  }

  async setUp({ store, settings, buckets = [], size = 3, n = 3, ...rest }) {
    assert.deepEqual(Object.keys(rest), [], 'unknown words in setup')
    if (store === 'memory') await this.open('main', undefined, settings)
    else if (store === 'durable') await this.open('main', '${dir}/main', settings)
    else if (store === 'cluster') await this.startCluster(size, n)
    else assert.equal(store, 'none')
    for (const each of this.stores.values()) await each.ready({ timeout: UNTIL_MS })
    for (const { name, ...settings } of buckets) {
      await this.store().cluster.createBucket(name, camelCased(settings))
    }
  }

  async open(as, directory, settings = {}) {
    const given = Object.entries(this.fill(settings))
    const config = Object.fromEntries(given.filter(([name]) => !ARGUMENTS.includes(name)))
    const own = Object.fromEntries(given.filter(([name]) => ARGUMENTS.includes(name)))
    const node = await open(this.fill(directory), { ...own, config })
    this.stores.set(as, node)
  }

  async startCluster(size, n) {
    this.cluster = await TestCluster.start(size, { n })
    this.took()
    this.stores.set('main', await this.cluster.client())
  }

  took() {
    this.cluster.nodes.forEach((node, index) => this.stores.set(`node${index}`, node))
  }

  async tearDown() {
    for (const store of this.stores.values()) await store.close({ timeout: 1000 })
    await this.cluster?.close()
  }

  store(name = 'main') {
    return this.stores.get(name) ?? assert.fail(`no store ${name}`)
  }

  task(name) {
    return this.tasks.get(name) ?? assert.fail(`no task ${name}`)
  }

  lock(name) {
    return this.locks.get(name) ?? assert.fail(`no lock ${name}`)
  }

  /** Returns a saved version, or the fence of a lock. */
  version(name) {
    return this.versions.get(name) ?? this.lock(name).fence
  }

  bucket({ store, bucket, codec }) {
    const opened = this.store(store)
    return bucket === undefined && codec === undefined ? opened : opened.bucket(bucket ?? 'default', { codec })
  }

  /** Replaces variables in the texts of a value. */
  fill(value) {
    if (typeof value === 'string') {
      return value.replace(/\$\{(\w+)\}/g, (_, name) => this.variables[name] ?? assert.fail(`no variable ${name}`))
    }
    if (Array.isArray(value)) return value.map((each) => this.fill(each))
    if (typeof value !== 'object' || value === null) return value
    return Object.fromEntries(Object.entries(value).map(([name, each]) => [name, this.fill(each)]))
  }

  options({ timeout_ms, ttl_ms, context, if_absent, if_present, if_match, retry, ...rest } = {}) {
    const options = { ...rest }
    if (timeout_ms !== undefined) options.timeout = timeout_ms
    if (ttl_ms !== undefined) options.ttl = ttl_ms
    if (context !== undefined) options.context = this.context(context)
    if (if_absent !== undefined) options.ifAbsent = if_absent
    if (if_present !== undefined) options.ifPresent = if_present
    if (if_match !== undefined) options.ifMatch = this.version(if_match)
    if (retry !== undefined) options.retry = this.fill(retry)
    return options
  }

  context(saved) {
    if (typeof saved === 'object') return Context.from(bytes(saved.bytes).toString())
    return this.contexts.get(saved) ?? assert.fail(`no context ${saved}`)
  }

  /** Keeps the context and the version of a receipt, an entry or a conflict, or the request of an error. */
  save(name, result) {
    if (result?.context !== undefined) this.contexts.set(name, result.context)
    if (result?.version !== undefined) this.versions.set(name, result.version)
    if (result?.request !== undefined) this.variables[name] = result.request
  }

  async run(step) {
    const { op, expect = {}, save, until = false } = step
    const act = OPERATIONS[op] ?? assert.fail(`unknown operation ${op}`)
    const deadline = Date.now() + UNTIL_MS
    for (;;) {
      const outcome = await act.call(this, step).then(
        (value) => ({ value }),
        (error) => ({ error })
      )
      try {
        checkExpectation(this, expect, outcome, step)
        if (save !== undefined) this.save(save, outcome.value ?? outcome.error)
        return
      } catch (failure) {
        if (!until || Date.now() > deadline) throw failure
      }
      await sleep(10)
    }
  }
}

const MERGES = {
  concat_sorted: (siblings, add) => {
    const all = add === undefined ? [...siblings] : [...siblings, add]
    return Buffer.from(all.map(String).sort().join(','))
  },
  count: (siblings) => String(siblings.length),
  delete: () => undefined,
  abort: () => {
    throw ABORT
  }
}

const TASKS = {
  repair: (store, { bucket }) => store.cluster.repair(bucket),
  drop_bucket: (store, { name }) => store.cluster.dropBucket(name),
  leave: (store) => store.cluster.leave(),
  remove: (store, { node_id, ...options }) => store.cluster.remove(node_id, options),
  backup: (store, { target }) => store.cluster.backup(target),
  restore: (store, { source, dry_run, ...options }) => store.cluster.restore(source, { ...options, dryRun: dry_run })
}

/** Returns the bounds, the limit and the options of a scan. */
function range(current, { prefix, start, end, limit, options }) {
  const bounds = Object.entries({ prefix, start, end }).filter(([, bound]) => bound !== undefined)
  const said = limit === undefined ? {} : { limit }
  return { ...said, ...Object.fromEntries(bounds.map(([name, bound]) => [name, bytes(bound)])), ...current.options(options) }
}

/** Returns all items of a scan. An error replaces its item, and the scan continues. */
async function items(scan) {
  const all = []
  for (;;) {
    try {
      const { done, value } = await scan.next()
      if (done) return all
      all.push(value)
    } catch (error) {
      if (codeOf(error) !== 'CONFLICT') throw error
      all.push([error.key, { error }])
    }
  }
}

const OPERATIONS = {
  ...WAITING,
  async open({ as, path: directory, settings }) {
    await this.open(as, directory, settings)
  },
  async connect({ as, uri, settings }) {
    this.stores.set(as, await connect(this.fill(uri), camelCased(this.fill(settings ?? {}))))
  },
  async certificates({ path: directory }) {
    execFileSync(process.execPath, [path.join(__dirname, '..', 'bin', 'ringkeep.js'), 'tools', 'certs', this.fill(directory)])
  },
  async address({ store, save }) {
    this.variables[save] = this.store(store).address
  },
  async member({ store, number, save }) {
    const { members } = await this.store(store).cluster.status()
    this.variables[save] = members.find((member) => member.number === number).id
  },
  async alter_member({ op, store, node_id, expect, until, ...changes }) {
    await this.store(store).cluster.alterMember(this.fill(node_id), changes)
  },
  async recover({ store }) {
    await this.store(store).cluster.recover()
  },
  async finish_upgrade({ store }) {
    await this.store(store).cluster.finishUpgrade()
  },
  async wait_archived({ store }) {
    await this.store(store).cluster.waitArchived()
  },
  async ready({ store, options }) {
    await this.store(store).ready(this.options(options))
  },
  async close({ store }) {
    await this.store(store).close()
  },
  async write_file({ path: file, value }) {
    fs.mkdirSync(path.dirname(this.fill(file)), { recursive: true })
    fs.writeFileSync(this.fill(file), bytes(value))
  },
  async put(step) {
    return this.bucket(step).put(bytes(step.key), bytes(step.value, step.codec), this.options(step.options))
  },
  async get(step) {
    return this.bucket(step).get(bytes(step.key), this.options(step.options))
  },
  async read(step) {
    return this.bucket(step).read(bytes(step.key), this.options(step.options))
  },
  async delete(step) {
    return this.bucket(step).delete(bytes(step.key), this.options(step.options))
  },
  async merge(step) {
    const merge = MERGES[step.merge] ?? assert.fail(`unknown merge ${step.merge}`)
    const add = step.add === undefined ? undefined : bytes(step.add)
    return this.bucket(step).merge(bytes(step.key), (siblings) => merge(siblings, add), this.options(step.options))
  },
  async incr(step) {
    return this.bucket(step).incr(bytes(step.key), step.by, this.options(step.options))
  },
  async append(step) {
    return this.bucket(step).append(bytes(step.key), bytes(step.value), this.options(step.options))
  },
  async touch(step) {
    return [false, true].indexOf(await this.bucket(step).touch(bytes(step.key), step.ttl_ms, this.options(step.options)))
  },
  async update(step) {
    const added = step.append === undefined ? undefined : bytes(step.append)
    const change = async (value = Buffer.alloc(0)) => added && Buffer.concat([value, added])
    return this.bucket(step).update(bytes(step.key), change, this.options(step.options))
  },
  async transaction(step) {
    const { get = [], put = [], delete: deleted = [], push = [], meanwhile } = step
    const bucket = this.bucket(step)
    let runs = 0
    const steps = async (transaction) => {
      const values = await Promise.all(get.map((key) => transaction.get(bytes(key))))
      for (const [key, value] of put) transaction.put(bytes(key), bytes(value, step.codec))
      for (const key of deleted) transaction.delete(bytes(key))
      for (const [queue, value] of push) transaction.push(queue, bytes(value, step.codec))
      if (++runs === 1 && meanwhile !== undefined) await bucket.put(bytes(meanwhile[0]), bytes(meanwhile[1], step.codec))
      return values
    }
    const values = await bucket.transaction(steps, this.options(step.options))
    return { values, runs }
  },
  async lock(step) {
    const lock = await this.bucket(step).lock(bytes(step.key), { ttl: step.ttl_ms, wait: step.wait_ms, permits: step.permits })
    this.locks.set(step.as, lock)
    return lock
  },
  async check_lock({ lock }) {
    this.lock(lock).check()
  },
  async release({ lock }) {
    await this.lock(lock).release()
  },
  async get_many(step) {
    return this.bucket(step).getMany(step.keys.map((key) => bytes(key)), this.options(step.options))
  },
  async put_many(step) {
    const pairs = step.items.map(([key, value]) => [bytes(key), bytes(value, step.codec)])
    return this.bucket(step).putMany(pairs, this.options(step.options))
  },
  async scan(step) {
    return items(this.bucket(step).scan(range(this, step)))
  },
  async count(step) {
    return this.bucket(step).count(range(this, step))
  },
  async clear(step) {
    return this.bucket(step).clear(range(this, step))
  },
  async fill(step) {
    const keys = Array.from({ length: step.count }, (_, i) => step.prefix + String(i).padStart(6, '0'))
    await this.bucket(step).putMany(keys.map((key) => [key, key]), this.options(step.options))
  },
  async create_bucket({ op, store, name, expect, until, ...settings }) {
    await this.store(store).cluster.createBucket(name, camelCased(settings))
  },
  async alter_bucket({ op, store, name, expect, until, ...settings }) {
    await this.store(store).cluster.alterBucket(name, camelCased(settings))
  },
  async start_job({ store, as, command, arguments: given = {} }) {
    const start = TASKS[command] ?? assert.fail(`unknown long operation ${command}`)
    this.tasks.set(as, await start(this.store(store), this.fill(given)))
  },
  async wait_job({ job, timeout_ms }) {
    await this.task(job).done({ timeout: timeout_ms })
  },
  async cancel_job({ job }) {
    await this.task(job).cancel()
  },
  async job({ job }) {
    return this.task(job)
  },
  async buckets({ store }) {
    return this.store(store).cluster.buckets()
  },
  async status({ store }) {
    return this.store(store).cluster.status()
  },
  async forge({ context, save }) {
    const text = this.context(context).toString()
    this.contexts.set(save, Context.from(text.slice(0, 11) + (text[11] === 'A' ? 'B' : 'A') + text.slice(12)))
  },
  async round_trip({ context, save }) {
    this.contexts.set(save, Context.from(JSON.parse(JSON.stringify(this.context(context)))))
  },
  async kill({ node }) {
    await this.cluster.kill(node)
  },
  async restart({ node }) {
    await this.cluster.restart(node)
    this.took()
  },
  async explain(step) {
    return this.bucket(step).explain(bytes(step.key))
  },
  async watch({ store, as }) {
    const { cluster } = this.store(store)
    this.streams.set(as, cluster.events())
    // Waits until the stream's first request has reached a member.
    await cluster.status()
  },
  async event({ stream, kind }) {
    const events = this.streams.get(stream) ?? assert.fail(`no stream ${stream}`)
    const late = AbortSignal.timeout(UNTIL_MS)
    late.addEventListener('abort', () => events.return())
    for (;;) {
      const { done, value } = await events.next()
      if (done) assert.fail(`no event ${kind} came`)
      if (value.kind === kind) return value
    }
  },
  async settle() {
    await this.cluster.settle(UNTIL_MS)
  },
  async partition({ groups }) {
    await this.cluster.partition(...groups)
  },
  async heal() {
    await this.cluster.heal()
  }
}

for (const file of fs.readdirSync(SUITE).filter((name) => name.endsWith('.json'))) {
  for (const { name, setup, steps, skip = {} } of JSON.parse(fs.readFileSync(path.join(SUITE, file), 'utf8')).cases) {
    if (skip.node !== undefined) counts.skipped++
    test(name, { skip: skip.node }, async () => {
      counts.failed++
      const current = new Case(fs.mkdtempSync(path.join(os.tmpdir(), 'ringkeep-behaviour-')))
      try {
        await current.setUp(setup)
        for (const [index, step] of steps.entries()) {
          await current.run(step).catch((error) => {
            throw new Error(`step ${index} (${step.op}): ${error.message}`, { cause: error })
          })
        }
      } finally {
        await current.tearDown()
        fs.rmSync(current.variables.dir, { recursive: true, force: true })
      }
      counts.failed--
      counts.passed++
    })
  }
}

after(() => console.log(`cases: ${counts.passed} passed, ${counts.failed} failed, ${counts.skipped} skipped`))

