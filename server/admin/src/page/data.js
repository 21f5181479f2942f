// Shows the data of the application: the sizes of its buckets, their keys, and dead jobs. It reads them only when the page
// opens and when the user asks, because that costs the cluster more than its status.

/** A longer value is folded. */
const FOLDED = 70

function bytes(count) {
  const power = Math.min(4, Math.floor(Math.log10(Math.max(1, count)) / 3))
  return `${amount(count / 1000 ** power)} ${['B', 'kB', 'MB', 'GB', 'TB'][power]}`
}

const figureCell = (text, title) => cell(text, { class: 'figure', title })
const action = (text, click, label) => element('button', { type: 'button', click, 'aria-label': label }, text)

function valueOf(text) {
  if (text.length <= FOLDED) return element('code', {}, text)
  return element('details', {}, element('summary', {}, element('code', {}, text.slice(0, FOLDED), '…')), element('code', {}, text))
}

/** Returns a function that shows the answer to a question in the table of a section, and lets its button add the next page. */
function pagedTable({ id, path, cursor, empty, rowOf }) {
  const [rows, note, more] = ['rows', 'note', 'more'].map((part) => find(`${id}-${part}`))
  let latest
  async function load(question, after) {
    more.hidden = true
    if (!after) rows.replaceChildren()
    note.textContent = 'Loading…'
    const asked = (latest = ask(`${path}?${query({ ...question, ...(after && { [cursor]: after }) })}`))
    const page = await asked.catch((error) => ({ rows: [], next: after, fault: error.message }))
    if (asked !== latest) return
    rows.append(...page.rows.map((each) => rowOf(each, question)))
    rows.parentElement.hidden = rows.children.length === 0
    note.textContent = page.fault ?? (rows.children.length === 0 ? empty : '')
    more.hidden = !page.next
    more.onclick = () => load(question, page.next)
  }
  return load
}

const showKeys = pagedTable({
  id: 'keys',
  path: '/api/v1/keys',
  cursor: 'after_hex',
  empty: 'No key has this prefix.',
  rowOf: ({ key, key_hex: digits, type, value, bytes: size, expires_ms: expires, siblings }, { bucket }) =>
    element(
      'tr',
      {},
      element('th', { scope: 'row' }, element('button', { type: 'button', class: 'key', title: key, click: () => take(key, digits, bucket) }, key)),
      element('td', {}, value === null ? element('i', {}, `Redis ${type}`) : valueOf(value), siblings > 1 ? element('i', {}, ` one of ${siblings} siblings`) : ''),
      figureCell(size === null ? '–' : bytes(size)),
      expires === null ? figureCell('never') : figureCell(`in ${span(Math.max(0, expires - Date.now()))}`, new Date(expires).toLocaleString()),
    ),
})

const keysForm = find('keys-form')
keysForm.addEventListener('submit', (event) => {
  event.preventDefault()
  showKeys(Object.fromEntries(new FormData(keysForm)))
})

function deadRow({ id, value, attempts, error }, queue) {
  const body = { ...queue, id }
  const done = ({ was_dead: wasDead }) => {
    made.remove()
    find('dead-note').textContent = wasDead ? '' : `Nothing was changed: somebody else has requeued or discarded job ${id}.`
    return queues()
  }
  // The second click of a double click would hit the next job.
  const requeue = ({ detail: clicks }) => clicks < 2 && ask('/api/v1/requeue', body).then(done, (refusal) => (find('dead-note').textContent = refusal.message))
  const discard = () =>
    confirm({ title: 'Discard this job?', consequence: `Job ${id} is deleted, and never runs.`, act: 'Discard', path: '/api/v1/discard', body, done })
  const made = element(
    'tr',
    {},
    element('td', {}, valueOf(value), element('small', { class: 'id' }, id)),
    element('td', { class: 'fault' }, valueOf(error ?? '–')),
    figureCell(amount(attempts)),
    element('td', {}, action('Requeue', requeue, `Requeue job ${id}`), ' ', action('Discard…', discard, `Discard job ${id}`)),
  )
  return made
}

const loadDead = pagedTable({ id: 'dead', path: '/api/v1/dead', cursor: 'after_id', empty: 'This queue has no dead job.', rowOf: deadRow })

async function showDead({ bucket, name, name_hex: digits }) {
  find('dead-queue').textContent = name
  find('dead').hidden = false
  await loadDead({ bucket, key_hex: digits })
  find('dead').scrollIntoView({ block: 'nearest' })
}

/** The row of a bucket. Its `count` reads that many pages. */
function bucketRow({ name, kind, max_bytes: most }) {
  const [keys, size] = [figureCell('–'), figureCell('–')]
  const button = action('Count', () => made.count(Infinity), `Count all keys of ${name}`)
  const browse = () => {
    keysForm.elements.bucket.value = name
    keysForm.requestSubmit()
  }
  const title = element('button', { type: 'button', class: 'key', click: browse }, name)
  const about = element('small', {}, most === null ? kind : `cache of ${bytes(most)}`)
  const made = element('tr', {}, element('th', { scope: 'row' }, title, about), keys, size, cell(button))
  made.count = async (pages) => {
    button.disabled = true
    const total = { keys: 0, bytes: 0 }
    try {
      for (let left = pages, after; left > 0 && after !== null; left--) {
        const page = await ask(`/api/v1/size?${query({ bucket: name, ...(after && { after_hex: after }) })}`)
        after = page.next
        const sign = after === null ? '' : '≥ '
        keys.textContent = sign + amount((total.keys += page.keys))
        size.textContent = sign + bytes((total.bytes += page.bytes))
      }
      find('buckets-note').textContent = ''
    } catch (error) {
      find('buckets-note').textContent = error.message
    }
    button.disabled = false
  }
  return made
}

async function buckets() {
  const [list, rows] = [await ask('/api/v1/buckets'), find('bucket-rows')]
  const said = JSON.stringify(list)
  if (rows.said === said) return
  if (rows.said === undefined) showKeys({ bucket: 'default' })
  rows.said = said
  rows.replaceChildren(...list.map(bucketRow))
  for (const each of [...rows.children]) await each.count(1)
}
