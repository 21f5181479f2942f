'use strict'
// Builds an application with each bundler, with the settings of the README, and runs the result.

const assert = require('node:assert/strict')
const { execFileSync } = require('node:child_process')
const fs = require('node:fs')
const os = require('node:os')
const path = require('node:path')
const { test } = require('node:test')

const ROOT = path.join(__dirname, '..')
const README = fs.readFileSync(path.join(ROOT, 'README.md'), 'utf8')
const MODULES = path.join(__dirname, 'bundlers', 'node_modules')
const APP = `import { open } from 'ringkeep'
import { KeyvStore } from 'ringkeep/keyv'
import { traced } from 'ringkeep/opentelemetry'
const db = traced(await open())
await new KeyvStore(db).set('user:1', 'Ada')
console.log(String(await db.bucket('cache').get('user:1')))
await db.close()
`
const WEBPACK = `const settings = { SETTINGS }
const paths = { context: __dirname, entry: './app.mjs', output: { path: __dirname, filename: 'bundle.js' } }
require('${MODULES}/webpack')({ mode: 'production', target: 'node', ...paths, ...settings }, (error, stats) => {
  if (error ?? stats.hasErrors()) throw error ?? stats.toString()
})`

function run(dir, ...args) {
  return execFileSync(process.execPath, args, { cwd: dir, encoding: 'utf8', timeout: 600_000 })
}

/** Creates an application that uses the package from a directory `node_modules`. */
function application(t) {
  const dir = fs.mkdtempSync(path.join(os.tmpdir(), 'ringkeep-bundlers-'))
  t.after(() => fs.rmSync(dir, { recursive: true, force: true }))
  fs.writeFileSync(path.join(dir, 'app.mjs'), APP)
  fs.mkdirSync(path.join(dir, 'node_modules'))
  fs.symlinkSync(ROOT, path.join(dir, 'node_modules', 'ringkeep'))
  return dir
}

/** Returns the settings for a bundler in the README. */
function settings(bundler) {
  const [, found] = new RegExp(`^\\| ${bundler}.* \\| \`(.*)\` \\|$`, 'm').exec(README)
  return found
}

test('a_bundle_of_esbuild_runs', (t) => {
  const dir = application(t)
  const options = ['--bundle', '--platform=node', '--format=esm', '--outfile=bundle.mjs', settings('esbuild')]
  run(dir, `${MODULES}/esbuild/bin/esbuild`, 'app.mjs', ...options)
  assert.equal(run(dir, 'bundle.mjs'), 'Ada\n')
})

test('a_bundle_of_vite_runs', (t) => {
  const dir = application(t)
  fs.writeFileSync(path.join(dir, 'vite.config.mjs'), `export default { ${settings('Vite')} }`)
  run(dir, `${MODULES}/vite/bin/vite.js`, 'build', '--ssr', 'app.mjs', '--logLevel', 'warn')
  assert.equal(run(dir, 'dist/app.mjs'), 'Ada\n')
})

test('a_bundle_of_webpack_runs', (t) => {
  const dir = application(t)
  fs.writeFileSync(path.join(dir, 'build.js'), WEBPACK.replace('SETTINGS', settings('webpack')))
  run(dir, 'build.js')
  assert.equal(run(dir, 'bundle.js'), 'Ada\n')
})

test('a_bundle_without_these_settings_says_what_to_do', (t) => {
  const dir = application(t)
  fs.writeFileSync(path.join(dir, 'app.cjs'), "require('ringkeep').open()")
  run(dir, `${MODULES}/esbuild/bin/esbuild`, 'app.cjs', '--bundle', '--platform=node', '--outfile=bundle/app.js')
  assert.throws(() => run(dir, 'bundle/app.js'), /mark `ringkeep` as external/)
})
