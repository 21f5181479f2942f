'use strict'
// Loads the native addon. Each platform has a package with its addon, such as `ringkeep-linux-x64-gnu`, and npm
// installs the one that fits. In a source tree, npm's `prepare` script or `make build` puts the addon next to
// `index.js`.

const fs = require('node:fs')
const path = require('node:path')

const PLATFORMS = ['linux-x64-gnu', 'linux-arm64-gnu', 'linux-x64-musl', 'linux-arm64-musl', 'darwin-arm64', 'darwin-x64', 'win32-x64']

/** Returns the name of this platform, such as `linux-x64-gnu`. */
function platformName() {
  const { platform, arch } = process
  if (platform !== 'linux') return `${platform}-${arch}`
  return `${platform}-${arch}-${usesMusl() ? 'musl' : 'gnu'}`
}

/** Returns the file name of the addon, such as `ringkeep.linux-x64-gnu.node`. */
function fileName() {
  return `ringkeep.${platformName()}.node`
}

/** Whether Node.js uses musl. The name of its loader can be anywhere in the executable, and a program header says where. */
function usesMusl() {
  const ELF_64_LITTLE_ENDIAN = '\x7fELF\x02\x01'
  const PT_INTERP = 3
  const file = fs.openSync(process.execPath)
  const read = (position, length) => {
    const bytes = Buffer.alloc(length)
    fs.readSync(file, bytes, 0, length, position)
    return bytes
  }
  try {
    const header = read(0, 64)
    if (!header.toString('latin1').startsWith(ELF_64_LITTLE_ENDIAN)) return false
    const table = Number(header.readBigUInt64LE(32))
    const entrySize = header.readUInt16LE(54)
    const entries = header.readUInt16LE(56)
    for (let index = 0; index < entries; index++) {
      const entry = read(table + index * entrySize, entrySize)
      if (entry.readUInt32LE(0) !== PT_INTERP) continue
      const position = Number(entry.readBigUInt64LE(8))
      const length = Number(entry.readBigUInt64LE(32))
      return read(position, length).includes('/ld-musl-')
    }
    return false
  } finally {
    fs.closeSync(file)
  }
}

function load() {
  const platform = platformName()
  const built = path.join(__dirname, '..', `ringkeep.${platform}.node`)
  try {
    if (fs.existsSync(built)) return require(built)
    // Tools that trace files, such as the build of Next.js, find only names that are written out.
    if (platform === 'linux-x64-gnu') return require('ringkeep-linux-x64-gnu')
    if (platform === 'linux-arm64-gnu') return require('ringkeep-linux-arm64-gnu')
    if (platform === 'linux-x64-musl') return require('ringkeep-linux-x64-musl')
    if (platform === 'linux-arm64-musl') return require('ringkeep-linux-arm64-musl')
    if (platform === 'darwin-arm64') return require('ringkeep-darwin-arm64')
    if (platform === 'darwin-x64') return require('ringkeep-darwin-x64')
    if (platform === 'win32-x64') return require('ringkeep-win32-x64')
    throw Object.assign(new Error('unknown platform'), { code: 'MODULE_NOT_FOUND' })
  } catch (cause) {
    const why = explain(cause, platform)
    if (why === undefined) throw cause
    throw Object.assign(new Error(`ringkeep: ${why}`, { cause }), { code: cause.code })
  }
}

/** Explains why the addon is missing or does not load, and what to do. */
function explain({ code, message }, platform) {
  if (code === 'ERR_DLOPEN_FAILED' && message.includes('GLIBC_')) {
    return `the addon for ${platform} does not load: ${message}. It needs a newer glibc. Use a newer system, or build the package from source.`
  }
  if (code !== 'MODULE_NOT_FOUND') return undefined
  if (!PLATFORMS.includes(platform)) {
    return `there is no package for ${platform}, only for ${PLATFORMS.join(', ')}.`
  }
  return (
    `the package ringkeep-${platform} is missing. Run \`npm install\` on this machine, without \`--omit=optional\`. If a bundler ` +
    'such as esbuild, webpack or Vite made this file, mark `ringkeep` as external, so that it stays in node_modules. In a source ' +
    'tree, run `make build` first. Bundlers cannot leave a linked package out: put `install-links=true` into .npmrc.'
  )
}

module.exports = { PLATFORMS, fileName, load, platformName }
