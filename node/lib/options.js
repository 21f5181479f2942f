'use strict'
// Converts options to JSON for the native addon, which validates them. This file handles only what JSON
// cannot represent (signals, contexts and bytes) and mistakes that only JavaScript allows.

const { fileURLToPath } = require('node:url')
const { Context } = require('./context.js')
const { checkBytes, shown, typeName } = require('./codec.js')
const { invalid } = require('./errors.js')

const number = (value) => typeof value === 'number' && Number.isFinite(value)
const text = (value) => typeof value === 'string'
const owners = (value) => Number.isInteger(value)
const level = (value) => owners(value) || text(value)
const replicas = (value) => owners(value) || Object(value) === value
// `null` becomes 0, which removes an optional setting.
const removable = (value) => value === null || number(value)
const flag = (value) => typeof value === 'boolean'
const version = (value) => typeof value === 'bigint'
const any = () => true
const same = (value) => value

// For each option: the name shared by all languages, a description of valid values, a check, and the conversion
// of what JSON cannot represent. Shared names of durations contain their unit.
const CONSISTENCY = { consistency: ['consistency', 'the name of a level', text] }
const TIMEOUT = { timeout: ['timeout_ms', 'a number of milliseconds', number] }
const SLOPPY = { sloppy: ['sloppy', 'a boolean', flag] }
const TTL = { ttl: ['ttl_ms', 'a number of milliseconds', number] }
const CONDITION = {
  ifAbsent: ['if_absent', 'a boolean', flag],
  ifPresent: ['if_present', 'a boolean', flag],
  ifMatch: ['if_match', 'the version of a value (for a key without value, use ifAbsent)', version, String]
}
const RETRY = { retry: ['retry', 'the request of an error', text] }
const READ = { ...CONSISTENCY, ...TIMEOUT, ...SLOPPY, r: ['r', 'a whole number', owners] }
const WRITE = { ...CONSISTENCY, ...TIMEOUT, ...SLOPPY, ...TTL, ...CONDITION, ...RETRY, w: ['w', 'a whole number', owners] }
const CHANGE = { ...TIMEOUT, ...TTL, ...RETRY }
const SCAN = { ...READ, limit: ['limit', 'a whole number', owners] }
const CONNECT = {
  ...CONSISTENCY,
  ...SLOPPY,
  ...TIMEOUT,
  location: ['location', 'a string', text],
  clusterName: ['cluster_name', 'a string', text],
  secret: ['secret', 'a string', any],
  token: ['token', 'a string', any],
  tls: ['tls', 'an object', any, tlsFiles]
}
const BUCKET = {
  // Start of the settings that scripts/generate writes. Do not edit.
  kind: ['kind', 'strong or eventual', text],
  n: ['n', 'a number or a map from data centre to number', replicas],
  r: ['r', 'a number or the name of a level', level],
  w: ['w', 'a number or the name of a level', level],
  sloppy: ['sloppy', 'a boolean', flag],
  resolver: ['resolver', 'a string', text],
  ttl: ['ttl_ms', 'a number of milliseconds or null', removable, Number],
  colocated: ['colocated', 'a boolean', flag],
  scripts: ['scripts', 'a boolean', flag],
  maxBytes: ['max_bytes', 'a whole number of bytes', owners],
  localReads: ['local_reads', 'a boolean', flag],
  // End of the generated settings.
}

/** Whether a value is a URL object, also of another realm. */
function isUrl(value) {
  return typeof value?.href === 'string' && typeof value.protocol === 'string'
}

/** Converts a file URL, as an object or a string, to a path. The native addon refuses other URLs. */
function withoutUrl(path) {
  const url = isUrl(path) ? path.href : path
  if (typeof url !== 'string' || !url.startsWith('file://')) return url
  try {
    return fileURLToPath(url)
  } catch (cause) {
    throw invalid(`the file URL is not a path: ${cause.message}`)
  }
}

/** Checks a path, which may be a file URL. */
function pathText(path, advice = '') {
  const checked = withoutUrl(path)
  if (checked === '') throw invalid('the path is empty: name a directory or a file')
  if (typeof checked === 'string' && !checked.includes('\0')) return checked
  throw invalid(`the path must be a string or a file URL, not ${typeName(path)}${advice}`)
}

/** Copies the option `tls`, with paths instead of file URLs. */
function tlsFiles(tls) {
  if (typeof tls !== 'object' || tls === null) return tls
  return Object.fromEntries(Object.entries(tls).map(([name, file]) => [name, withoutUrl(file)]))
}

/** Throws unless the options are an object that has them as its own fields. Others would be ignored. */
function checkObject(options) {
  // A promise, a map or a pattern has no entries of its own, and would pass for no options at all.
  const tag = Object.prototype.toString.call(options)
  if (tag !== '[object Object]' && tag !== '[object Module]') throw invalid(`options must be an object, not ${typeName(options)}`)
  const inherited = fieldOf(Object.getPrototypeOf(options))
  if (inherited !== undefined) throw invalid(`the option ${inherited} is inherited, or a getter of a class: pass a plain object`)
  return options
}

/** Returns the name of a field or a getter in a chain of prototypes, apart from the `Object.prototype` at its end. */
function fieldOf(prototype) {
  const parent = prototype && Object.getPrototypeOf(prototype)
  if (parent === null) return undefined
  const properties = Object.entries(Object.getOwnPropertyDescriptors(prototype))
  const field = properties.find(([, { get, value }]) => get !== undefined || typeof value !== 'function')
  return field?.[0] ?? fieldOf(parent)
}

/** Throws if one of these options is given as `undefined`. Such a mistake must not widen a deletion. */
function checkDefined(options, names) {
  const missing = names.find((name) => name in options && options[name] === undefined)
  if (missing !== undefined) throw invalid(`${missing} is undefined: give it a value, or leave it out`)
}

/** Throws if a call does not support an option. */
function checkNames(options, names) {
  const unknown = Object.keys(checkObject(options)).filter((name) => !names.includes(name))
  if (unknown.length > 0) throw unknownOptions(unknown, names)
}

function unknownOptions(unknown, known) {
  return invalid(`${unknown.map((name) => `unknown option ${JSON.stringify(name)}`).join('; ')}: use ${known.join(', ')}`)
}

/** Converts options to JSON, except those in `apart`, which are passed separately. */
function encode(options, names, apart) {
  if (options === undefined) return undefined
  let encoded
  let unknown
  for (const name of Object.keys(checkObject(options))) {
    const value = options[name]
    if (Object.hasOwn(names, name)) {
      // A key without value has no version. A write that ignored this condition could replace a new value.
      if (value === undefined && name !== 'ifMatch') continue
      const [shared, kind, fits, converted = same] = names[name]
      if (!fits(value)) throw invalid(`${name} must be ${kind}, not ${shown(value)}`)
      ;(encoded ??= {})[shared] = converted(value)
    } else if (!apart.includes(name)) {
      ;(unknown ??= []).push(name)
    }
  }
  if (unknown !== undefined) throw unknownOptions(unknown, [...Object.keys(names), ...apart])
  if (encoded === undefined) return undefined
  try {
    return JSON.stringify(encoded)
  } catch (cause) {
    throw invalid(`options: ${cause.message}`, cause)
  }
}

const readOptions = (options) => encode(options, READ, ['signal'])
const writeOptions = (options) => encode(options, WRITE, ['signal', 'context'])
const connectOptions = (options) => encode(options, CONNECT, ['signal'])
const bucketSettings = (options) => encode(options, BUCKET, []) ?? '{}'

/** Converts the options of a change in a strong bucket, which takes only those in `names`. */
function changeOptions(options, names) {
  if (options !== undefined) checkNames(options, names)
  return encode(options, CHANGE, names)
}

function lockOptions(options) {
  checkNames(options, ['ttl', 'wait', 'permits', 'signal'])
  const { ttl, wait, permits } = options
  return JSON.stringify({
    ttl_ms: milliseconds('ttl', ttl),
    wait_ms: milliseconds('wait', wait),
    permits: optional(count, 'permits', permits)
  })
}

/** Returns the options of a merge's write. Without a ttl, the value keeps the latest expiry of its siblings. */
function mergeOptions(options, expires) {
  const json = writeOptions(options)
  if (options?.ttl !== undefined || expires.length === 0) return json
  const kept = expires.includes(undefined) ? { ttl_ms: 0 } : { expires_ms: Math.max(...expires) }
  return JSON.stringify({ ...JSON.parse(json ?? '{}'), ...kept })
}

/** Returns the bytes of the context in a write's options. */
function contextOf(options) {
  return options?.context === undefined ? undefined : Context.token(options.context)
}

/** Returns the request that a call repeats. */
function retryOf({ retry }) {
  if (retry === undefined || text(retry)) return retry
  throw invalid(`retry must be the request of an error, not ${shown(retry)}`)
}

const BOUNDS = ['prefix', 'start', 'end']

/** Returns the options of a scan as JSON, and its three bounds. An empty one sets no limit. */
function scanOptions(options) {
  const json = encode(options, SCAN, ['signal', ...BOUNDS])
  return [json, BOUNDS.map((name) => (options?.[name] === undefined ? '' : checkBytes(name, options[name])))]
}

/** Checks the bounds of a deletion. */
function checkBounds(options = {}) {
  checkDefined(checkObject(options), BOUNDS)
  if (options.end !== undefined && checkBytes('end', options.end).length === 0) {
    throw invalid('end is empty, which is no bound: leave it out to delete up to the last key')
  }
}

/** Checks a duration in milliseconds. */
function duration(name, value) {
  if (typeof value === 'number' && value >= 0 && value <= Number.MAX_SAFE_INTEGER) return value
  throw invalid(`${name} must be a number of milliseconds, at least 0, not ${shown(value)}`)
}

/** Checks a number of things. */
function count(name, value) {
  if (Number.isSafeInteger(value) && value >= 0) return value
  throw invalid(`${name} must be a whole number, at least 0, not ${shown(value)}`)
}

/** Checks a value that may be omitted. */
function optional(check, name, value) {
  return value === undefined ? undefined : check(name, value)
}

/** Checks a duration that may be omitted. */
function milliseconds(name, value) {
  return optional(duration, name, value)
}

/** Checks a whole number, and returns it as text for the native addon. */
function integer(name, value) {
  if (typeof value === 'bigint' || Number.isSafeInteger(value)) return String(value)
  throw invalid(`${name} must be a whole number or a BigInt, not ${shown(value)}`)
}

module.exports = {
  checkBounds,
  checkDefined,
  checkNames,
  checkObject,
  readOptions,
  writeOptions,
  mergeOptions,
  changeOptions,
  lockOptions,
  connectOptions,
  bucketSettings,
  scanOptions,
  contextOf,
  retryOf,
  duration,
  count,
  optional,
  milliseconds,
  integer,
  isUrl,
  pathText,
  tlsFiles
}
