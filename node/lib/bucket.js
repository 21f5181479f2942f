'use strict'
// A named keyspace of a store. Values are converted by a codec. Every call has copied its arguments when it
// returns, and each item of an iterator before it asks for the next one.

const { isMap, isSet } = require('node:util').types
const { checkBytes, finished, isPromise, json: jsonCodec, owned, shown, typeName } = require('./codec.js')
const { Entry } = require('./entry.js')
const { PartialFailureError, TimeoutError, afterRetry, invalid } = require('./errors.js')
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
      const [checked, json] = [ownKey(key), options.readOptions(o)]
      const entry = (raw) => new Entry(raw, checked, this.#view)
      return run((id) => native.bucketRead(this.#native, id, checked, json), signalOf(o), undefined, entry)
    })
  }

  put(key, value, o) {
    return attemptWrite(o, () => this.#put(checkKey(key), this.#view.codec.encode(value), o, options.contextOf(o)))
  }

  #put(key, encoded, o, context, json = options.writeOptions(o)) {
    return run((id) => native.bucketPut(this.#native, id, key, encoded, json, context), signalOf(o), this.#view.codec)
  }

  delete(key, o) {
    return attemptWrite(o, () => this.#delete(checkKey(key), o, options.contextOf(o)))
  }

  #delete(key, o, context) {
    const json = options.writeOptions(o)
    return run((id) => native.bucketDelete(this.#native, id, key, json, context), signalOf(o), this.#view.codec)
  }

  async merge(key, fn, o) {
    checkFunction('merge takes a function of the siblings', fn)
    if (o?.context !== undefined) throw invalid('merge takes no context: it uses the one of its own read')
    const [checked, json, signal, copied] = [ownKey(key), options.writeOptions(o), signalOf(o), { ...o }]
    const entry = (raw) => new Entry(raw, checked, this.#view)
    const began = performance.now()
    const before = await run((id) => native.bucketReadForMerge(this.#native, id, checked, json), signal, undefined, entry)
    const result = fn(before.siblings)
    // During a needless `await`, another call of `fn` could reuse the buffer that this one has returned.
    const value = finished(isPromise(result) ? await result : result)
    const [context, rest] = [options.contextOf(before), timeLeft(copied, began)]
    if (value === undefined) {
      await this.#delete(checked, rest, context)
      return undefined
    }
    const encoded = this.#view.codec.encode(value)
    const stored = this.#view.codec.stored(encoded)
    await this.#put(checked, encoded, rest, context, options.mergeOptions(rest, before.expires))
    return stored
  }

  incr(key, by = 1, o) {
    return attemptWrite(o, () => {
      const [checked, json] = [checkKey(key), options.atomicOptions(o)]
      const big = typeof by === 'bigint'
      if (!big && !Number.isSafeInteger(by)) throw invalid(`by must be a whole number or a BigInt, not ${shown(by)}`)
      const start = (id) => native.bucketIncr(this.#native, id, checked, String(by), json)
      return run(start, signalOf(o), undefined, big ? BigInt : Number)
    })
  }

  append(key, value, o) {
    return attemptWrite(o, () => {
      if (this.#view.codec === jsonCodec) throw invalid('cannot append to a JSON value; use update')
      const [checked, added, json] = [checkKey(key), this.#view.codec.encode(value), options.atomicOptions(o)]
      return run((id) => native.bucketAppend(this.#native, id, checked, added, json), signalOf(o))
    })
  }

  async update(key, fn, o = {}) {
    checkFunction('update takes a function of the value', fn)
    options.checkNames(o, ['ttl', 'timeout', 'retry', 'signal'])
    const [checked, { ttl }] = [ownKey(key), o]
    const change = async (transaction) => {
      const result = fn(await transaction.get(checked))
      // No needless `await`, as in `merge`.
      const value = finished(isPromise(result) ? await result : result)
      if (value === undefined) {
        transaction.delete(checked)
        return undefined
      }
      transaction.put(checked, value, { ttl })
      // A transaction reads its own writes.
      return transaction.get(checked)
    }
    return this.#transact(true, change, o, (transaction) => transaction.get(checked))
  }

  async transaction(fn, o = {}) {
    checkFunction('transaction takes a function of the transaction', fn)
    options.checkNames(o, ['timeout', 'retry', 'signal'])
    return this.#transact(false, fn, o, () => undefined)
  }

  /** Runs a transaction. If it repeats a call that has taken effect, only `present` runs. */
  async #transact(isUpdate, fn, o, present) {
    const [retry, signal, { codec }] = [options.retryOf(o), signalOf(o), this.#view]
    const take = (_, id) => loop.takeTransaction(id)
    let begun
    try {
      const timeout = options.milliseconds('timeout', o.timeout)
      begun = await run((id) => native.bucketBegin(this.#native, id, isUpdate, timeout), signal, undefined, take)
      const isLeft = retry === undefined || (await run((id) => begun.retry(id, retry), signal))
      if (!isLeft) return await present(new Transaction(begun, codec, signal))
    } catch (error) {
      throw afterRetry(error, retry)
    }
    // An earlier call is canceled by now, so it can no longer take effect.
    return Transaction.run(begun, codec, signal, fn)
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
    const items = Array.from(iterable('getMany takes an iterable of keys', keys), (given) => ({ given, key: ownKey(given) }))
    const [checked, json, signal] = [items.map(({ key }) => key), options.readOptions(o), signalOf(o)]
    const results =
      this.#view.resolve === undefined
        ? await run((id) => native.bucketGetMany(this.#native, id, checked, json), signal, this.#view.codec)
        : await this.#readMany(checked, json, signal)
    const [values, failed] = [results.map(({ value }) => value), failures(items, results)]
    if (failed.length === 0) return values
    throw partialFailure('getMany', failed, items.length, values)
  }

  /** A `resolve` function needs all siblings, which only a read returns. */
  async #readMany(checked, json, signal) {
    const results = await run((id) => native.bucketReadMany(this.#native, id, checked, json), signal)
    const value = ({ value, error }, index) =>
      error === undefined ? { value: new Entry(value, checked[index], this.#view).value } : { error }
    return results.map(value)
  }

  async putMany(items, o) {
    if (o?.context !== undefined) throw invalid('putMany takes no context: one belongs to one key')
    const [json, signal, copied, began] = [options.writeOptions(o), signalOf(o), { ...o }, performance.now()]
    let [batch, bytes, count, failed] = [[], 0, 0, []]
    const encode = (item) => {
      const [given, value] = checkItem(item)
      return { given, key: ownKey(given), value: owned(this.#view.codec.encode(value)) }
    }
    /** Adds an encoded item. Returns whether the batch is full. */
    const add = (item) => {
      bytes += item.key.length + item.value.length
      return batch.push(item) >= BATCH_ITEMS || bytes >= BATCH_BYTES
    }
    const send = () => {
      // The timeout covers the whole call, also the time that a generator takes.
      const timeout = copied.timeout === undefined ? undefined : rest(copied, began)
      if (timeout <= 0) {
        const error = new TimeoutError('put: the deadline passed', { operation: 'put', retryable: true })
        return batch.map(() => ({ error }))
      }
      const given = timeout === undefined ? json : options.writeOptions({ ...copied, timeout })
      const [keys, values] = [batch.map(({ key }) => key), batch.map(({ value }) => value)]
      return run((id) => native.bucketPutMany(this.#native, id, keys, values, given), signal, this.#view.codec)
    }
    /** Stores the batch. Returns whether to read more items. */
    const store = async () => {
      failed = failed.concat(failures(batch, await send()))
      count += batch.length
      ;[batch, bytes] = [[], 0]
      return failed.length < FAILURES_MAX
    }
    iterable('putMany takes an iterable of [key, value]', items, Symbol.asyncIterator)
    if (Array.isArray(items) || isMap(items) || isSet(items)) {
      // The caller may change a collection and its items as soon as this call has returned its promise.
      for (const item of Array.from(items, encode)) if (add(item) && !(await store())) break
    } else if (Symbol.iterator in items) {
      for (const item of items) if (add(encode(item)) && !(await store())) break
    } else {
      for await (const item of items) if (add(encode(item)) && !(await store())) break
    }
    if (batch.length > 0 || count === 0) await store()
    if (failed.length > 0) throw partialFailure('putMany', failed, count, [])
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

/** Checks and copies a key that a call uses after it has returned. */
function ownKey(key) {
  return owned(checkKey(key))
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

/** Returns the keys of the items that have failed, with their errors. */
function failures(items, results) {
  return results.flatMap(({ error }, index) => (error === undefined ? [] : [{ ...items[index], value: undefined, error }]))
}

function partialFailure(operation, failed, count, values) {
  // A map finds a Buffer by its identity. So it has the caller's own key, unless the caller has changed that.
  const named = ({ given, key }) => (given === key || key.equals(given) ? given : key)
  const errors = new Map(failed.map((item) => [named(item), item.error]))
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
  if (o.timeout === undefined) return o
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

/** As `attempt`, for a write that may repeat an earlier call. */
function attemptWrite(o, f) {
  const retry = o?.retry
  if (typeof retry !== 'string') return attempt(f)
  return attempt(f).catch((error) => Promise.reject(afterRetry(error, retry)))
}

module.exports = { Bucket, INTERNAL }
