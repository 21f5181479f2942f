// Explains a key (its replicas and the results of reads), and lists the keys with the most siblings.

/** Number of keys in the list. */
const SHOWN = 10

const cell = (text, attributes) => element('td', attributes, text)

function replica({ number, role, state, record, error, recovering, hints_pending: pending }) {
  const holds = record
    ? `${record.values} ${record.values === 1 ? 'value' : 'values'}, written ${span(record.age_ms)} ago`
    : (error ?? 'nothing')
  const more = [recovering && 'recovering', pending > 0 && `hints pending: ${amount(pending)}`].filter(Boolean).join(', ')
  return element(
    'tr',
    {},
    cell(`n${number}`),
    cell(role),
    cell(element('span', { class: 'chip', 'data-state': state }, state)),
    cell(`${holds}${more && ` (${more})`}`),
    cell(record?.hash.slice(0, 8) ?? '', { class: 'id', title: 'Replicas with equal hashes store the same record' }),
  )
}

function outcome({ r, answer, siblings, reason }) {
  const what = { value: 'the value', absent: 'absent', siblings: `${siblings} siblings` }[answer]
  return element('li', {}, `A read of ${r} ${r === 1 ? 'owner' : 'owners'}: `, element('b', {}, what ?? `unavailable, ${reason}`))
}

async function explain(query) {
  const target = find('explanation')
  try {
    const said = await ask(`/api/v1/explain?${query}`)
    const heads = ['Member', 'Role', 'State', 'Holds', 'Record'].map((text) => element('th', { scope: 'col' }, text))
    target.replaceChildren(
      element('p', {}, `Partition ${said.partition}`),
      element('table', {}, element('thead', {}, element('tr', {}, ...heads)), element('tbody', {}, ...said.replicas.map(replica))),
      element('ul', {}, ...said.reads.map(outcome)),
    )
  } catch (error) {
    target.replaceChildren(element('p', { class: 'fault' }, error.message))
  }
}

// URLSearchParams would encode spaces as `+`, which the node does not decode.
const query = (fields) =>
  Object.entries(fields)
    .map(([name, value]) => `${name}=${encodeURIComponent(value)}`)
    .join('&')

const form = find('explain-form')
/** The key that the user selected in the list: its text in the form, and its bytes in hex. */
let taken = {}

form.addEventListener('submit', (event) => {
  event.preventDefault()
  const { key, bucket } = Object.fromEntries(new FormData(form))
  explain(query(key === taken.shown ? { key_hex: taken.digits, bucket } : { key, bucket }))
})

/** Explains a key from the list. It may contain bytes that are no text. */
function take(key, digits, bucket) {
  form.elements.key.value = key
  taken = { shown: form.elements.key.value, digits }
  form.elements.bucket.value = bucket
  explain(query({ key_hex: digits, bucket }))
  find('explain').scrollIntoView({ block: 'nearest' })
}

/** Result of the search so far: the keys with siblings, and where to continue in each bucket. */
let seen = { found: [], left: [], lookedAt: 0, looks: 0 }

function show({ found, left, lookedAt }) {
  const shown = found.slice(0, SHOWN)
  const row = ({ key, key_hex: digits, bucket, siblings }) =>
    element(
      'li',
      {},
      element('button', { type: 'button', class: 'key', click: () => take(key, digits, bucket) }, key),
      element('meter', { value: siblings, max: shown[0].siblings, title: `${siblings} siblings` }),
      element('span', {}, `${siblings} in ${bucket}`),
    )
  const list = find('conflicts')
  const said = JSON.stringify(shown)
  // Unchanged lists are not replaced, so that a focused key keeps the focus.
  if (list.said !== said) list.replaceChildren(...shown.map(row))
  list.said = said
  const none = found.length === 0 ? 'No key has siblings. ' : ''
  const rest = left.length > 0 ? `A sample: the first ${amount(lookedAt)} keys.` : `All ${amount(lookedAt)} keys of eventual buckets were checked.`
  find('sample').textContent = `${none}${rest}`
  find('look-on').hidden = left.length === 0
}

/** Searches the next keys of each bucket that is not finished. */
async function lookOn({ found, left, lookedAt, looks }) {
  const pages = await Promise.all(left.map((place) => ask(`/api/v1/siblings?${query(place)}`)))
  const more = pages.flatMap(({ bucket, keys }) => keys.map((key) => ({ ...key, bucket })))
  return {
    found: [...found, ...more].sort((one, other) => other.siblings - one.siblings),
    left: pages.filter(({ next }) => next).map(({ bucket, next }) => ({ bucket, after_hex: next })),
    lookedAt: pages.reduce((sum, page) => sum + page.looked_at, lookedAt),
    looks: looks + 1,
  }
}

let turn = Promise.resolve()

/** Runs searches one after the other. Concurrent searches would find the same keys twice. */
function search(look) {
  const searched = async () => {
    seen = await look(seen)
    show(seen)
  }
  turn = turn.then(searched, searched)
  return turn
}

find('look-on').addEventListener('click', () =>
  search(lookOn).catch((error) => {
    find('sample').textContent = error.message
  }),
)

/** Updates a list of buckets, and keeps the selected one. */
function offer(select, names) {
  const chosen = select.value
  if (JSON.stringify(names) === JSON.stringify([...select.options].map(({ value }) => value))) return
  select.replaceChildren(...names.map((name) => element('option', { value: name, selected: name === chosen }, name)))
}

/** Searches again from the start, as far as before, and includes new buckets. */
async function refresh() {
  const names = (await ask('/api/v1/buckets')).map(({ name }) => name)
  for (const select of document.querySelectorAll('select[name=bucket]')) offer(select, names)
  await search(async ({ looks }) => {
    let fresh = await lookOn({ found: [], left: names.map((bucket) => ({ bucket })), lookedAt: 0, looks: 0 })
    while (fresh.left.length > 0 && fresh.looks < looks) fresh = await lookOn(fresh)
    return fresh
  })
}
