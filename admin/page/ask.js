// The confirmation dialog: it describes an operation, requests it and shows the result.
import { authorization, hasToken, keepToken } from './token.js'

const $ = selector => document.querySelector(selector)
const dialog = $('#ask'), form = dialog.querySelector('form')
const part = selector => dialog.querySelector(selector)
const patience = 1500 // how long to wait for a rejection; later results appear on the page
const withProgress = ['pack', 'promote', 'recover', 'usage', 'verify'] // the dialog waits for all other operations
const longest = 10000 // how long the server may take to accept a request
const reading = 1000 // how long a destructive question cannot be confirmed, so that a double tap does not
const usualDays = 7 // proposed unless the mirror has a retention
const late = 'late' // the abort reason of a request that was not accepted in time
let button, asking = false, look
let place // the element that contains, or contained, the button
let fading
let unread = null // the timer during which the question cannot be confirmed
let edited = false // whether the user has changed a field of the question
let question = 0 // incremented each time the dialog opens
let counting = null // aborts the estimate or the search for a path that is in progress

// watchButtons opens the dialog for each operation button, and calls changed after an operation.
export function watchButtons(changed) {
	look = changed
	document.addEventListener('click', e => {
		const b = e.target.closest('main button[data-op]')
		if (b) open(b)
	})
	form.addEventListener('submit', e => {
		e.preventDefault()
		if (button.dataset.op === 'path') findPath()
		else if (asking) act()
	})
	part('.close').addEventListener('click', () => dialog.close())
	part('.do').addEventListener('click', () => enterEstimates(false))
	part('.estimate').addEventListener('click', e => {
		e.preventDefault() // it may be a submit button
		enterEstimates(true)
		estimate()
	})
	document.addEventListener('keydown', guardEnter)
	form.addEventListener('input', () => {
		edited = true
		allowConfirming()
	})
	form.elements.days.addEventListener('input', dropEstimate)
	dialog.addEventListener('close', () => {
		if (dialog.open) return // the event is queued, and a busy browser handles the next key or click first
		asking = false
		counting?.abort()
		if (!button.isConnected) place.focus({ preventScroll: true }) // the operation has removed the button
	})
}

// guardEnter keeps the key that has opened a question from confirming it. The focus starts in the first field,
// where Enter confirms a destructive question only after an edit.
function guardEnter(e) {
	if (e.key !== 'Enter') return
	if (e.repeat) {
		e.preventDefault()
	} else if (e.target.matches('dialog input') && 'grave' in button.dataset && !edited) {
		e.preventDefault()
		part('.close').focus()
	}
}

function allowConfirming() {
	clearTimeout(unread)
	unread = null
	renewQuestion()
}

// enterEstimates selects what Enter does in a field, so that it continues the action that has asked for the token.
// The browser clicks the form's first submit button.
function enterEstimates(yes) { part('.estimate').type = yes ? 'submit' : 'button' }

// dropEstimate removes or aborts an estimate, which was made for another number of days.
function dropEstimate() {
	if (!asking) return
	counting?.abort()
	counting = null
	tell('', '')
	part('.estimate').disabled = false
	renewQuestion()
}

// renewQuestion updates the open dialog after the page has changed.
export function renewQuestion() {
	if (!asking || button.dataset.op === 'path') return
	const now = [...document.querySelectorAll('main button[data-op]')].find(b => b.dataset.key === button.dataset.key)
	part('.do').disabled = !now || counting !== null || unread !== null
	part('.gone').hidden = Boolean(now)
	if (now) {
		button = now
		says(now)
	}
}

function open(b) {
	counting?.abort()
	counting = null
	clearTimeout(unread)
	unread = 'grave' in b.dataset ? setTimeout(allowConfirming, reading) : null
	edited = false
	button = b
	place = b.closest('[tabindex]')
	asking = true
	question++
	says(b)
	form.reset()
	form.elements.days.value = b.dataset.days ?? usualDays
	enterEstimates(false)
	for (const label of dialog.querySelectorAll('[data-field]')) {
		show(label, b.dataset.fields === label.dataset.field || label.dataset.field === 'token' && needsToken())
	}
	tell('', '')
	part('.gone').hidden = true
	part('.do').hidden = false
	part('.do').disabled = unread !== null
	part('.do').textContent = b.dataset.op === 'path' ? 'Find' : b.textContent
	part('.estimate').hidden = b.dataset.op !== 'pack'
	part('.estimate').disabled = false
	part('.close').textContent = 'Cancel'
	dialog.showModal()
	if (!part('[data-field]:not([hidden])')) part('grave' in b.dataset ? '.close' : '.do').focus()
	if (b.dataset.op === 'path' && b.dataset.body && !needsToken()) findPath()
}

function show(label, yes) {
	label.hidden = !yes
	label.querySelector('input').disabled = !yes // exempt hidden fields from validation
}

function says(b) {
	part('#ask-title').textContent = b.dataset.prefix + b.dataset.ask
	paragraphs(part('.says'), b.dataset.says.split('\n'))
}

function paragraphs(into, texts) {
	texts = texts.filter(Boolean)
	if ([...into.children].map(p => p.textContent).join('\n') === texts.join('\n')) return // a screen reader would repeat it
	into.replaceChildren(...texts.map(text => Object.assign(document.createElement('p'), { textContent: text })))
}

function tell(tone, ...texts) {
	part('.answer').className = 'answer ' + tone
	paragraphs(part('.answer'), texts)
}

function needsToken() { return $('main').dataset.acts === 'token' && !hasToken() }

async function act() {
	const { op, mirror, copy, fields, route, prefix } = button.dataset
	const name = prefix + button.textContent, input = form.elements
	const body = JSON.parse(button.dataset.body ?? '{}')
	if (copy) body.backend = decodeURIComponent(copy)
	if (fields === 'reason' && input.reason.value.trim()) body.reason = input.reason.value.trim()
	if (fields === 'days') body.days = input.days.valueAsNumber
	if (fields === 'blobs') body.blobs = input.blobs.checked
	if (!input.token.disabled) keepToken(input.token.value.trim())
	const asked = question, isOpen = () => dialog.open && asked === question
	asking = false
	part('.do').disabled = part('.estimate').disabled = true
	part('.close').textContent = 'Close' // a request that was sent cannot be canceled
	tell('', 'Sending the request…')
	const order = new AbortController()
	let answer
	await new Promise(taken => {
		answer = ask(route ?? `mirrors/${mirror}/${op}`, body, order, taken)
		answer.then(taken)
	})
	let first = await Promise.race([answer, new Promise(done => setTimeout(done, patience))])
	if (!first && !withProgress.includes(op)) {
		if (isOpen()) tell('', 'Not done yet: the server is waiting, usually for a commit in progress.', 'Closing this dialog does not cancel the request.')
		first = await answer
	}
	// An open response holds one of the few connections that a browser allows per server, and would delay
	// later requests. Only a verification keeps it, because the events lack the advice on its findings.
	const goesOn = first ? first.goes_on : op !== 'verify'
	if (goesOn) order.abort()
	const refreshed = look()
	const open = isOpen()
	if (first?.status === 401 && open) return askToken()
	if (first?.failure && open) {
		part('.do').hidden = part('.estimate').hidden = true
		part('.close').focus()
		return tell('bad', first.failure.text, first.failure.hint)
	}
	if (open) {
		dialog.close()
		if (!first || goesOn) refreshed.then(showProgress)
	}
	if (goesOn) return // the page shows the progress and the result
	const end = await answer
	const text = end.freed_bytes === undefined ? end.text : `the database shrank by ${saving(end.freed_bytes, end.freed_blob_bytes, end.retained_bytes)}`
	notice(end.failure ? 'bad' : '', [`${name}: ${text}.`, advice(end)].filter(Boolean).join(' '))
	look()
}

// showProgress scrolls to the running operations, which can be far above their buttons.
function showProgress() {
	const bars = place.querySelectorAll('progress')
	bars[bars.length - 1]?.scrollIntoView({ block: 'center' })
}

// advice returns the warnings and the hint of an operation's last message.
function advice(end) {
	return [...(end.warnings ?? []).map(text => `Warning: ${text}.`), end.failure?.hint ?? end.hint].filter(Boolean).join(' ')
}

// query sends a request that changes nothing, and returns its result. It returns nothing if the dialog
// was closed or shows a failure.
async function query(op, body, waiting) {
	if (!form.reportValidity()) return
	const { token } = form.elements
	if (!token.disabled) keepToken(token.value.trim())
	const mine = counting = new AbortController()
	part('.do').disabled = part('.estimate').disabled = true
	const end = await askInTurn(`mirrors/${button.dataset.mirror}/${op}`, body, mine, waiting)
	if (counting === mine) counting = null
	if (mine.signal.aborted && mine.signal.reason !== late) return
	part('.do').disabled = part('.estimate').disabled = false
	renewQuestion()
	if (end.status === 401) return askToken()
	if (end.failure) return tell('bad', end.failure.text, end.failure.hint)
	return end
}

// askInTurn repeats a query while the server runs another of its kind. That is usually one that this page has
// aborted, and that has not stopped yet.
async function askInTurn(path, body, order, waiting) {
	tell('', waiting)
	for (let pause = 250; ; pause = Math.min(2 * pause, longest)) {
		const end = await ask(path, body, order, status => { if (status === 200) tell('', waiting) })
		if (end.status !== 409) return end
		tell('', 'Waiting for an earlier request to end.')
		await new Promise(done => setTimeout(done, pause))
	}
}

// findPath shows the steps from the root to an object.
async function findPath() {
	const oid = button.dataset.body ? JSON.parse(button.dataset.body).oid : form.elements.oid.value
	const end = await query('path', { oid: oid.trim().replace(/^0x/i, '') }, 'Searching. This may take several minutes.')
	if (!end) return
	const { state, steps, omitted, referrer, error } = end.path
	const hex = oid => `0x${oid.replace(/^0+(?=.)/, '')}`
	tell('', {
		live: 'The object is in use.',
		garbage: 'The object is garbage: it cannot be reached from the root.',
		missing: steps.length ? 'The object does not exist, so the last reference dangles.' : 'The object does not exist.',
		unknown: `No path was found, but ${error ?? 'some records cannot be parsed'}.`,
	}[state] + (referrer ? ` The path comes from object ${hex(referrer.oid)} of storage ${referrer.storage}, which refers to the database ${referrer.database}.` : '') +
		(omitted ? ` ${omitted} steps in the middle are omitted.` : ''))
	const element = (name, ...children) => {
		const e = document.createElement(name)
		e.append(...children)
		return e
	}
	const list = element('ol', ...steps.map((s, i) => element('li', element('b', s.name || (i || referrer ? '(unnamed)' : 'root')),
		element('small', `${s.class || 'missing'} · ${hex(s.oid)}`))))
	list.className = 'steps'
	part('.answer').append(list)
	part('.do').hidden = 'body' in button.dataset
	part('.close').textContent = 'Close'
	part('.close').focus()
}

// estimate shows what a pack would remove. The server does not pack in the meantime.
async function estimate() {
	const end = await query('pack', { days: form.elements.days.valueAsNumber, dry_run: true }, 'Estimating. This may take several minutes and changes no data.')
	if (!end) return
	const { revisions, objects, bytes, blob_bytes, retained_bytes, kept, unreadable } = end.estimate
	const spared = unreadable ? ` The references of storage ${unreadable} cannot be read, so no garbage would be removed.`
		: Object.entries(kept ?? {}).map(([name, n]) => ` Objects kept for storage ${name}: ${n.toLocaleString()}.`).join('')
	tell('well', `Packing would remove ${revisions.toLocaleString()} old revisions and ${objects.toLocaleString()} unreferenced objects, and shrink the database by ${saving(bytes, blob_bytes, retained_bytes)}.${spared}`, advice(end))
}

// saving describes what a pack removes, as present.PackSaving does on the server.
function saving(data, blobs = 0, retained = 0) {
	return size(data + blobs) + (blobs ? `, including ${size(blobs)} of blobs` : '') +
		(retained ? `; the disk gets ${size(retained)} back only when the previous files are deleted, at the latest by the next pack` : '')
}

export function size(n) {
	const units = ['bytes', 'KB', 'MB', 'GB', 'TB']
	let i = 0
	for (; n >= 999.5 && i < units.length - 1; i++) n /= 1000
	return `${i && n < 9.95 ? n.toFixed(1) : Math.round(n)} ${units[i]}`
}

function askToken() {
	keepToken('')
	const field = part('[data-field=token]')
	show(field, true)
	field.querySelector('input').value = ''
	field.querySelector('input').focus()
	asking = true
	part('.do').disabled = part('.estimate').disabled = false
	part('.close').textContent = 'Cancel'
	tell('bad', 'Invalid admin token.')
}

// ask sends a request and returns the last line of the response. It calls taken with the status at the first line.
// It aborts a request that is not accepted soon: a browser with too many open requests would queue
// it, and might send it hours later.
async function ask(path, body, order, taken) {
	const timer = setTimeout(() => order.abort(late), longest)
	const failed = (text, hint) => ({ text, failure: { text, hint } })
	const check = 'This page does not repeat the request. Check the status before you retry.'
	let accepted = false
	try {
		const end = await send(path, body, order.signal, status => {
			clearTimeout(timer)
			accepted = status === 200
			taken(status)
		})
		// The server's own text is about the present, and this one may stay on the page after a restart.
		return end.failure?.kind === 'closed' ? failed('the server canceled the operation, as it does when it shuts down', check) : end
	} catch {
		clearTimeout(timer)
		if (order.signal.reason === late) {
			return failed(`the server did not respond within ${longest / 1000} seconds, so the request was canceled`,
				'It may have received the request, so check the status. Close other tabs that show this page before you retry.')
		}
		return failed(accepted ? 'the connection was lost before the result arrived' : 'the server did not answer the request', check)
	}
}

async function send(path, body, signal, taken) {
	const headers = { 'Content-Type': 'application/json', ...authorization() }
	const answer = await fetch(path, { method: 'POST', headers, body: JSON.stringify(body), signal })
	const lines = answer.body.pipeThrough(new TextDecoderStream()).getReader()
	let rest = '', last = null
	for (let first = true; ; first = false) {
		const { value, done } = await lines.read()
		if (first) taken(answer.status)
		rest += value ?? ''
		const all = rest.split('\n')
		rest = all.pop()
		for (const line of all) {
			last = JSON.parse(line)
		}
		if (done) break
	}
	if (last?.type !== 'end') throw new Error('no end')
	return { ...last, status: answer.status }
}

// notice shows the result of an operation. Success messages fade, because they may soon be outdated
// and the list of recent events has them too.
function notice(tone, text) {
	clearTimeout(fading)
	if (!tone) fading = setTimeout(() => { $('#told').hidden = true }, 15000)
	const close = Object.assign(document.createElement('button'), { textContent: 'OK', type: 'button' })
	close.addEventListener('click', () => { $('#told').hidden = true })
	$('#told').className = tone
	$('#told').replaceChildren(text, close)
	$('#told').hidden = false
}
