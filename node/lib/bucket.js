'use strict'
// A named keyspace of a store. Values are converted by a codec.

const { checkBytes, json: jsonCodec, shown, typeName } = require('./codec.js')
const { Entry } = require('./entry.js')
const { PartialFailureError, TimeoutError, invalid } = require('./errors.js')
const { explanation } = require('./inquiry.js')
const { loop, native, rejected, run, signalOf } = require('./operations.js')
const options = require('./options.js')
const { Scan } = require('./scan.js')
const { Lock, Transaction, releaseAfter } = require('./strong.js')

/**
 * Most items of `putMany` in memory, and most of their bytes. Enough that each shard gets several items, which then
 * share a disk write.
 */
const BATCH_ITEMS = 8192
const BATCH_BYTES = 8 * 1024 * 1024
/** The number of failed items after which `putMany` reads no more. */
const FAILURES_MAX = 1000
/** Prevents applications from creating handles with `new`. */
const INTERNAL = Symbol('ringkeep')

class Bucket {
  #native
  #view

  /** `view` determines how values are read: `{ codec, resolve }`. */
  constructor(internal, opened, name, view) {
    if (internal !== INTERNAL) throw invalid('use open, connect or store.bucket: handles cannot be created with new')
    this.#native = opened
    this.#view = view
    Object.defineProperty(this, 'name', { value: name, enumerable: true })
  }

  get(key, o) {
    const { codec, resolve } = this.#view
    if (resolve !== undefined) return this.read(key, o).then((entry) => entry.value)
    return attempt(() => {
      const [checked, json] = [checkKey(key), options.readOptions(o)]
      return run((id) => native.bucketGet(this.#native, id, checked, json), signalOf(o), codec)
    })
  }

  read(key, o) {
    return attempt(() => {
      const [checked, json] = [checkKey(key), options.readOptions(o)]
      const entry = (raw) => new Entry(raw, checked, this.#view)
      return run((id) => native.bucketRead(this.#native, id, checked, json), signalOf(o), undefined, entry)
    })
  }

  put(key, value, o) {
    return attempt(() => this.#put(checkKey(key), this.#view.codec.encode(value), o, options.contextOf(o)))
  }

  #put(key, encoded, o, context) {
    const json = options.writeOptions(o)
    return run((id) => native.bucketPut(this.#native, id, key, encoded, json, context), signalOf(o))
  }

  delete(key, o) {
    return attempt(() => this.#delete(checkKey(key), o, options.contextOf(o)))
  }

  #delete(key, o, context) {
    const json = options.writeOptions(o)
    return run((id) => native.bucketDelete(this.#native, id, key, json, context), signalOf(o))
  }

  async merge(key, fn, o) {
    checkFunction('merge takes a function of the siblings', fn)
    if (o?.context !== undefined) throw invalid('merge takes no context: it uses the one of its own read')
    const [checked, json, signal] = [checkKey(key), options.writeOptions(o), signalOf(o)]
    const entry = (raw) => new Entry(raw, checked, this.#view)
    const began = performance.now()
    const before = await run((id) => native.bucketReadForMerge(this.#native, id, checked, json), signal, undefined, entry)
    const value = await fn(before.siblings)
    const [context, rest] = [options.contextOf(before), timeLeft(o, began)]
    if (value === undefined) {
      await this.#delete(checked, rest, context)
      return undefined
    }
    const encoded = this.#view.codec.encode(value)
    await this.#put(checked, encoded, rest, context)
    return this.#view.codec.stored(value)
  }

  incr(key, by = 1, o) {
    return attempt(() => {
      const [checked, json] = [checkKey(key), options.atomicOptions(o)]
      const big = typeof by === 'bigint'
      if (!big && !Number.isSafeInteger(by)) throw invalid(`by must be a whole number or a BigInt, not ${shown(by)}`)
      const start = (id) => native.bucketIncr(this.#native, id, checked, String(by), json)
      return run(start, signalOf(o), undefined, big ? BigInt : Number)
    })
  }

  append(key, value, o) {
    return attempt(() => {
      if (this.#view.codec === jsonCodec) throw invalid('cannot append to a JSON value; use update')
      const [checked, added, json] = [checkKey(key), checkBytes('the value', value), options.atomicOptions(o)]
      return run((id) => native.bucketAppend(this.#native, id, checked, added, json), signalOf(o))
    })
  }

  async update(key, fn, o = {}) {
    checkFunction('update takes a function of the value', fn)
    options.checkNames(o, ['ttl', 'timeout', 'retry', 'signal'])
    const change = async (transaction) => {
      const value = await fn(await transaction.get(key))
      if (value === undefined) {
        transaction.delete(key)
        return undefined
      }
      transaction.put(key, value, { ttl: o.ttl })
      return this.#view.codec.stored(value)
    }
    return this.#transact(change, o, (transaction) => transaction.get(key))
  }

  async transaction(fn, o = {}) {
    checkFunction('transaction takes a function of the transaction', fn)
    options.checkNames(o, ['timeout', 'retry', 'signal'])
    return this.#transact(fn, o, () => undefined)
  }

  /** Runs a transaction. If it repeats a call that has taken effect, only `present` runs. */
  async #transact(fn, o, present) {
    const [timeout, retry, signal] = [options.milliseconds('timeout', o.timeout), options.retryOf(o), signalOf(o)]
    const take = (_, id) => loop.takeTransaction(id)
    const begun = await run((id) => native.bucketBegin(this.#native, id, timeout), signal, undefined, take)
    return Transaction.run(begun, this.#view.codec, signal, retry, fn, present)
  }

  async lock(key, o = {}, fn) {
    if (fn !== undefined) checkFunction('lock takes a function of the lock', fn)
    options.checkNames(o, ['ttl', 'wait', 'signal'])
    const [checked, ttl, wait] = [checkKey(key), options.milliseconds('ttl', o.ttl), options.milliseconds('wait', o.wait)]
    const start = (id) => native.bucketLock(this.#native, id, checked, ttl, wait)
    const lock = await run(start, signalOf(o), undefined, (_, id) => new Lock(loop.takeLock(id)))
    return fn === undefined ? lock : releaseAfter(lock, fn)
  }

  async getMany(keys, o) {
    const given = [...iterable('getMany takes an iterable of keys', keys)]
    const checked = given.map(checkKey)
    const [json, signal] = [options.readOptions(o), signalOf(o)]
    if (this.#view.resolve !== undefined) return this.#readMany(given, checked, json, signal)
    const results = await run((id) => native.bucketGetMany(this.#native, id, checked, json), signal, this.#view.codec)
    return together('getMany', given, results)
  }

  /** A `resolve` function needs all siblings, which only a read returns. */
  async #readMany(given, checked, json, signal) {
    const results = await run((id) => native.bucketReadMany(this.#native, id, checked, json), signal)
    const value = ({ value, error }, index) =>
      error === undefined ? { value: new Entry(value, checked[index], this.#view).value } : { error }
    return together('getMany', given, results.map(value))
  }

  async putMany(items, o) {
    if (o?.context !== undefined) throw invalid('putMany takes no context: one belongs to one key')
    const [signal, began, errors] = [signalOf(o), performance.now(), new Map()]
    const json = options.writeOptions(o)
    let [keys, values, bytes, count, failed] = [[], [], 0, 0, 0]
    /** Adds an item. Returns whether the batch is full. */
    const add = (item) => {
      const [key, value] = checkItem(item)
      keys.push(checkKey(key))
      values.push(this.#view.codec.encode(value))
      bytes += key.length + values.at(-1).length
      return keys.length >= BATCH_ITEMS || bytes >= BATCH_BYTES
    }
    const send = () => {
      // The timeout covers the whole call, also the time that a generator takes.
      const timeout = o?.timeout === undefined ? undefined : rest(o, began)
      if (timeout <= 0) {
        const error = new TimeoutError('put: the deadline passed', { operation: 'put', retryable: true })
        return keys.map(() => ({ error }))
      }
      const given = timeout === undefined ? json : options.writeOptions({ ...o, timeout })
      return run((id) => native.bucketPutMany(this.#native, id, keys, values, given), signal)
    }
    /** Stores the batch. Returns whether to read more items. */
    const store = async () => {
      failed += addErrors(errors, keys, await send())
      count += keys.length
      ;[keys, values, bytes] = [[], [], 0]
      return failed < FAILURES_MAX
    }
    iterable('putMany takes an iterable of [key, value]', items, Symbol.asyncIterator)
    if (Symbol.iterator in items) {
      // Copy a collection, because the caller may change it as soon as this call has returned its promise.
      const isCollection = Array.isArray(items) || items instanceof Map || items instanceof Set
      for (const item of isCollection ? [...items] : items) if (add(item) && !(await store())) break
    } else {
      for await (const item of items) if (add(item) && !(await store())) break
    }
    if (keys.length > 0 || count === 0) await store()
    if (failed > 0) throw partialFailure('putMany', errors, count, [])
  }

  scan(o) {
    const { json, prefix, start, end } = options.scanOptions(o)
    return new Scan(native.bucketScan(this.#native, json, prefix, start, end), this.#view, signalOf(o))
  }

  count(o) {
    return attempt(() => {
      const { json, prefix, start, end } = options.scanOptions(o)
      return run((id) => native.bucketCount(this.#native, id, json, prefix, start, end), signalOf(o))
    })
  }

  clear(o) {
    return attempt(() => {
      const { json, prefix, start, end } = options.scanOptions(o)
      return run((id) => native.bucketClear(this.#native, id, json, prefix, start, end), signalOf(o))
    })
  }

  explain(key, o = {}) {
    return attempt(() => {
      const checked = checkKey(key)
      options.checkNames(o, ['signal'])
      return run((id) => native.bucketExplain(this.#native, id, checked), signalOf(o), undefined, explanation)
    })
  }
}

function checkKey(key) {
  return checkBytes('the key', key)
}

function checkFunction(message, fn) {
  if (typeof fn !== 'function') throw invalid(`${message}, not ${typeName(fn)}`)
}

function checkItem(item) {
  if (Array.isArray(item) && item.length === 2) return item
  throw invalid(`putMany takes [key, value] pairs, not ${typeName(item)}`)
}

function iterable(message, value, other = Symbol.iterator) {
  const has = (name) => typeof value[name] === 'function'
  if (typeof value === 'object' && value !== null && (has(Symbol.iterator) || has(other))) return value
  throw invalid(`${message}, not ${typeName(value)}`)
}

/** Returns the values of a batch, or throws one error with the errors of all failed items. */
function together(operation, keys, results) {
  const errors = new Map()
  addErrors(errors, keys, results)
  const values = results.map(({ value }) => value)
  if (errors.size === 0) return values
  throw partialFailure(operation, errors, keys.length, values)
}

/** Adds the errors of failed items to a map by key, and returns the number of these items. */
function addErrors(errors, keys, results) {
  let failed = 0
  results.forEach(({ error }, index) => {
    if (error === undefined) return
    errors.set(keys[index], error)
    failed++
  })
  return failed
}

function partialFailure(operation, errors, count, values) {
  const all = [...errors.values()]
  const [first] = all
  const message = `${operation}: ${all.length} of ${count} items failed, the first with: ${first.message}`
  return new PartialFailureError(message, {
    operation,
    errors,
    values,
    retryable: all.every((error) => error.retryable),
    maybe_applied: operation === 'putMany' && (all.length < count || all.some((error) => error.maybeApplied)),
    cause: first
  })
}

/** Returns the options for the write of a merge. Its timeout also covers the read and the function. */
function timeLeft(o, began) {
  if (o?.timeout === undefined) return o
  const timeout = rest(o, began)
  if (timeout > 0) return { ...o, timeout }
  throw new TimeoutError('merge: the deadline passed', { operation: 'merge', retryable: true })
}

/** Returns the milliseconds that are left of a timeout. */
function rest(o, began) {
  return Math.ceil(o.timeout - (performance.now() - began))
}

/** Turns an exception for invalid arguments into a rejected promise. */
function attempt(f) {
  try {
    return f()
  } catch (error) {
    return rejected(error)
  }
}

module.exports = { Bucket, INTERNAL }
