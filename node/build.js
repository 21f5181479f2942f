'use strict'
// Builds the native addon with cargo and puts it next to `index.js`. `--debug` disables optimisation. npm runs
// this as the `prepare` script when the package is installed from the source tree. It then replaces the build for
// tests that `make build` and `make demo` leave there.

const { spawnSync } = require('node:child_process')
const fs = require('node:fs')
const path = require('node:path')
const { fileName } = require('./lib/native.js')

const target = path.join(__dirname, fileName())

const profile = process.argv.includes('--debug') ? [] : ['--release']
const cargo = spawnSync(
  process.env.CARGO ?? 'cargo',
  ['build', '-p', 'ringkeep-nodejs', '--features=ringkeep-server/cloud', ...profile, '--message-format=json-render-diagnostics'],
  { cwd: path.join(__dirname, '..'), stdio: ['ignore', 'pipe', 'inherit'], maxBuffer: 1 << 28, encoding: 'utf8' }
)
if (cargo.error) throw cargo.error
if (cargo.status !== 0) process.exit(cargo.status ?? 1)

const library = cargo.stdout
  .split('\n')
  .filter((line) => line.startsWith('{'))
  .map((line) => JSON.parse(line))
  .filter((message) => message.reason === 'compiler-artifact' && message.target.name === 'ringkeep_nodejs')
  .flatMap((message) => message.filenames)
  .find((file) => /\.(so|dylib|dll)$/.test(file))
if (!library) throw new Error('cargo has built no library named ringkeep_nodejs')

// A running process may have the old file mapped, so it is replaced and never overwritten.
fs.copyFileSync(library, `${target}.new`)
fs.renameSync(`${target}.new`, target)
process.stdout.write(`${path.relative(process.cwd(), target)}\n`)
