'use strict'
// Tests `examples/chat` in Chromium, on three replicas. One is replaced and another is killed while two users talk.

const assert = require('node:assert/strict')
const { execFileSync } = require('node:child_process')
const fs = require('node:fs')
const os = require('node:os')
const path = require('node:path')
const { after, before, test } = require('node:test')
const { setTimeout: sleep } = require('node:timers/promises')
const { Replicas } = require('../../examples/chat/replicas.js')
const { connect } = require('../../node')
const { chromium } = require('../../server/browser/node_modules/playwright-core')

/** Time limit of every wait in milliseconds. A busy machine can be many times slower than usual. */
const TIMEOUT = 180_000
const PACKAGE = path.join(__dirname, '..', '..', 'node')

const modules = fs.mkdtempSync(path.join(os.tmpdir(), 'ringkeep-chat-'))
const replicas = new Replicas()
const said = []
let output = ''
let browser, url, ada, bob

before(async () => {
  fs.symlinkSync(PACKAGE, path.join(modules, 'ringkeep'))
  const NODE_PATH = [modules, path.join(PACKAGE, 'node_modules')].join(path.delimiter)
  Object.assign(process.env, { NODE_PATH, RINGKEEP_PARTITIONS: 16, RINGKEEP_TIMEOUT_MS: 60_000, RINGKEEP_TIMEOUTS_CLOSE_MS: TIMEOUT })
  url = await replicas.start(0, (text) => (output += text))
  const executablePath = process.env.CHROMIUM ?? execFileSync('sh', ['-c', 'command -v chromium'], { encoding: 'utf8' }).trim()
  browser = await chromium.launch({ executablePath, args: ['--disable-gpu', '--disable-background-networking'], timeout: TIMEOUT })
})

after(async () => {
  console.log(output)
  await browser?.close()
  replicas.close()
  fs.rmSync(modules, { recursive: true })
})

const reads = (page, selector, hasText) => page.locator(selector).filter({ hasText }).first().waitFor()

async function until(condition) {
  for (const end = Date.now() + TIMEOUT; !(await condition()); await sleep(50)) {
    assert.ok(Date.now() < end, `never true: ${condition}`)
  }
}

async function logIn(name, password) {
  const page = await browser.newPage()
  page.setDefaultTimeout(TIMEOUT)
  await page.goto(url)
  await page.getByLabel('Name').fill(name)
  await page.getByLabel('Password').fill(password)
  await page.getByRole('button').click()
  return page
}

async function replicaOf(page) {
  let found
  await until(async () => (found = /replica (\d+)/.exec(await page.locator('#status').innerText())))
  return Number(found[1])
}

async function send(page, text) {
  await page.getByLabel('Message').fill(text)
  await page.getByLabel('Message').press('Enter')
}

/** Sends a message, and checks that both users see exactly all messages so far. */
async function say(page, name, text) {
  await send(page, text)
  said.push(`${name}: ${text}`)
  for (const reader of [ada, bob]) {
    await reads(reader, 'li', text)
    assert.deepEqual(await reader.locator('li').allInnerTexts(), said)
  }
}

test('users on different replicas log in, talk and get mail', async () => {
  ada = await logIn('ada', 'one')
  bob = await logIn('bob', 'two')
  await until(async () => (await replicaOf(ada)) !== (await replicaOf(bob)) || void (await bob.reload()))
  await say(ada, 'ada', 'Hello @bob <b>!')
  await until(async () => (await ada.getByLabel('Message').fill(String(Math.random())), /ada/.test(await bob.locator('#typing').innerText())))
  for (const mail of ['ada: Welcome!', 'bob: Welcome!', 'bob: ada wrote: Hello']) await until(() => output.includes(`mail to ${mail}`))
})

test('sessions and messages survive the replacement of a replica', async () => {
  const old = await replicaOf(ada)
  const replaced = replicas.replace(old)
  await say(bob, 'bob', 'A new replica starts.')
  await until(() => replicas.serving.every(({ child }) => child.pid !== old))
  await say(ada, 'ada', 'The old one stops.')
  assert.equal(await replaced, 0)
  assert.notEqual(await replicaOf(ada), old)
  await say(ada, 'ada', 'It has gone.')
})

test('sessions, messages and the mail queue survive a killed replica', async () => {
  await replicas.stop(await replicaOf(bob), 'SIGKILL')
  await say(bob, 'bob', 'Still there, @ada?')
  await until(() => output.includes('mail to ada: bob wrote: Still there'))
})

test('a user who floods the chat is refused', async () => {
  await bob.evaluate(() => {
    for (let i = 0; i < 60; i++) {
      document.querySelector('#text').value = 'spam'
      document.querySelector('form').requestSubmit()
    }
  })
  await until(async () => /Too fast/.test(await bob.locator('#refusal').innerText()) || void (await send(bob, 'spam')))
})

test('a flag makes the chat read-only', async (t) => {
  const db = await connect(`ringkeep://${replicas.serving.map(({ address }) => address)}`, { secret: replicas.secret, timeout: TIMEOUT })
  t.after(() => db.close())
  await db.put('flags:read-only', 'true')
  await until(async () => /read-only/.test(await ada.locator('#refusal').innerText()) || void (await send(ada, 'Anyone?')))
})

test('a logout ends the session, and wrong passwords run into a limit', async () => {
  await replicaOf(ada)
  await ada.getByRole('button', { name: 'Log out' }).click()
  await ada.getByLabel('Password').waitFor()
  const statuses = []
  for (let i = 0; i < 9; i++) {
    const body = new URLSearchParams({ name: 'ada', password: 'guess' })
    statuses.push((await fetch(`${url}/login`, { method: 'POST', body, headers: { connection: 'close' } })).status)
  }
  // The two logins have counted, too.
  assert.deepEqual(statuses, [...Array(8).fill(403), 429])
})
