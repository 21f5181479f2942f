'use strict'
// `next.d.ts` documents this.

const { guardOutput, guardProcess } = require('./lib/next-probe.js')

function withRingkeep(config = {}) {
  if (typeof config === 'function') return async (...args) => withRingkeep(await config(...args))
  if (typeof config.then === 'function') return config.then(withRingkeep)
  guardProcess()
  const { compiler, serverExternalPackages = [] } = config
  async function runAfterProductionCompile(build) {
    await compiler?.runAfterProductionCompile?.(build)
    guardOutput(build.distDir)
  }
  return {
    ...config,
    compiler: { ...compiler, runAfterProductionCompile },
    serverExternalPackages: [...new Set([...serverExternalPackages, 'ringkeep'])]
  }
}

module.exports = { withRingkeep }
