'use strict'
// `next.d.ts` documents this.

const { guardServers } = require('./lib/next-probe.js')

function withRingkeep(config = {}) {
  if (typeof config === 'function') return async (...args) => withRingkeep(await config(...args))
  if (typeof config.then === 'function') return config.then(withRingkeep)
  guardServers()
  return { ...config, serverExternalPackages: [...new Set([...(config.serverExternalPackages ?? []), 'ringkeep'])] }
}

module.exports = { withRingkeep }
