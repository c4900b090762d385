// Draws the charts of the last hour and of the growth.
import { size } from './ask.js'

const top = 14, bottom = 16
const charts = {
	commits: all => [{ values: all.commits }],
	commitLatency: all => [{ values: all.commit_latency }],
	loads: all => [{ values: all.loads }],
	latency: all => all.copies.map(c => ({ name: c.name, values: c.latency })),
	lag: all => all.copies.map(c => ({ name: c.name, values: c.lag })),
	percentiles: (all, { title }) => {
		const { median = [], p99 = [] } = all.percentiles?.[title] ?? {} // the page can be newer than the series
		return [{ name: 'median', values: median }, { name: '99%', values: p99 }]
	},
	growth: all => [{ values: all.sizes }],
}
const written = { // formatters by chart
	commits: number,
	loads: number,
	growth: size,
	latency: milliseconds,
	commitLatency: milliseconds,
	percentiles: milliseconds,
	lag: v => v < 120 ? number(v) + ' s' : v < 7200 ? number(v / 60) + ' min' : number(v / 3600) + ' h',
}
let latest = {}

// draw shows the series of each mirror, by name.
export function draw(mirrors) {
	latest = mirrors
	for (const figure of document.querySelectorAll('figure[data-chart]')) {
		const { chart } = figure.dataset, mirror = mirrors[figure.closest('[data-mirror]').dataset.mirror]
		const all = chart === 'growth' ? mirror?.growth : mirror
		if (all?.times.length > 1) plot(figure, all.times, charts[chart](all, figure.dataset))
	}
}

addEventListener('resize', () => draw(latest))

function plot(figure, times, lines) {
	const box = figure.querySelector('.plot'), write = written[figure.dataset.chart]
	const svg = node('svg', { role: 'img' })
	box.replaceChildren(svg, ...(lines.length > 1 ? [legend(lines)] : []))
	const width = box.clientWidth, height = svg.clientHeight, first = times[0], last = times.at(-1)
	const clock = last - first > 12 * 3600e3 ? date : time
	const highest = Math.max(0, ...lines.flatMap(l => l.values))
	const most = figure.dataset.chart === 'lag' ? roundTime(highest) : ceiling(highest)
	const x = t => (t - first) / (last - first) * width
	const y = v => height - bottom - v / most * (height - top - bottom)
	svg.setAttribute('viewBox', `0 0 ${width} ${height}`)
	svg.append(node('path', { class: 'grid', d: `M0 ${y(0)}H${width}M0 ${y(most)}H${width}` }),
		text(0, y(most) - 3, write(most)), text(0, height - 3, clock(first)), text(width, height - 3, clock(last), 'end'))
	lines.forEach((l, i) => {
		const d = path(l.values, j => x(times[j]), y)
		if (lines.length === 1 && !l.values.includes(null)) svg.append(node('path', { class: 'area', d: area(l.values, j => x(times[j]), y) }))
		svg.append(node('path', { class: 'line l' + i % 4, d }))
	})
	const said = j => lines.filter(l => l.values[j] != null)
		.map(l => (lines.length > 1 ? l.name + ' ' : '') + write(l.values[j])).join(', ') || 'unknown'
	svg.setAttribute('aria-label', `${clock(first)} to ${clock(last)}; highest ${write(highest)}; now ${said(times.length - 1)}`)
	point(svg, times, x, width, j => `${clock(times[j])}: ${said(j)}`)
}

// point shows the values at the time under the pointer.
function point(svg, times, x, width, said) {
	const at = node('path', { class: 'at' }), label = text(width, 10, '', 'end')
	svg.append(at, label)
	svg.addEventListener('pointermove', e => {
		const t = (e.clientX - svg.getBoundingClientRect().left) / width
		const wanted = times[0] + t * (times.at(-1) - times[0])
		const j = times.reduce((best, v, i) => Math.abs(v - wanted) < Math.abs(times[best] - wanted) ? i : best, 0)
		at.setAttribute('d', `M${x(times[j])} ${top}V${svg.clientHeight - bottom}`)
		label.textContent = said(j)
	})
	svg.addEventListener('pointerleave', () => {
		at.removeAttribute('d')
		label.textContent = ''
	})
}

// path leaves gaps for unknown values. A value between two gaps becomes a short dash.
function path(values, x, y) {
	let d = '', open = false
	values.forEach((v, j) => {
		if (v !== null) d += `${open ? 'L' : 'M'}${x(j).toFixed(1)} ${y(v).toFixed(1)}${!open && values[j + 1] == null ? 'm-2 0h4' : ''}`
		open = v !== null
	})
	return d
}

function area(values, x, y) { return `${path(values, x, y)}L${x(values.length - 1)} ${y(0)}L${x(0)} ${y(0)}Z` }

// legend labels each line next to a sample of it.
function legend(lines) {
	const all = Object.assign(document.createElement('p'), { className: 'legend' })
	lines.forEach((l, i) => {
		const piece = node('svg', { viewBox: '0 0 22 8', 'aria-hidden': true })
		piece.append(node('path', { class: 'line l' + i % 4, d: 'M0 4H22' }))
		const name = document.createElement('span')
		name.append(piece, l.name)
		all.append(name)
	})
	return all
}

// ceiling rounds v up to a round number.
function ceiling(v) {
	if (v <= 0) return 1
	const unit = 10 ** Math.floor(Math.log10(v))
	return [1, 2, 5, 10].map(n => n * unit).find(n => n >= v)
}

// roundTime is ceiling for seconds, in the unit in which they are displayed.
function roundTime(v) {
	const unit = v <= 100 ? 1 : v <= 6000 ? 60 : 3600
	return ceiling(v / unit) * unit
}

function number(v) { return v >= 10 || v === Math.round(v) ? Math.round(v).toLocaleString() : v.toPrecision(2) }

function milliseconds(v) { return v < 1 ? number(v * 1000) + ' µs' : number(v) + ' ms' }

function time(unix) { return new Date(unix).toLocaleTimeString([], { timeStyle: 'short' }) }

function date(unix) { return new Date(unix).toLocaleDateString([], { dateStyle: 'medium' }) }

function text(x, y, content, anchor = 'start') {
	const t = node('text', { x, y, 'text-anchor': anchor })
	t.textContent = content
	return t
}

function node(name, attributes) {
	const n = document.createElementNS('http://www.w3.org/2000/svg', name)
	for (const [key, value] of Object.entries(attributes)) n.setAttribute(key, value)
	return n
}
