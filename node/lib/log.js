'use strict'
// Forwards Ringkeep's log messages in this process to a function.

const { invalid } = require('./errors.js')
const { load } = require('./native.js')

const native = load()
const LEVELS = ['error', 'warn', 'info', 'debug']

/** Sends all messages up to a level to a function. Replaces an earlier function; null stops logging. */
function logTo(listener, { level = 'info' } = {}) {
  if (listener === null) return native.logEnd()
  if (typeof listener !== 'function') throw invalid('logTo takes a function, or null')
  if (!LEVELS.includes(level)) throw invalid(`level must be one of ${LEVELS.join(', ')}`)
  native.logTo(level, (level, target, message) => listener({ level, target, message }))
}

module.exports = { logTo }
