'use strict'
// A named keyspace of a store. Values are converted by a codec. Every call has copied its arguments when it
// returns, and each item of an iterator before it asks for the next one.

const { isMap, isSet } = require('node:util').types
const { checkBytes, checkFunction, encodeSuffix, finished, isPromise, owned, typeName } = require('./codec.js')
const { Entry } = require('./entry.js')
const { PartialFailureError, TimeoutError, afterRetry, invalid } = require('./errors.js')
const { Feed, iterablePromise } = require('./feed.js')
const { Gets } = require('./gets.js')
const { explanation } = require('./inquiry.js')
const { Mirror } = require('./mirror.js')
const { corked, loop, native, rejected, run, signalOf } = require('./operations.js')
const options = require('./options.js')
const { Queue } = require('./queue.js')
const { Scan } = require('./scan.js')
const { Lock, Transaction, holding } = require('./strong.js')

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
  #gets
  #view

  /** `view` determines how values are read: `{ codec, resolve }`. */
  constructor(internal, opened, name, view) {
    if (internal !== INTERNAL) throw invalid('use open, connect or store.bucket: handles cannot be created with new')
    this.#native = opened
    this.#view = view
    this.#gets = new Gets(opened, view.codec)
    Object.defineProperty(this, 'name', { value: name, enumerable: true })
  }

  get(key, o) {
    const { codec, resolve } = this.#view
    if (resolve !== undefined) return this.read(key, o).then((entry) => entry.value)
    if (o === undefined && corked()) return attempt(() => this.#gets.get(checkKey(key)))
    return attempt(() => run((id) => native.bucketGet(this.#native, id, checkKey(key), options.readOptions(o)), signalOf(o), codec))
  }

  // Start of the operations that scripts/generate writes. Do not edit.
  read(key, o) {
    return attempt(() => {
      key = ownKey(key)
      const start = (id) => native.bucketRead(this.#native, id, key, options.readOptions(o))
      return run(start, signalOf(o), this.#view.codec, (raw) => new Entry(raw, key, this.#view))
    })
  }

  put(key, value, o) {
    return attemptWrite(o, () => {
      const start = (id) => native.bucketPut(
        this.#native,
        id,
        checkBytes('the key', key),
        this.#view.codec.encode(value),
        options.writeOptions(o),
        options.contextOf(o)
      )
      return run(start, signalOf(o), this.#view.codec)
    })
  }

  delete(key, o) {
    return attemptWrite(o, () => {
      const start = (id) => native.bucketDelete(
        this.#native,
        id,
        checkBytes('the key', key),
        options.writeOptions(o),
        options.contextOf(o)
      )
      return run(start, signalOf(o), this.#view.codec)
    })
  }

  incr(key, by = 1, o) {
    return attemptWrite(o, () => {
      const start = (id) => native.bucketIncr(
        this.#native,
        id,
        checkBytes('the key', key),
        options.integer('by', by),
        options.changeOptions(o, ['ttl', 'timeout', 'retry', 'signal'])
      )
      return run(start, signalOf(o), this.#view.codec, typeof by === 'bigint' ? BigInt : Number)
    })
  }

  append(key, value, o) {
    return attemptWrite(o, () => {
      const start = (id) => native.bucketAppend(
        this.#native,
        id,
        checkBytes('the key', key),
        encodeSuffix(this.#view.codec, value),
        options.changeOptions(o, ['ttl', 'timeout', 'retry', 'signal'])
      )
      return run(start, signalOf(o), this.#view.codec)
    })
  }

  touch(key, ttl, o) {
    return attemptWrite(o, () => {
      const start = (id) => native.bucketTouch(
        this.#native,
        id,
        checkBytes('the key', key),
        options.duration('ttl', ttl),
        options.changeOptions(o, ['timeout', 'retry', 'signal'])
      )
      return run(start, signalOf(o), this.#view.codec)
    })
  }

  rateLimit(key, o) {
    return attemptWrite(o, () => {
      const { limit, per, cost = 1 } = options.checkObject(o)
      const start = (id) => native.bucketRateLimit(
        this.#native,
        id,
        checkBytes('the key', key),
        options.count('limit', limit),
        options.duration('per', per),
        options.count('cost', cost),
        options.changeOptions(o, ['limit', 'per', 'cost', 'timeout', 'retry', 'signal'])
      )
      return run(start, signalOf(o), this.#view.codec, ({ values: [allowed, remaining, retryAfter] }) => ({ allowed, remaining, retryAfter }))
    })
  }

  publish(channel, value, o) {
    return attempt(() => {
      const start = (id) => native.bucketPublish(
        this.#native,
        id,
        checkBytes('the channel', channel),
        this.#view.codec.encode(value),
        options.changeOptions(o, ['timeout', 'signal'])
      )
      return run(start, signalOf(o), this.#view.codec)
    })
  }

  deleteQueue(queue, o) {
    return attempt(() => {
      const start = (id) => native.bucketDeleteQueue(
        this.#native,
        id,
        checkBytes('the queue', queue),
        options.changeOptions(o, ['timeout', 'signal'])
      )
      return run(start, signalOf(o), this.#view.codec)
    })
  }

  count(o) {
    return attempt(() => {
      const start = (id) => native.bucketCount(this.#native, id, ...options.scanOptions(o))
      return run(start, signalOf(o), this.#view.codec)
    })
  }

  clear(o) {
    return attempt(() => {
      options.checkBounds(o)
      const start = (id) => native.bucketClear(this.#native, id, ...options.scanOptions(o))
      return run(start, signalOf(o), this.#view.codec)
    })
  }
  // End of the generated operations.

  async merge(key, fn, o) {
    checkFunction('merge takes a function of the siblings', fn)
    if (o?.context !== undefined) throw invalid('merge uses the context of its own read: leave the option out')
    const [checked, json, signal, copied] = [ownKey(key), options.writeOptions(o), signalOf(o), { ...o }]
    const entry = (raw) => new Entry(raw, checked, this.#view)
    const began = performance.now()
    const before = await run((id) => native.bucketReadToMerge(this.#native, id, checked, json), signal, undefined, entry)
    const result = fn(before.siblings)
    // During a needless `await`, another call of `fn` could reuse the buffer that this one has returned.
    const value = finished(isPromise(result) ? await result : result)
    const rest = timeLeft(copied, began)
    if (value === undefined) {
      await this.delete(checked, { ...rest, context: before.context })
      return undefined
    }
    const encoded = this.#view.codec.encode(value)
    const stored = this.#view.codec.stored(encoded)
    const write = [checked, encoded, options.mergeOptions(rest, before.expires), options.contextOf(before)]
    await run((id) => native.bucketPut(this.#native, id, ...write), signal, this.#view.codec)
    return stored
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
    const start = (id) => native.bucketLock(this.#native, id, checkKey(key), options.lockOptions(o))
    const taken = await run(start, signalOf(o), undefined, (_, id) => loop.takeLock(id))
    const lock = new Lock(taken)
    if (fn === undefined) return lock
    taken.beginBlock()
    return holding(lock, fn, () => lock.release())
  }

  async getOrSet(key, compute, o = {}) {
    checkFunction('getOrSet takes a function that computes the value', compute)
    options.checkNames(o, ['ttl', 'wait', 'signal'])
    const [checked, signal, { codec }] = [ownKey(key), signalOf(o), this.#view]
    const [ttl, wait] = [options.milliseconds('ttl', o.ttl), options.milliseconds('wait', o.wait)]
    const start = (id) => native.bucketGetOrLock(this.#native, id, checked, wait)
    const [found, lock] = await run(start, signal, codec, (value, id) => [value, loop.takeLock(id)])
    if (lock === null) return found
    try {
      const result = compute()
      // No needless `await`, as in `merge`.
      const encoded = codec.encode(finished(isPromise(result) ? await result : result))
      const stored = codec.stored(encoded)
      await run((id) => lock.fill(id, encoded, ttl), signal)
      return stored
    } finally {
      // If this fails, the release is repeated in the background.
      await new Lock(lock).release().catch(() => {})
    }
  }

  queue(name, o = {}) {
    return new Queue(this.#native, name, this.#view.codec, o)
  }

  watch(...given) {
    const hasKey = given.length > 1 || (given.length === 1 && !isOptions(given[0]))
    const [key, o = {}] = hasKey ? given : [undefined, ...given]
    return this.#feed('watch', o, hasKey ? ['timeout'] : ['prefix', 'timeout'], (id) => {
      this.#checkUnresolved('watch')
      const keys = hasKey ? [checkKey(key), undefined] : [undefined, options.optional(checkBytes, 'prefix', o.prefix)]
      return native.bucketWatch(this.#native, id, ...keys, options.milliseconds('timeout', o.timeout))
    })
  }

  subscribe(channel, o = {}) {
    return this.#feed('subscribe', o, [], (id) => native.bucketSubscribe(this.#native, id, checkBytes('the channel', channel)))
  }

  #feed(operation, o, names, start) {
    const begin = () => {
      options.checkNames(o, [...names, 'signal'])
      const signal = signalOf(o)
      return run(start, signal, undefined, (_, id) => new Feed(loop.takeFeed(id), operation, this.#view.codec, signal))
    }
    return iterablePromise(attempt(begin))
  }

  async mirror(o = {}) {
    options.checkNames(o, ['prefix', 'maxAge', 'maxBytes', 'timeout', 'signal'])
    this.#checkUnresolved('mirror')
    const given = [
      options.optional(checkBytes, 'prefix', o.prefix) ?? '',
      options.milliseconds('maxAge', o.maxAge),
      options.optional(options.count, 'maxBytes', o.maxBytes),
      options.milliseconds('timeout', o.timeout)
    ]
    const take = (_, id) => new Mirror(loop.takeMirror(id), this.#view.codec)
    return run((id) => native.bucketMirror(this.#native, id, ...given), signalOf(o), undefined, take)
  }

  #checkUnresolved(operation) {
    if (this.#view.resolve !== undefined) throw invalid(`${operation} cannot use a resolve function: use a bucket handle without one`)
  }

  async getMany(keys, o) {
    const [given, checked] = [[], []]
    for (const key of iterable('getMany takes an iterable of keys', keys)) {
      given.push(key)
      checked.push(ownKey(key))
    }
    const [json, view] = [options.readOptions(o), this.#view]
    // A `resolve` function needs all siblings, which only a read returns.
    const read = view.resolve === undefined ? native.bucketGetMany : native.bucketReadMany
    let { values, errors } = await run((id) => read(this.#native, id, checked, json), signalOf(o), view.codec)
    if (view.resolve !== undefined) values = values.map((raw, index) => raw && new Entry(raw, checked[index], view).value)
    if (errors.size === 0) return values
    const failed = Array.from(errors, ([index, error]) => ({ given: given[index], key: checked[index], error }))
    throw partialFailure('getMany', failed, values.length, values)
  }

  async putMany(items, o) {
    if (o?.context !== undefined) throw invalid('a context belongs to one key, and putMany has several: use put')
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
        return { errors: batch.map((_, index) => [index, error]) }
      }
      const given = timeout === undefined ? json : options.writeOptions({ ...copied, timeout })
      const [keys, values] = [batch.map(({ key }) => key), batch.map(({ value }) => value)]
      return run((id) => native.bucketPutMany(this.#native, id, keys, values, given), signal, this.#view.codec)
    }
    /** Stores the batch. Returns whether to read more items. */
    const store = async () => {
      for (const [index, error] of (await send()).errors) failed.push({ ...batch[index], value: undefined, error })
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
    return new Scan(native.bucketScan(this.#native, ...options.scanOptions(o)), this.#view, signalOf(o))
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

/** Whether an argument is an object of options, and not a key. */
function isOptions(value) {
  return typeof value === 'object' && !ArrayBuffer.isView(value)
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
