// Shared functions of the dashboard: they create elements, format numbers and times, and send requests to the node.
// Data from the node is inserted as text, never as HTML.
//
// The server joins the files of this folder into one script, starting with this one, so that the page needs fewer requests.

const SVG = 'http://www.w3.org/2000/svg'

function filled(made, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === 'function') made.addEventListener(name, value)
    else if (value !== undefined && value !== false) made.setAttribute(name, value === true ? '' : value)
  }
  made.append(...children.filter((child) => child !== undefined))
  return made
}

/** Creates an HTML element with attributes, event listeners and children. */
const element = (name, attributes = {}, ...children) =>
  filled(document.createElement(name), attributes, children)

/** As `element`, but creates an SVG element. */
const shape = (name, attributes = {}, ...children) =>
  filled(document.createElementNS(SVG, name), attributes, children)

const find = (id) => document.getElementById(id)

const plain = new Intl.NumberFormat('en', { maximumFractionDigits: 1 })
const short = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 3 })

/** Formats a count or a rate: exact up to 10,000, then abbreviated. */
function amount(value) {
  if (value >= 10_000) return short.format(value)
  return plain.format(value < 100 ? value : Math.round(value))
}

/** Formats a duration with a suitable unit. */
function span(ms) {
  const sign = ms < 0 ? '−' : ''
  const size = Math.abs(ms)
  const digits = (value) => new Intl.NumberFormat('en', { maximumSignificantDigits: 2 }).format(value)
  if (size === 0) return '0 ms'
  if (size < 1) return `${sign}${digits(size * 1e3)} µs`
  if (size < 1e3) return `${sign}${digits(size)} ms`
  if (size < 120e3) return `${sign}${digits(size / 1e3)} s`
  if (size < 7200e3) return `${sign}${Math.round(size / 60e3)} min`
  return `${sign}${Math.round(size / 3600e3)} h`
}

const clock = (ms) => new Date(ms).toLocaleTimeString()

let login
/** The last token that the node accepted. */
let known
/** The token (or none) that was in use when the user cancelled the login. Background requests do not ask again then. */
let declined

/**
 * Asks the user for a token. Requests that need one at the same time share the dialog. Returns whether the user entered a
 * token. The browser keeps it until the tab is closed.
 */
function askForToken(reason) {
  login ??= new Promise((resolve) => {
    const dialog = find('login')
    const input = dialog.querySelector('input')
    find('lacking').textContent = reason
    input.value = ''
    dialog.returnValue = ''
    dialog.onclose = () => {
      const given = dialog.returnValue === 'given'
      const token = given ? input.value : known
      if (token) sessionStorage.setItem('token', token)
      login = undefined
      resolve(given)
    }
    dialog.showModal()
  })
  return login
}

find('no-token').addEventListener('click', () => find('login').close())

/** Sends a request to the node: GET, or POST if there is a body. Throws the error message of the node. */
async function ask(path, body) {
  const token = sessionStorage.getItem('token')
  const headers = { 'content-type': 'application/json', ...(token && { authorization: `Bearer ${token}` }) }
  const posted = { method: 'POST', headers, body: JSON.stringify(body) }
  const answer = await fetch(path, body === undefined ? { headers, signal: AbortSignal.timeout(10_000) } : posted)
  const said = await answer.json()
  if (answer.status !== 401) known = token
  // The node requires a token, or rejected the one that was sent.
  if (answer.headers.has('www-authenticate')) {
    // The user may have entered a token in the meantime.
    const other = token !== sessionStorage.getItem('token')
    const asks = body !== undefined || token !== declined
    if (other || (asks && (await askForToken(said.message)))) return ask(path, body)
    if (body === undefined) declined = token
  }
  if (!answer.ok) throw new Error(said.message)
  return said
}
