'use strict'
// Packs the npm packages: `ringkeep`, and one for each addon `ringkeep.PLATFORM.node` next to this file. The main
// package has those as optional dependencies. All get the version of Cargo.toml. Usage: node pack.js DIRECTORY

const { execFileSync } = require('node:child_process')
const fs = require('node:fs')
const os = require('node:os')
const path = require('node:path')
const { PLATFORMS } = require('./lib/native.js')

const TOP = path.join(__dirname, '..')
const LICENCES = ['LICENSE-APACHE', 'LICENSE-MIT']
const { scripts, devDependencies, ...main } = require('./package.json')
const [, version] = /^\[workspace\.package\]\nversion = "(.*)"/m.exec(fs.readFileSync(path.join(TOP, 'Cargo.toml'), 'utf8'))
// npm refuses packages from GitHub Actions that do not name their repository.
const { GITHUB_SERVER_URL: server, GITHUB_REPOSITORY: name } = process.env
const repository = name && { type: 'git', url: `git+${server}/${name}.git`, directory: 'node' }

/** Packs files and folders of this directory, and the licences. An addon also gets those of the crates in it. */
function pack(to, manifest, files) {
  const work = fs.mkdtempSync(path.join(os.tmpdir(), 'ringkeep-pack-'))
  try {
    for (const file of files) fs.cpSync(path.join(__dirname, file), path.join(work, file), { recursive: true })
    for (const file of LICENCES) fs.copyFileSync(path.join(TOP, file), path.join(work, file))
    if (manifest.main.endsWith('.node')) {
      const script = path.join(TOP, 'scripts', 'licences')
      execFileSync(process.env.PYTHON ?? 'python3', [script, path.join(work, 'LICENSE-THIRD-PARTY')], { stdio: 'inherit' })
    }
    fs.writeFileSync(path.join(work, 'package.json'), JSON.stringify({ ...manifest, version, repository, files: fs.readdirSync(work) }, null, 2))
    execFileSync('npm', ['pack', work, '--pack-destination', to, '--silent'], { stdio: ['ignore', 'ignore', 'inherit'] })
  } finally {
    fs.rmSync(work, { recursive: true })
  }
}

const to = path.resolve(process.argv[2])
fs.mkdirSync(to, { recursive: true })
const built = PLATFORMS.filter((platform) => fs.existsSync(path.join(__dirname, `ringkeep.${platform}.node`)))
for (const platform of built) {
  const [system, cpu, libc] = platform.split('-')
  const addon = `ringkeep.${platform}.node`
  const manifest = {
    name: `ringkeep-${platform}`,
    description: `The native addon of ringkeep for ${platform}`,
    license: main.license,
    main: addon,
    engines: main.engines,
    // npm only installs packages that fit these.
    os: [system],
    cpu: [cpu],
    libc: libc && [libc === 'gnu' ? 'glibc' : libc]
  }
  pack(to, manifest, [addon])
}
const optionalDependencies = Object.fromEntries(built.map((platform) => [`ringkeep-${platform}`, version]))
pack(to, { ...main, optionalDependencies }, main.files.filter((file) => file !== '*.node'))
