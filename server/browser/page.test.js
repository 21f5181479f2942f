// Tests the dashboard in Chromium, with a real cluster. SHOTS=DIRECTORY saves screenshots.

import assert from 'node:assert'
import { execFileSync } from 'node:child_process'
import { after, before, test } from 'node:test'
import { chromium } from 'playwright-core'

const { PAGE, VICTIM, PROGRAM, CHROMIUM, SHOTS, GUARDED, TOKEN } = process.env
const QUIET = ['--disable-gpu', '--disable-quic', '--no-first-run', '--disable-background-networking', '--disable-component-update', '--disable-sync']

/** Time limit of every wait in milliseconds. A busy machine can be many times slower than usual. */
const PATIENCE = 120_000

let browser
let page
const faults = []
const strangers = []

/** Opens a page in a window of its own. */
async function open(options) {
  const opened = await browser.newPage(options)
  opened.setDefaultTimeout(PATIENCE)
  return opened
}

const program = (...args) => execFileSync(PROGRAM, args)
const text = (selector) => page.locator(selector).innerText()
/** Waits until an element contains the expected text. */
const reads = (selector, pattern) => page.locator(selector).filter({ hasText: pattern }).first().waitFor()
const colour = (selector, property) => page.locator(selector).first().evaluate((found, name) => getComputedStyle(found)[name], property)

async function picture(name) {
  if (SHOTS) await page.screenshot({ path: `${SHOTS}/${name}.png`, fullPage: true })
}

before(async () => {
  browser = await chromium.launch({ executablePath: CHROMIUM, args: QUIET, timeout: PATIENCE })
  page = await open({ viewport: { width: 1280, height: 900 }, colorScheme: 'light' })
  page.on('pageerror', (error) => faults.push(error.message))
  page.on('console', (line) => line.type() === 'error' && faults.push(line.text()))
  page.on('request', (request) => request.url().startsWith(PAGE) || strangers.push(request.url()))
  await page.goto(PAGE)
})

after(() => browser?.close())

/** Returns the median time of nine loads in milliseconds. It is only reported, because it depends on the machine. */
async function loads(load) {
  const taken = []
  for (let round = 0; round < 9; round++) {
    await load()
    taken.push(await page.evaluate(() => performance.getEntriesByType('navigation')[0].loadEventEnd))
  }
  return taken.sort((a, b) => a - b)[4].toFixed(0)
}

test('the page supports dark mode', async (t) => {
  t.diagnostic(`the page is reloaded in ${await loads(() => page.reload())} ms`)
  const opened = await loads(async () => {
    await page.goto('about:blank')
    await page.goto(PAGE)
  })
  t.diagnostic(`the page is opened in ${opened} ms`)
  const light = await colour('body', 'backgroundColor')
  await page.emulateMedia({ colorScheme: 'dark' })
  const [dark, letters] = [await colour('body', 'backgroundColor'), await colour('body', 'color')]
  const brightness = (rgb) => rgb.match(/\d+/g).slice(0, 3).reduce((sum, part) => sum + Number(part), 0)
  assert.ok(brightness(dark) < 200 && brightness(letters) > 400 && brightness(light) > 600, `${light} ${dark} ${letters}`)
  await page.emulateMedia({ colorScheme: 'light' })
})

test('a healthy cluster is shown', async () => {
  await reads('h1', 'Every member is up')
  assert.strictEqual(await page.locator('#member-rows tr').count(), 3)
  assert.strictEqual(await page.locator('#centre').textContent(), '256')
  const colours = await page.locator('.swatch').evaluateAll((all) => all.map((one) => getComputedStyle(one).backgroundColor))
  assert.strictEqual(new Set(colours).size, 3)
})

test('new data appears without a reload', async () => {
  program('buckets', 'create', 'carts', '--kind', 'eventual', '--resolver', 'siblings', '-n', '3')
  for (const value of ['milk', 'eggs', 'bread']) program('put', 'cart:7', value, '-b', 'carts')
  // The figure covers only the last moment, and only this node. So the writes go on, to different owners.
  const end = Date.now() + PATIENCE
  for (let number = 0; number < 40 || (await text('#plot-put .p50_ms b')) === '–'; number++) {
    assert.ok(Date.now() < end, 'the page shows no latency')
    program('put', `key-${number % 40}`, 'value')
  }
  await page.locator('#plot-put:not(.idle)').waitFor()
  await page.reload()
  await reads('#conflicts', '3 in carts')
})

test('changes appear while a prefix is watched', async () => {
  await page.locator('#changes-form [name=prefix]').fill('live:')
  await page.locator('#changes-form [name=bucket]').selectOption('default')
  await page.getByRole('button', { name: 'Watch' }).click()
  await reads('#change-rows', 'Waiting for changes')
  program('put', 'live:1', '<b>on air</b>')
  await reads('#change-rows', '<b>on air</b>')
  program('delete', 'live:1')
  await reads('#change-rows', 'deleted')
})

const HOSTILE = '<img src=x onerror="console.error(1)">'

test('keys are browsed by prefix, as plain text', async () => {
  program('put', `user:${HOSTILE}\u202e`, HOSTILE.repeat(500), '--ttl', '10h')
  const browse = async (prefix) => {
    await page.locator('#keys-form [name=prefix]').fill(prefix)
    await page.locator('#bucket-rows').getByRole('button', { name: 'default', exact: true }).click()
  }
  await browse('user:')
  await reads('#keys-rows', `user:${HOSTILE}\\u{202e}`)
  assert.match(await text('#keys-rows'), /19 kB\s+in 10 h/)
  assert.strictEqual(await page.locator('main img').count(), 0)
  await browse('key-')
  await page.getByRole('button', { name: 'Next keys' }).click()
  await page.locator('#keys-rows tr').nth(39).waitFor()
  await page.getByRole('button', { name: 'Count all keys of default' }).click()
  await reads('#bucket-rows td', /^41$/)
  await reads('tr[data-member="2"] [data-label="Memory"]', process.platform === 'linux' ? 'MB' : '–')
})

test('dead jobs are shown, requeued and discarded', async () => {
  await page.getByRole('button', { name: 'Show 2' }).click()
  await reads('#dead-rows', '<b>no server</b>')
  await picture('data')
  await page.getByRole('button', { name: 'Requeue job' }).first().click()
  await page.getByRole('button', { name: 'Show 1' }).waitFor()
  await page.getByRole('button', { name: 'Discard job' }).click()
  await page.locator('#confirm').click()
  await page.locator('#dead-rows tr').waitFor({ state: 'detached' })
  const [{ waiting, dead }] = JSON.parse(program('queues', '--json'))
  assert.deepStrictEqual([waiting, dead], [1, 0])
})

test('the leader of a partition is shown under the pointer', async () => {
  const { width, height } = await page.locator('#circle').boundingBox()
  for (let attempt = 0; attempt < 500; attempt++) {
    // On the right, half way between the middle and the edge.
    await page.locator('#circle').hover({ position: { x: width * 0.85, y: height / 2 + (attempt % 2) } })
    if (/led by n[123]/.test(await page.locator('#centre-leader').textContent())) return
    // The page asks for the leaders every few seconds, and the first question elects them.
    await page.waitForTimeout(200)
  }
  assert.fail('no leader was shown')
})

test('the page shows figures for each member, and the progress of a repair', async () => {
  const own = (label) => text(`tr[data-member="1"] [data-label="${label}"]`)
  assert.match(await own('Load'), /^\d+$/)
  assert.match(await own('Clock'), /^0 ms$/)
  assert.match(await own('Owns'), /^\d+(\.\d+)? %$/)
  await page.getByRole('button', { name: 'Repair…' }).click()
  await page.getByRole('button', { name: 'Repair', exact: true }).click()
  await reads('#tasks li[data-state="done"]', 'repair')
})

test('a repair that another member started is shown', async () => {
  const status = await page.evaluate(async () => (await fetch('/api/v1/status')).json())
  const part = { id: 'n1/0', kind: 'compare', progress: 0.5, detail: '1 of 2 copies', state: 'running', error: null }
  const other = await open()
  await other.route(/status$/, (route) => route.fulfill({ json: { ...status, tasks: [part] } }))
  await other.goto(PAGE)
  await other.locator('#tasks', { hasText: /part of a repair 1 of 2 copies/i }).waitFor()
  await other.close()
})

test('a full disk is named while every member is up', async () => {
  const status = await page.evaluate(async () => (await fetch('/api/v1/status')).json())
  const note = 'k3v9: the disk is full'
  const other = await open()
  await other.route(/status$/, (route) => route.fulfill({ json: { ...status, health: 'degraded', notes: [note] } }))
  await other.goto(PAGE)
  await other.locator('h1', { hasText: /^k3v9: the disk is full$/ }).waitFor()
  await other.close()
})

test('a refresh lists no key twice and keeps the typed text', async () => {
  const other = await open()
  const buckets = ['one']
  let silent = true
  await other.route(/\/buckets$/, (route) => (silent ? route.abort() : route.fulfill({ json: buckets.map((name) => ({ name })) })))
  // The first request for a bucket finds no keys, the second finds one.
  await other.route(/\/siblings\?/, (route) => {
    const { bucket, after_hex: after } = Object.fromEntries(new URL(route.request().url()).searchParams)
    const keys = after ? [{ key: 'k', key_hex: '6b', siblings: 2 }] : []
    return route.fulfill({ json: { bucket, looked_at: 1, next: after ? null : '6a', keys } })
  })
  await other.clock.install()
  await Promise.all([other.waitForEvent('requestfailed'), other.goto(PAGE)])
  silent = false
  await other.clock.fastForward(15_000)
  await other.locator('#look-on').dblclick()
  await other.locator('#sample', { hasText: 'All 2 keys' }).waitFor()
  assert.strictEqual(await other.locator('#conflicts li').count(), 1)
  await other.locator('#explain-form [name=key]').fill('typed')
  buckets.unshift('another')
  await other.clock.fastForward(15_000)
  await other.locator('#explain-form option[value=another]').waitFor({ state: 'attached' })
  const typed = await other.locator('#explain-form').evaluate((form) => Object.fromEntries(new FormData(form)))
  assert.deepStrictEqual(typed, { key: 'typed', bucket: 'one' })
  await other.close()
})

test('a key can be explained with the keyboard alone', async () => {
  await page.locator('#explain-form [name=key]').focus()
  await page.keyboard.type('cart:7')
  await page.keyboard.press('Tab')
  await page.keyboard.type('carts')
  await page.keyboard.press('Tab')
  await page.keyboard.press('Enter')
  await reads('#explanation', '3 siblings')
  assert.strictEqual(await page.locator('#explanation tbody tr').count(), 3)
  await picture('healthy')
})

test('a binary key can be explained from the list and from the form', async () => {
  const values = ['a', 'b', 'c', 'd'].map((value) => ({ value }))
  // The bytes ff and fe.
  execFileSync(PROGRAM, ['import', '-b', 'carts'], { input: JSON.stringify({ key64: '//4=', values }) })
  await page.reload()
  await reads('#conflicts', '4 in carts')
  const explained = async (button) => {
    const [request] = await Promise.all([page.waitForRequest(/explain/), button.click()])
    assert.match(request.url(), /key_hex=fffe&bucket=carts$/)
    await reads('#explanation', '4 siblings')
  }
  await explained(page.locator('#conflicts button').first())
  await explained(page.getByRole('button', { name: 'Explain', exact: true }))
})

test('plots and confirmations can be used with the keyboard', async () => {
  await page.locator('#plot-put').focus()
  await page.keyboard.press('ArrowLeft')
  await page.locator('#plot-put .when:not(:empty)').waitFor()
  await page.getByRole('button', { name: 'Repair…' }).focus()
  await page.keyboard.press('Enter')
  await page.locator('#confirmation[open]').waitFor()
  await page.keyboard.press('Escape')
  await page.locator('#confirmation:not([open])').waitFor({ state: 'attached' })
  // The button that opened the dialog has the focus again.
  assert.strictEqual(await page.evaluate(() => document.activeElement.textContent), 'Repair…')
})

test('the page needs a token, and commands need the role admin', async () => {
  const guest = await open()
  await guest.goto(GUARDED)
  for (const token of ['guessed', TOKEN]) {
    await guest.locator('#login[open] input').fill(token)
    await guest.keyboard.press('Enter')
  }
  await guest.locator('h1', { hasText: 'Every member is up' }).waitFor()
  const statusOf = async (path, o) => {
    const headers = { authorization: `Bearer ${TOKEN}`, 'content-type': 'application/json' }
    return (await fetch(`${GUARDED}api/v1/${path}`, { headers, ...o })).status
  }
  assert.deepStrictEqual([await statusOf('keys'), await statusOf('discard', { method: 'POST', body: '{}' })], [200, 403])
  // This token allows viewing only, so the page asks for another one. The command continues with the new token.
  const lacks = (what) => guest.locator('#login[open] #lacking', { hasText: what }).waitFor()
  await guest.getByRole('button', { name: 'Repair…' }).click()
  await guest.locator('#confirm').click()
  await lacks('the role admin')
  await guest.locator('#login input').fill('guessed')
  await guest.keyboard.press('Enter')
  await lacks('a valid token')
  await guest.locator('#login input').fill(TOKEN)
  await guest.keyboard.press('Enter')
  await lacks('the role admin')
  await guest.locator('#login').getByRole('button', { name: 'Cancel' }).click()
  await guest.locator('#refusal', { hasText: /admin/ }).waitFor()
  await guest.close()
})

test('the page does not ask again after a cancelled login', async () => {
  const guest = await open()
  await guest.goto(GUARDED)
  await guest.locator('#login').getByRole('button', { name: 'Cancel' }).click()
  // An open login dialog would block these requests.
  for (let looks = 0; looks < 2; looks++) await guest.waitForResponse(/status$/)
  assert.strictEqual(await guest.locator('#login[open]').count(), 0)
  await guest.close()
})

test('a member that is killed turns red', async () => {
  const arc = '.arc[data-member="3"]'
  const before = await colour(arc, 'fill')
  process.kill(Number(VICTIM), 'SIGKILL')
  await reads('h1', 'n3 is down; every key can be read and written')
  await page.locator('tr[data-member="3"] .chip[data-state="down"]').waitFor()
  assert.match(await page.locator('tr[data-member="2"] th').innerText(), /\bserving\b/)
  assert.doesNotMatch(await page.locator('tr[data-member="3"] th').innerText(), /\bserving\b/)
  await page.locator(`${arc}[data-state="down"]`).first().waitFor()
  const red = await colour('tr[data-member="3"] .chip', 'color')
  assert.notStrictEqual(before, red)
  await page.waitForFunction(([found, wanted]) => getComputedStyle(document.querySelector(found)).fill === wanted, [arc, red])
  await picture('down')
  // Other members keep hints for the writes that it misses.
  for (let number = 0; number < 20; number++) program('put', `missed-${number}`, 'value', '-b', 'carts')
  await reads('tr[data-member="3"] [data-label="Hints pending"]', /^[1-9]/)
})

test('the page fits on a phone', async () => {
  await page.emulateMedia({ colorScheme: 'dark' })
  await picture('dark')
  await page.setViewportSize({ width: 375, height: 800 })
  const overflow = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth)
  assert.ok(overflow <= 0, `${overflow} pixels are outside the screen`)
  await picture('phone')
  await page.setViewportSize({ width: 1280, height: 900 })
})

test('a lost member is removed after its name is typed', async () => {
  await page.getByRole('button', { name: 'Remove n3' }).click()
  assert.ok(await page.locator('#confirm').isDisabled())
  await page.locator('#proof input').fill('n3')
  await picture('confirmation')
  await page.locator('#confirm').click()
  await reads('h1', 'Every member is up')
  assert.strictEqual(await page.locator('#member-rows tr').count(), 2)
})

test('a member can leave', async () => {
  await page.getByRole('button', { name: 'Have n2 leave' }).click()
  await page.locator('#confirm').click()
  await page.locator('tr[data-member="2"]').waitFor({ state: 'detached' })
  await reads('h1', 'Every member is up')
})

test('there were no errors and no requests to other servers', () => {
  assert.deepStrictEqual([faults, strangers], [[], []])
})
