// Plots the throughput and latency of each kind of operation over the last 15 minutes. The numbers above a plot belong to
// its last point, or to the one that the user selects with the pointer or the arrow keys.

const KINDS = [
  ['read', 'Reads'],
  ['put', 'Puts'],
  ['delete', 'Deletes'],
  ['scan', 'Scans'],
]
const QUANTILES = [
  ['p50_ms', 'p50'],
  ['p99_ms', 'p99'],
  ['p999_ms', 'p99.9'],
]
const SHOWN_MS = [60_000, 900_000]
const HEIGHT = 76
/** Width of the axis labels. */
const LEFT = 56

let points = []
/** The selected time, which all plots share. */
let chosen

/** The plotted period in milliseconds: up to 15 minutes, as far as there is data. */
function shown() {
  const [least, most] = SHOWN_MS
  return Math.min(most, Math.max(least, (points.at(-1)?.time_ms ?? 0) - (points[0]?.time_ms ?? 0)))
}

/** Rounds a value up to 1, 2 or 5 times a power of ten. */
function round(value) {
  const unit = 10 ** Math.floor(Math.log10(value))
  return [1, 2, 5, 10].map((step) => step * unit).find((step) => step >= value)
}

/** Returns an SVG path through the values. Missing values leave a gap. */
function line(values, x, y) {
  let pen = 'M'
  return values
    .map((value, at) => {
      if (value === undefined || value === null) {
        pen = 'M'
        return ''
      }
      // A line of length zero makes a single point visible.
      const piece = `${pen}${x(at)} ${y(value).toFixed(1)}${pen === 'M' ? 'h0' : ''}`
      pen = 'L'
      return piece
    })
    .join('')
}

/** Draws a plot. Latencies need a logarithmic scale, because they differ by orders of magnitude. */
function plot(box, series, write, logarithmic) {
  const width = Math.max(160, box.clientWidth)
  const until = points.at(-1)?.time_ms ?? 0
  const all = series.flatMap(({ values }) => values).filter((value) => value > 0)
  const most = round(Math.max(...all, logarithmic ? 1 : 10))
  const least = logarithmic ? 10 ** Math.floor(Math.log10(Math.min(...all, most / 10))) : 0
  const height = (value) =>
    logarithmic ? Math.log(Math.max(value, least) / least) / Math.log(most / least) : value / most
  const x = (at) => (width - 4 - ((until - points[at].time_ms) / shown()) * (width - LEFT - 4)).toFixed(1)
  const y = (value) => HEIGHT - 6 - height(value) * (HEIGHT - 18)
  const rule = (value) => [
    shape('line', { x1: LEFT, x2: width, y1: y(value), y2: y(value), class: 'rule' }),
    shape('text', { x: LEFT - 6, y: y(value) + 4, 'text-anchor': 'end' }, write(value)),
  ]
  const at = points.findIndex((point) => point.time_ms === chosen)
  const marks = at < 0 ? [] : [shape('line', { x1: x(at), x2: x(at), y1: 4, y2: HEIGHT - 6, class: 'chosen' })]
  const svg = shape(
    'svg',
    { width, height: HEIGHT, 'aria-hidden': 'true' },
    ...rule(least),
    ...rule(most),
    ...marks,
    ...series.map(({ name, values }) => shape('path', { d: line(values, x, y), class: `line ${name}` })),
  )
  box.replaceChildren(svg)
}

function card([kind]) {
  const values = (name) => points.map((point) => point.operations[kind]?.[name])
  const rates = values('per_second').map((rate) => rate ?? 0)
  const point = points.find(({ time_ms: time }) => time === chosen) ?? points.at(-1)
  const pace = point?.operations[kind]
  const box = find(`plot-${kind}`)
  box.classList.toggle('idle', !rates.some((rate) => rate > 0))
  box.querySelector('.rate').textContent = `${amount(pace?.per_second ?? 0)}/s`
  const failed = pace?.failed_per_second ? `${amount(pace.failed_per_second)}/s failed` : ''
  box.querySelector('.failed').textContent = failed
  box.querySelector('.when').textContent = chosen && point ? clock(point.time_ms) : ''
  for (const [name] of QUANTILES) {
    const took = pace?.[name]
    box.querySelector(`.${name} b`).textContent = took === undefined || took === null ? '–' : span(took)
  }
  plot(box.querySelector('.rates'), [{ name: 'rate-line', values: rates }], amount, false)
  plot(box.querySelector('.spans'), QUANTILES.map(([name]) => ({ name, values: values(name) })), span, true)
}

function redraw() {
  KINDS.forEach(card)
  find('shown').textContent = `of this node, last ${Math.round(shown() / 60_000)} min`
}

function choose(at) {
  chosen = points[Math.min(points.length - 1, Math.max(0, at))]?.time_ms
  redraw()
}

function pointed(event) {
  const box = event.currentTarget.querySelector('.rates').getBoundingClientRect()
  const until = points.at(-1)?.time_ms ?? 0
  const time = until - ((box.right - 4 - event.clientX) / (box.width - LEFT - 4)) * shown()
  const away = (point) => Math.abs(point.time_ms - time)
  choose(points.reduce((best, point, at) => (away(point) < away(points[best]) ? at : best), 0))
}

function pressed(event) {
  const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key]
  if (!step) return
  event.preventDefault()
  const at = points.findIndex((point) => point.time_ms === chosen)
  choose((at < 0 ? points.length - 1 : at) + step)
}

function release() {
  chosen = undefined
  redraw()
}

function frame([kind, title]) {
  const quantile = ([name, label]) => element('li', { class: name }, label, element('b'))
  const listeners = { pointermove: pointed, pointerleave: release, keydown: pressed, blur: release }
  return element(
    'article',
    { id: `plot-${kind}`, tabindex: 0, 'aria-label': `${title}: use the arrow keys to move in time`, ...listeners },
    element('h3', {}, title, element('span', { class: 'when' })),
    element('p', {}, element('b', { class: 'rate' }), ' ', element('span', { class: 'failed' })),
    element('div', { class: 'rates' }),
    element('ul', { class: 'quantiles' }, ...QUANTILES.map(quantile)),
    element('div', { class: 'spans' }),
  )
}

/** Fetches new data points and draws the last 15 minutes. */
async function follow() {
  const news = await ask(`/api/v1/history?after_ms=${points.at(-1)?.time_ms ?? 0}`)
  points = [...points, ...news].slice(-SHOWN_MS[1] / 5_000)
  redraw()
}

find('plots').append(...KINDS.map(frame))
new ResizeObserver(redraw).observe(find('plots'))
