// Refreshes the page and wires up its buttons. The server renders the whole page, also for browsers
// without JavaScript. This script merges each new version into the DOM node by node, which preserves
// the focus, open details and the position of screen readers.
import { draw } from './charts.js'
import { watchButtons, renewQuestion } from './ask.js'
import { authorization, keepToken } from './token.js'

const calm = 3000, busy = 1000, patience = 10000, chartsEvery = 10000
const $ = selector => document.querySelector(selector)
let timer, asked = 0, drawn = 0, heard = new Date()
let refusal = '' // the server's answer to the last token

document.documentElement.classList.add('script')
watchButtons(look)
localize(document)
keepMirror()
look()
// A hidden page sends no requests. A laptop that wakes up refreshes at once.
document.addEventListener('visibilitychange', look)
addEventListener('pageshow', e => { if (e.persisted) look() })
addEventListener('online', look)
// The content security policy forbids submitting forms, so that nothing can send the token elsewhere.
document.addEventListener('submit', e => {
	if (!e.target.closest('main')) return
	e.preventDefault()
	const fields = new FormData(e.target)
	if (e.target.matches('.search')) {
		if (fields.get('since') || fields.get('until')) fields.set('zone', Intl.DateTimeFormat().resolvedOptions().timeZone) // that of the list
		location.search = new URLSearchParams([...fields].filter(([, value]) => value.trim()))
		return
	}
	keepToken(fields.get('key').trim())
	refusal = ''
	e.target.reset()
	look()
})

// keepMirror puts the mirror that the server has chosen into the URL, because a reload can change the default.
function keepMirror() {
	const url = new URL(location), mirror = new URL($('nav [aria-current]').href).searchParams.get('mirror')
	if (!mirror || url.searchParams.get('mirror')) return
	url.searchParams.set('mirror', mirror)
	history.replaceState(null, '', url)
}

// address returns the URL for a refresh. A search is not repeated: its results stay as they are.
function address() {
	const query = new URLSearchParams(location.search), results = $('[data-results]')
	query.delete('keep')
	if (results) query.set('keep', results.dataset.key)
	return `${location.pathname}?${query}`
}

async function look() {
	clearTimeout(timer)
	if (document.hidden) return
	const mine = ++asked
	let pause = calm
	try {
		const answer = await get(address())
		const page = new DOMParser().parseFromString(await answer.text(), 'text/html')
		if (mine !== asked) return // a newer request has superseded this one
		const main = page.querySelector('main[data-build]')
		if (!main) throw new Error('Another service is responding at this address.')
		if (main.dataset.build !== $('main').dataset.build && !$('dialog').open) return location.reload()
		localize(main)
		forgetRefusedToken(main.querySelector('.unlock .answer'))
		const place = document.activeElement.closest('main [tabindex]')
		renew($('main'), main)
		keepMirror()
		if (document.activeElement === document.body) place?.focus({ preventScroll: true })
		document.title = main.dataset.title
		$('link[rel=icon]').href = `page/${main.dataset.tone}.svg`
		renewQuestion()
		found()
		if ($('main progress')) pause = busy
		if ($('.plot') && (Date.now() - drawn >= chartsEvery || $('.plot:empty'))) {
			draw(await (await get('page/hour')).json())
			drawn = Date.now()
		}
	} catch (err) {
		if (mine !== asked) return
		lose(err)
	}
	clearTimeout(timer)
	timer = setTimeout(look, pause)
}

// forgetRefusedToken keeps the refreshes from sending a wrong token, which the server would log each time.
// The refusal stays on the page.
function forgetRefusedToken(answer) {
	if (!answer) return
	if (answer.textContent) keepToken('')
	refusal = answer.textContent || refusal
	answer.textContent = refusal
}

async function get(path) {
	const headers = $('.view') ? authorization() : {} // the overview needs no token, and a proxy may use that header
	const answer = await fetch(path, { cache: 'no-store', headers, signal: AbortSignal.timeout(patience) })
	if (!answer.ok) throw new Error(`HTTP status: ${answer.status} ${answer.statusText}.`)
	return answer
}

function found() {
	heard = new Date()
	$('#lost').hidden = true
	document.documentElement.classList.remove('lost')
	document.documentElement.classList.add('loaded')
}

function lose(err) {
	const why = err.name === 'Error' ? err.message : ''
	const text = `The status below is from ${clock(heard, true)}. This page reconnects automatically. ${why}`
	if ($('#lost .lead').textContent !== text) $('#lost .lead').textContent = text
	$('#lost').hidden = false
	document.documentElement.classList.add('lost')
	document.title = 'Not responding · ' + $('main').dataset.title
}

function clock(t, exact) { return t.toLocaleTimeString([], { timeStyle: exact ? 'medium' : 'short' }) }

// localize shows times in the local time zone, and omits the date for today.
function localize(root) {
	const today = new Date().toDateString()
	for (const e of root.querySelectorAll('time')) {
		const t = new Date(e.dateTime), exact = e.className === 'exact'
		e.title = t.toLocaleString([], { dateStyle: 'full', timeStyle: 'long' })
		e.textContent = t.toDateString() === today ? clock(t, exact) :
			t.toLocaleString([], {
				year: t.getFullYear() === new Date().getFullYear() ? undefined : 'numeric',
				day: 'numeric', month: 'short', hour: 'numeric', minute: '2-digit', second: exact ? '2-digit' : undefined,
			})
	}
}

// renew updates old to match now, except for elements that this script draws (data-own).
function renew(old, now) {
	if (old.nodeType !== Node.ELEMENT_NODE) {
		if (old.data !== now.data) old.data = now.data
		return
	}
	if (old.hasAttribute('data-own')) return
	for (const { name } of [...old.attributes]) {
		if (!now.hasAttribute(name) && name !== 'open') old.removeAttribute(name)
	}
	for (const { name, value } of now.attributes) {
		if (old.getAttribute(name) !== value) old.setAttribute(name, value)
	}
	let at = old.firstChild
	for (const next of [...now.childNodes]) {
		const same = match(at, next)
		if (!same) {
			old.insertBefore(next, at)
			continue
		}
		while (at !== same) at = drop(at)
		renew(same, next)
		at = same.nextSibling
	}
	while (at) at = drop(at)
}

// match returns the first node, starting at at, of which next is a newer version, if any.
function match(at, next) {
	for (; at; at = at.nextSibling) {
		if (at.nodeName === next.nodeName && at.dataset?.key === next.dataset?.key && at.dataset?.chart === next.dataset?.chart) return at
		if (!next.dataset?.key) break
	}
	return null
}

function drop(node) {
	const next = node.nextSibling
	node.remove()
	return next
}
