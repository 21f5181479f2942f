// Fetches the status every second and shows the members, tasks and events. Sends admin commands after a confirmation.

const SECOND = 1_000

/** A member is often missed in this time after it has joined, because it does not know yet that it is one. */
const JOIN_TIME = 10 * SECOND

let epoch
/** The memory of the members, and their states, by their numbers. */
let memory = {}
let states = new Map()
/** Number of partitions that the current rebalancing has to move, for its progress bar. */
let whole = 0

const several = (count, one) => `${amount(count)} ${one}${count === 1 ? '' : 's'}`
const named = (members) => members.map(({ number }) => `n${number}`).join(', ')

/** Describes the health of the cluster in a sentence. */
function sentence({ health, members, notes, partitions, partitions_available: available }) {
  const away = members.filter(({ state }) => state !== 'up' && state !== 'leaving')
  if (health === 'healthy') return 'Every member is up'
  if (partitions === 0) return 'This node does not belong to a cluster yet'
  // Every member can be up while one has a problem, such as a full disk. The first note describes it.
  const reason = away.length > 0 ? `${named(away)} ${away.length === 1 ? 'is' : 'are'} down` : (notes[0] ?? 'replicas are being repaired')
  if (health === 'degraded') return away.length > 0 ? `${reason}; every key can be read and written` : reason
  return `${several(partitions - available, 'partition')} cannot be read and written: ${reason}`
}

/** Ends the summary with the lag of the archive, if there is one. */
function archiveLag({ archive_lag_ms: strong, archive_eventual_lag_ms: eventual }) {
  if (strong === null || eventual === null) return ''
  return `, archive lag ${span(strong)} (eventual buckets ${span(eventual)})`
}

function actions(member, me) {
  const { id, number, state } = member
  const name = `n${number}`
  const leave = () =>
    confirm({
      title: `Have ${name} leave?`,
      consequence: `${name} hands over its data and leaves the cluster. All keys stay available.`,
      act: 'Leave',
      path: '/api/v1/leave',
      body: { id },
    })
  const remove = () =>
    confirm({
      title: `Remove ${name} permanently?`,
      consequence: `Do this only if ${name} will not come back. Data that only it stored is lost, and it can never join again.`,
      act: 'Remove',
      proof: name,
      path: '/api/v1/remove',
      body: { id },
    })
  if (state === 'up') return element('button', { type: 'button', click: leave, 'aria-label': `Have ${name} leave` }, 'Leave…')
  if (id === me) return ''
  return element('button', { type: 'button', click: remove, 'aria-label': `Remove ${name}` }, 'Remove…')
}

function row(member, me) {
  const { id, number, state, address, location, owns, load, hints_pending: pending, clock_ahead_ms: ahead } = member
  const phase = member.phase + (member.waits_for ? `, waits for ${member.waits_for}` : '')
  const figure = (label, text) => element('td', { class: 'figure', 'data-label': label }, text)
  const out = () => single(number)
  const listeners = { pointerenter: out, focusin: out, pointerleave: () => single(), focusout: () => single() }
  return element(
    'tr',
    { 'data-state': state, 'data-member': number, ...listeners },
    element(
      'th',
      { scope: 'row' },
      element('i', { class: `swatch ${colour(number)}`, 'data-state': state }),
      element('b', {}, `n${number}`),
      id === me ? element('span', { class: 'me' }, 'this node') : '',
      element('small', { title: id }, [address, location].filter(Boolean).join(' · ') || id),
      element('small', { title: phase }, phase),
    ),
    element('td', { 'data-label': 'State' }, element('span', { class: 'chip', 'data-state': state }, state)),
    figure('Owns', `${amount(owns * 100)} %`),
    figure('Memory', member.memory?.process_bytes ? bytes(member.memory.process_bytes) : '–'),
    figure('Load', load === null ? '–' : amount(load)),
    figure('Hints pending', amount(pending)),
    figure('Clock', ahead === null ? '–' : span(ahead)),
    element('td', {}, actions(member, me)),
  )
}

function bar(title, progress, detail, state = 'running') {
  return element(
    'li',
    { 'data-state': state },
    element('span', {}, element('b', {}, title), ` ${detail}`),
    element('progress', { value: progress, max: 1, 'aria-label': title }),
  )
}

function work({ tasks, partitions_moving: moving }) {
  whole = moving === 0 ? 0 : Math.max(whole, moving)
  const moves = moving === 0 ? [] : [bar('Moving', 1 - moving / whole, `${several(moving, 'partition')} left`)]
  const ended = { done: 'done', failed: 'failed: ' }
  // Hides this node's part of a repair if the list has the whole repair. Another member may have started it.
  const part = ({ state }) => tasks.some((task) => task.kind === 'repair' && (task.state === 'running' || state !== 'running'))
  const shown = tasks.filter((task) => !['sweep', 'wait_archived'].includes(task.kind) && (task.kind !== 'compare' || !part(task))).slice(-5)
  const title = (kind) => (kind === 'compare' ? 'part of a repair' : kind.replaceAll('_', ' '))
  const task = ({ kind, progress, detail, state, error }) =>
    bar(title(kind), progress, state === 'running' ? detail : `${ended[state]}${error ?? ''}`, state)
  const all = [...moves, ...shown.map(task)]
  find('tasks').replaceChildren(...(all.length > 0 ? all : [element('li', { class: 'aside' }, 'No partitions are moving, and no repair is running.')]))
}

/** Updates the table of members. Unchanged rows are not replaced, so that a focused button keeps the focus. */
function members(list, me) {
  const rows = find('member-rows')
  const kept = new Map([...rows.children].map((old) => [old.dataset.member, old]))
  list.forEach((member, at) => {
    const old = kept.get(String(member.number))
    const said = JSON.stringify(member)
    kept.delete(String(member.number))
    if (old?.said === said) return
    const made = row(member, me)
    made.said = said
    if (!old) return rows.insertBefore(made, rows.children[at] ?? null)
    const button = old.querySelector('button')
    const same = button?.textContent === made.querySelector('button')?.textContent
    if (same && button) made.querySelector('button').replaceWith(button)
    const focused = document.activeElement === button
    old.replaceWith(made)
    if (same && focused) button.focus()
  })
  for (const gone of kept.values()) gone.remove()
}

async function look() {
  const status = await ask('/api/v1/status')
  document.body.dataset.health = status.health
  find('health').textContent = sentence(status)
  const { partitions, partitions_available: available } = status
  find('summary').textContent =
    `${several(status.members.length, 'member')}, ${amount(available)} of ${several(partitions, 'partition')} with a quorum, epoch ${status.epoch}${archiveLag(status)}`
  const own = status.members.find(({ id }) => id === status.id)
  find('seen-by').textContent = `as ${own ? `n${own.number}` : status.id} sees it at ${clock(status.time_ms)}`
  find('notes').replaceChildren(...status.notes.map((note) => element('li', {}, note)))
  states = new Map(status.members.map(({ number, state }) => [number, state]))
  members(status.members.map((member) => ({ ...member, memory: memory[member.number] })), status.id)
  work(status)
  if (epoch !== status.epoch && status.members.length > 0) {
    draw(await ask('/api/v1/ring'))
    epoch = status.epoch
  }
  colourBy(status.members)
}

async function events() {
  const name = ({ kind, node_number: number }) => `${number ? `n${number} ` : ''}${kind.replace('member_', '').replaceAll('_', ' ')}`
  const line = (event) =>
    element(
      'li',
      { 'data-kind': event.kind, class: event.kind === 'member_down' && states.get(event.node_number) === 'down' && 'down' },
      element('time', {}, clock(event.time_ms)),
      element('b', {}, name(event)),
      element('span', {}, event.detail),
    )
  const list = await ask('/api/v1/events')
  const joined = new Map(list.filter(({ kind }) => kind === 'member_joined').map((event) => [event.node_number, event.time_ms]))
  const isPartOfJoin = ({ kind, node_number: number, time_ms: time }) =>
    ['member_suspected', 'member_down'].includes(kind) && states.get(number) !== 'down' && time < joined.get(number) + JOIN_TIME
  find('event-rows').replaceChildren(...list.filter((event) => !isPartOfJoin(event)).reverse().map(line))
}

async function caches() {
  const { hits, misses, evictions, bytes } = await ask('/api/v1/caches')
  const figures = [hits, misses, evictions, bytes]
  find('caches').hidden = figures.every((figure) => figure === 0)
  find('cache-row').replaceChildren(...figures.map((figure) => element('td', { class: 'figure' }, amount(figure))))
}

async function queues() {
  const dead = (queue) => element('button', { type: 'button', class: 'key', click: () => showDead(queue) }, `Show ${amount(queue.dead)}`)
  const line = (queue) =>
    element(
      'tr',
      {},
      element('th', { scope: 'row' }, element('b', {}, queue.name), element('small', {}, queue.bucket)),
      figureCell(amount(queue.waiting)),
      figureCell(amount(queue.claimed)),
      figureCell(queue.dead === 0 ? '0' : dead(queue)),
      figureCell(queue.age_ms === 0 ? '–' : span(queue.age_ms)),
    )
  // Without a quorum, the last figures stay. The node itself still answers.
  if (document.body.dataset.health === 'unavailable') return
  const list = await ask('/api/v1/queues').catch(() => undefined)
  if (!list) return
  find('queues').hidden = list.length === 0
  find('queues-note').hidden = list.length < 50
  const rows = find('queue-rows')
  const focused = [...rows.children].findIndex((each) => each.contains(document.activeElement))
  rows.replaceChildren(...list.map(line))
  rows.children[focused]?.querySelector('button')?.focus({ preventScroll: true })
}

/** Asks for confirmation, then sends the command. Shows the error if the node refuses it. */
function confirm({ title, consequence, act, proof, path, body, done = look }) {
  const [dialog, button, input] = [find('confirmation'), find('confirm'), find('proof').querySelector('input')]
  find('confirmation-title').textContent = title
  find('consequence').textContent = consequence
  find('refusal').textContent = ''
  find('proof').hidden = !proof
  find('proof').querySelector('b').textContent = proof ?? ''
  input.value = ''
  button.textContent = act
  button.classList.toggle('grave', Boolean(proof))
  const check = () => (button.disabled = Boolean(proof) && input.value.trim() !== proof)
  check()
  input.oninput = check
  button.onclick = async (event) => {
    event.preventDefault()
    button.disabled = true
    try {
      const answer = await ask(path, body)
      dialog.close()
      await done(answer)
    } catch (error) {
      find('refusal').textContent = error.message
      check()
    }
  }
  dialog.showModal()
}

find('repair').addEventListener('click', () =>
  confirm({
    title: 'Repair the whole cluster?',
    consequence: 'This compares the replicas of all eventual buckets and resolves differences. The cluster keeps serving requests.',
    act: 'Repair',
    path: '/api/v1/repair',
    body: {},
  }),
)

/** Repeats an action with a pause in between, while the page is visible. */
async function every(pause, act) {
  for (;;) {
    if (!document.hidden) {
      try {
        await act()
        if (act === look) document.body.classList.remove('silent')
      } catch (error) {
        document.body.classList.add('silent')
        find('seen-by').textContent = `the node does not answer: ${error.message}`
      }
    }
    await new Promise((done) => setTimeout(done, pause))
  }
}

every(SECOND, look)
every(SECOND, changes)
every(2 * SECOND, events)
every(2 * SECOND, caches)
every(5 * SECOND, queues)
every(5 * SECOND, async () => (memory = await ask('/api/v1/memory')))
every(15 * SECOND, buckets)
every(5 * SECOND, follow)
every(5 * SECOND, lead)
// Rare, because each search reads up to 1,000 keys of every bucket.
every(15 * SECOND, refresh)
