'use strict'
// Tests of the package: installed from the source tree, packed, required and imported, and its types.

const assert = require('node:assert/strict')
const { execFile, execFileSync } = require('node:child_process')
const fs = require('node:fs')
const os = require('node:os')
const path = require('node:path')
const { test } = require('node:test')
const { promisify } = require('node:util')
const ringkeep = require('..')
const { fileName, load, platformName } = require('../lib/native.js')

const ROOT = path.join(__dirname, '..')

function run(command, args, cwd, env = process.env) {
  return execFileSync(command, args, { cwd, env, encoding: 'utf8', stdio: ['ignore', 'pipe', 'pipe'], timeout: 600_000 })
}

function temporary(t) {
  const dir = fs.mkdtempSync(path.join(os.tmpdir(), 'ringkeep-package-'))
  t.after(() => fs.rmSync(dir, { recursive: true, force: true }))
  return dir
}

const SCRIPT = `import { open, TimeoutError } from 'ringkeep'
const db = await open()
await db.put('user:1', 'Ada')
console.log(String(await db.get('user:1')), typeof TimeoutError)`

test('npm_install_of_the_source_tree_gives_an_optimised_module_that_works', (t) => {
  const dir = temporary(t)
  fs.writeFileSync(path.join(dir, 'package.json'), '{"name": "app", "private": true}')
  // Stands in for cargo: prints its arguments, and the present addon as what it has built.
  const [cargo, library] = ['cargo', 'built.so'].map((name) => path.join(dir, name))
  fs.copyFileSync(path.join(ROOT, fileName()), library)
  const built = { reason: 'compiler-artifact', target: { name: 'ringkeep_nodejs' }, filenames: [library] }
  fs.writeFileSync(cargo, `#!/bin/sh\necho "$@" >'${dir}/arguments'\necho '${JSON.stringify(built)}'\n`, { mode: 0o755 })
  run('npm', ['install', '--offline', '--no-audit', '--no-fund', ROOT], dir, { ...process.env, CARGO: cargo })
  assert.match(fs.readFileSync(path.join(dir, 'arguments'), 'utf8'), /^build .*--release/)
  assert.equal(run(process.execPath, ['--input-type=module', '-e', SCRIPT], dir).trim(), 'Ada function')
})

test('the_packages_contain_what_they_need_and_no_more', (t) => {
  const dir = temporary(t)
  run(process.execPath, [path.join(ROOT, 'pack.js'), dir], ROOT)
  const [, version] = /^version = "(.*)"/m.exec(fs.readFileSync(path.join(ROOT, '..', 'Cargo.toml'), 'utf8'))
  const read = (name) => {
    const file = path.join(dir, `${name}-${version}.tgz`)
    const files = run('tar', ['--list', '--file', file], dir).trim().split('\n')
    const manifest = JSON.parse(run('tar', ['--extract', '--to-stdout', '--file', file, 'package/package.json'], dir))
    return { files: files.map((each) => each.replace('package/', '')), manifest }
  }
  const addon = read(`ringkeep-${platformName()}`)
  assert.deepEqual(addon.files.sort(), ['LICENSE-APACHE', 'LICENSE-MIT', 'LICENSE-THIRD-PARTY', 'package.json', fileName()])
  run('tar', ['--extract', '--file', `${addon.manifest.name}-${version}.tgz`, 'package/LICENSE-THIRD-PARTY'], dir)
  const licences = fs.readFileSync(path.join(dir, 'package', 'LICENSE-THIRD-PARTY'), 'utf8')
  for (const holder of ['Lua.org, PUC-Rio', 'Brian Smith', 'Apache Arrow', 'Yinan Long', 'The Rust Standard Library']) {
    assert.ok(licences.includes(holder), holder)
  }
  assert.deepEqual([addon.manifest.os, addon.manifest.cpu], [[process.platform], [process.arch]])

  const { files, manifest } = read('ringkeep')
  for (const needed of ['index.js', 'index.d.ts', 'keyv.js', 'bin/ringkeep.js', 'lib/store.js', 'lib/errors.d.ts', 'LICENSE-MIT']) {
    assert.ok(files.includes(needed), needed)
  }
  for (const entry of Object.values(manifest.exports).flatMap((each) => (each.types ? Object.values(each) : []))) {
    assert.ok(files.includes(path.normalize(entry)), entry)
  }
  assert.deepEqual(files.filter((name) => /^(test|node_modules|build\.js|pack\.js)|\.node$/.test(name)), [])
  assert.equal(manifest.optionalDependencies[addon.manifest.name], version)
  assert.equal(manifest.scripts ?? addon.manifest.scripts, undefined)
})

test('the_error_names_a_platform_without_a_package', (t) => {
  const platform = Object.getOwnPropertyDescriptor(process, 'platform')
  t.after(() => Object.defineProperty(process, 'platform', platform))
  Object.defineProperty(process, 'platform', { ...platform, value: 'sunos' })
  assert.throws(load, new RegExp(`there is no package for sunos-${process.arch}, only for linux-x64-gnu, `))
})

test('musl_is_recognised_if_the_name_of_its_loader_is_at_the_end_of_the_executable', { skip: process.platform !== 'linux' }, (t) => {
  // patchelf moves the name there. This executable has one program header, of the type PT_INTERP.
  const loader = Buffer.from('/lib/ld-musl-x86_64.so.1\0')
  const head = Buffer.alloc(65536)
  head.write('\x7fELF\x02\x01', 'latin1')
  head.writeBigUInt64LE(64n, 32)
  head.writeUInt16LE(56, 54)
  head.writeUInt16LE(1, 56)
  head.writeUInt32LE(3, 64)
  head.writeBigUInt64LE(BigInt(head.length), 64 + 8)
  head.writeBigUInt64LE(BigInt(loader.length), 64 + 32)
  const { execPath } = process
  t.after(() => (process.execPath = execPath))
  process.execPath = path.join(temporary(t), 'node')
  fs.writeFileSync(process.execPath, Buffer.concat([head, loader]))
  assert.equal(platformName(), `linux-${process.arch}-musl`)
})

test('the_types_pass_the_strict_check_with_every_kind_of_call', () => {
  const tsc = path.join(ROOT, 'node_modules', '.bin', 'tsc')
  assert.ok(fs.existsSync(tsc), 'run `npm install` in node/ first: TypeScript is missing')
  try {
    run(tsc, ['--project', path.join(__dirname, 'types')], ROOT)
  } catch (error) {
    assert.fail(error.stdout)
  }
})

test('the_types_name_exactly_what_is_exported', () => {
  const types = ['index.d.ts', 'lib/errors.d.ts'].map((name) => fs.readFileSync(path.join(ROOT, name), 'utf8')).join('')
  const declared = [...types.matchAll(/^export (?:class|function) (\w+)/gm)].map(([, name]) => name)
  assert.deepEqual([...new Set(declared)].sort(), Object.keys(ringkeep).sort())
})

test('the_quick_start_of_the_readme_runs', (t) => {
  const readme = fs.readFileSync(path.join(ROOT, 'README.md'), 'utf8')
  const [, script] = /```js\n(.*?)```/s.exec(readme)
  const dir = temporary(t)
  fs.mkdirSync(path.join(dir, 'node_modules'))
  fs.symlinkSync(ROOT, path.join(dir, 'node_modules', 'ringkeep'))
  assert.equal(run(process.execPath, ['-e', script], dir), "Ada undefined\n1 9\nada [ 'eggs' ]\n")
})

test('the_command_of_ringkeep_lock_inherits_the_standard_streams', async (t) => {
  const node = await ringkeep.open(undefined, { listen: '127.0.0.1:0', create: true })
  t.after(() => node.close())
  const args = [path.join(ROOT, 'bin', 'ringkeep.js'), 'lock', 'job', '--', 'sh', '-c', 'cat && echo error >&2']
  const env = { ...process.env, RINGKEEP_CONNECT: `ringkeep://${node.address}` }
  const running = promisify(execFile)(process.execPath, args, { env, timeout: 120_000 })
  running.child.stdin.end('hello')
  const { stdout, stderr } = await running
  assert.equal(stdout, 'hello')
  assert.match(stderr, /^error$/m)
})
