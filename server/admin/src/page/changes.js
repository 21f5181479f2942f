// Shows the keys that have changed last, from the moment at which the user asks for them.

const changesForm = find('changes-form')
/** The bucket and the prefix that are being watched. */
let watched

const changesNote = (text) => element('li', { class: 'aside' }, text)

async function changes() {
  const [range, list] = [watched, find('change-rows')]
  if (!range) return
  const keys = await ask(`/api/v1/changes?${query(range)}`).catch((error) => error.message)
  const said = JSON.stringify([range, keys])
  // Unchanged lists are not replaced, so that a focused key keeps the focus.
  if (range !== watched || list.said === said) return
  list.said = said
  if (!Array.isArray(keys)) return list.replaceChildren(changesNote(keys))
  const row = ({ time_ms: time, key, key_hex: digits, value }) =>
    element(
      'li',
      {},
      element('time', {}, clock(time)),
      element('button', { type: 'button', class: 'key', click: () => take(key, digits, range.bucket) }, key),
      value === null ? element('i', {}, 'deleted') : element('span', {}, value),
    )
  list.replaceChildren(...(keys.length > 0 ? keys.map(row) : [changesNote('Waiting for changes.')]))
}

changesForm.addEventListener('submit', (event) => {
  event.preventDefault()
  watched = Object.fromEntries(new FormData(changesForm))
  changes()
})
