'use strict'
// Stands in for your platform: runs three replicas of the chat behind a load balancer, and replaces them.

const { fork } = require('node:child_process')
const crypto = require('node:crypto')
const { once } = require('node:events')
const fs = require('node:fs')
const net = require('node:net')
const os = require('node:os')
const path = require('node:path')

class Replicas {
  #directory = fs.mkdtempSync(path.join(os.tmpdir(), 'chat-'))
  #children = []
  /** The replicas that get requests, oldest first. */
  serving = []
  secret = crypto.randomBytes(32).toString('base64url')

  /** Resolves with the URL of the load balancer. `print` gets the output of all replicas. */
  async start(port, print) {
    this.print = print
    await Promise.all((await freeAddresses(3)).map((address, _, all) => this.#add(address, all)))
    let turn = 0
    this.balancer = net.createServer((browser) => {
      const replica = net.connect(this.serving[turn++ % this.serving.length].port, '127.0.0.1')
      browser.on('error', () => replica.destroy()).pipe(replica)
      replica.on('error', () => browser.destroy()).pipe(browser)
    })
    await once(this.balancer.listen(port, '127.0.0.1'), 'listening')
    return `http://127.0.0.1:${this.balancer.address().port}`
  }

  /** Starts a replica with an empty disk, and waits until it is ready. */
  async #add(address, seeds) {
    const DATA = fs.mkdtempSync(path.join(this.#directory, 'replica-'))
    const ring = { RINGKEEP_LISTEN: address, RINGKEEP_SEEDS: seeds.join(), RINGKEEP_SECRET: this.secret, RINGKEEP_EPHEMERAL: 'true', RINGKEEP_ARCHIVE: 'none' }
    const child = fork(path.join(__dirname, 'server.js'), { env: { ...process.env, ...ring, DATA, HOST: '127.0.0.1', PORT: 0 }, silent: true })
    this.#children.push(child)
    for (const stream of [child.stdout, child.stderr]) stream.setEncoding('utf8').on('data', this.print)
    const port = await new Promise((ready, fail) => child.once('message', ready).once('exit', () => fail(new Error('a replica has ended'))))
    this.serving.push({ child, address, port })
  }

  /** Starts a new replica, then stops an old one. */
  async replace(pid) {
    const [address] = await freeAddresses(1)
    await this.#add(address, this.serving.map((replica) => replica.address))
    return this.stop(pid, 'SIGTERM')
  }

  /** Resolves with the exit code of the replica. */
  async stop(pid, signal) {
    const [{ child }] = this.serving.splice(this.serving.findIndex((replica) => replica.child.pid === pid), 1)
    child.kill(signal)
    return (await once(child, 'exit'))[0]
  }

  close() {
    this.balancer?.close()
    for (const child of this.#children) child.kill('SIGKILL')
    fs.rmSync(this.#directory, { recursive: true, maxRetries: 10 })
  }
}

/** Returns free ports below 32768. The system may give a higher one to another program at any moment. */
async function freeAddresses(count) {
  const found = new Set()
  while (found.size < count) {
    const port = crypto.randomInt(10_000, 32_768)
    const probe = net.createServer().listen(port, '127.0.0.1')
    if (await once(probe, 'listening').catch(() => false)) found.add(`127.0.0.1:${port}`)
    await new Promise((closed) => probe.close(closed))
  }
  return [...found]
}

async function main() {
  const replicas = new Replicas()
  process.on('exit', () => replicas.close()).on('SIGINT', () => process.exit())
  const url = await replicas.start(process.env.PORT ?? 8000, (text) => process.stdout.write(text))
  console.log(`Open ${url} in two browsers. Press Enter to replace the oldest replica.`)
  for await (const _ of process.stdin) {
    await replicas.replace(replicas.serving[0].child.pid)
    console.log('The replicas are now', replicas.serving.map(({ child }) => child.pid).join(', '))
  }
}

if (require.main === module) main()
module.exports = { Replicas }
