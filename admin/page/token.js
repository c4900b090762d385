// The admin token is stored for this tab only or, without session storage, for this page.

let token = ''
try { token = sessionStorage.getItem('zeoraid-token') ?? '' } catch {}

export function keepToken(text) {
	token = text
	try { sessionStorage.setItem('zeoraid-token', text) } catch {}
}

export function hasToken() { return token !== '' }

// authorization returns the header with the token. A header carries bytes, so the token is sent as UTF-8.
export function authorization() {
	return token ? { Authorization: 'Bearer ' + String.fromCharCode(...new TextEncoder().encode(token)) } : {}
}
