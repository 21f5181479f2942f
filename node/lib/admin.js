'use strict'
// Cluster administration. Exchanges JSON with the native addon, with the field names that all languages
// share.

const { loop, run, now, signalOf } = require('./operations.js')
const { bucketSettings, checkDefined, checkNames, checkObject, milliseconds, pathText } = require('./options.js')
const { typeName } = require('./codec.js')
const { Events } = require('./inquiry.js')
const { invalid } = require('./errors.js')
const { Task } = require('./task.js')

class ClusterAdmin {
  #native

  constructor(native) {
    this.#native = native
  }

  async status(o) {
    return status(await this.#ask('status', o))
  }

  async ring(o) {
    return this.#ask('ring', o)
  }

  async buckets(o) {
    return (await this.#ask('buckets', o)).map(bucket)
  }

  async createBucket(name, o = {}) {
    const { signal, ...settings } = checkObject(o)
    const json = JSON.stringify({ name: checkName(name), ...JSON.parse(bucketSettings(settings)) })
    await this.#ask('create_bucket', { signal }, json)
  }

  async leave(o) {
    return this.#start('leave', {}, o)
  }

  async remove(nodeId, o = {}) {
    const { force = false, ...rest } = checkObject(o)
    return this.#start('remove', { node_id: checkText('the id of a node', nodeId), force }, rest)
  }

  async alterMember(nodeId, o = {}) {
    const { signal, ...changes } = checkObject(o)
    checkNames(changes, ['capacity', 'location'])
    const json = JSON.stringify({ node_id: checkText('the id of a node', nodeId), ...changes })
    await this.#ask('alter_member', { signal }, json)
  }

  async recover(o) {
    await this.#ask('recover', o)
  }

  async finishUpgrade(o) {
    await this.#ask('finish_upgrade', o)
  }

  async repair(bucket, o) {
    if (bucket !== undefined) checkName(bucket)
    return this.#start('repair', bucket === undefined ? {} : { bucket }, o)
  }

  async backup(target, o = {}) {
    checkNames(o, ['secret', 'signal'])
    return this.#start('backup', { target: placeText(target), secret: o.secret }, { signal: o.signal })
  }

  async restore(source, o = {}) {
    checkNames(o, ['at', 'bucket', 'prefix', 'into', 'replace', 'dryRun', 'secret', 'signal'])
    if (o.replace) checkDefined(o, ['at', 'bucket', 'prefix', 'into'])
    const { at, dryRun, signal, ...rest } = o
    if (at !== undefined && !(at instanceof Date && at.getTime() >= 0)) throw invalid(`at must be a valid Date, not ${typeName(at)}`)
    for (const name of ['bucket', 'prefix', 'into', 'secret']) {
      if (o[name] !== undefined && typeof o[name] !== 'string') throw invalid(`${name} must be a string, not ${typeName(o[name])}`)
    }
    const place = source === undefined ? undefined : placeText(source)
    return this.#start('restore', { ...rest, source: place, at_ms: at?.getTime(), dry_run: dryRun }, { signal })
  }

  async waitArchived(o = {}) {
    const { timeout, since = 0, ...rest } = checkObject(o)
    const ms = milliseconds('timeout', timeout)
    const since_ms = since instanceof Date ? since.getTime() : since
    if (!Number.isFinite(since_ms) || since_ms < 0) throw invalid(`since must be a valid Date, or from Date.now(), not ${typeName(since)}`)
    await this.#ask('wait_archived', rest, JSON.stringify({ timeout_ms: ms && Math.ceil(ms), since_ms: Math.floor(since_ms) }))
  }

  async alterBucket(name, o = {}) {
    const { signal, ...changes } = checkObject(o)
    const json = JSON.stringify({ name: checkName(name), ...JSON.parse(bucketSettings(changes)) })
    await this.#ask('alter_bucket', { signal }, json)
  }

  async dropBucket(name, o) {
    return this.#start('drop_bucket', { name: checkName(name) }, o)
  }

  events(o = {}) {
    checkNames(o, ['signal'])
    return new Events((json, signal) => this.#ask('events', { signal }, json), signalOf(o))
  }

  #start(command, fields, o = {}) {
    checkNames(o, ['signal'])
    const task = (_, id) => new Task(loop.takeTask(id))
    return run((id) => this.#native.startTask(id, command, JSON.stringify(fields)), signalOf(o), undefined, task)
  }

  #ask(command, o = {}, json = '{}') {
    checkNames(o, ['signal'])
    return run((id) => this.#native.admin(id, command, json), signalOf(o), undefined, JSON.parse)
  }
}

/** The text of a directory, or of the URL of an archive. */
function placeText(place) {
  return place instanceof URL && place.protocol !== 'file:' ? place.href : pathText(place)
}

function checkName(name) {
  return checkText('the name of a bucket', name)
}

function checkText(what, text) {
  if (typeof text === 'string') return text
  throw invalid(`${what} must be a string, not ${typeName(text)}`)
}

function status({ health, available, epoch, partitions, partitions_available, partitions_moving, members, notes, ...lags }) {
  return {
    health,
    available,
    epoch,
    partitions,
    partitionsAvailable: partitions_available,
    partitionsMoving: partitions_moving,
    archiveLag: lags.archive_lag_ms ?? undefined,
    archiveEventualLag: lags.archive_eventual_lag_ms ?? undefined,
    members: members.map(member),
    notes: notes ?? []
  }
}

function member({ hints_pending, waits_for, ...rest }) {
  return { ...rest, waitsFor: waits_for, hintsPending: hints_pending }
}

// Names are in camel case, and times have no suffix `_ms` in Node.js.
function bucket(settings) {
  const camel = (name) => name.replace(/_ms$/, '').replace(/_([a-z])/g, (_, letter) => letter.toUpperCase())
  return Object.fromEntries(Object.entries(settings).map(([name, value]) => [camel(name), value ?? undefined]))
}

/** Returns all counters and gauges by name. */
function metrics(native) {
  return JSON.parse(now(() => native.metrics()))
}

module.exports = { ClusterAdmin, metrics }
