//go:build interop

package admin_test

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/storagetest"
)

// holdEnter holds the key down on a button, for longer than its question cannot be confirmed.
func (b *browser) holdEnter() {
	b.t.Helper()
	for i := range 6 {
		b.devtools("Input.dispatchKeyEvent", map[string]any{
			"type": "keyDown", "key": "Enter", "code": "Enter", "text": "\r", "windowsVirtualKeyCode": 13, "autoRepeat": i > 0,
		}, nil)
		b.await("!document.querySelector('dialog .do').disabled || window.sent")
	}
	b.devtools("Input.dispatchKeyEvent", map[string]any{"type": "keyUp", "key": "Enter", "code": "Enter", "windowsVirtualKeyCode": 13}, nil)
}

func pageNeedsDeliberateConfirmation(t *testing.T, b *browser) {
	const isAsking = "document.querySelector('dialog').open && !window.sent"
	s := newSite(t, admin.Config{}, "disk1", "disk2")
	start := func(op string) {
		b.open(s.address)
		b.await("document.querySelector('.loaded')")
		b.run(nil, `const send = window.fetch
			window.fetch = (path, options) => {
				window.sent ||= options.method === 'POST'
				return send(path, options)
			}
			document.querySelector('[data-op=' + arguments[0] + ']').focus()`, op)
	}
	start("disable")
	// One script has both taps, because a busy machine could take seconds between two commands.
	b.run(nil, "document.activeElement.click(); document.querySelector('dialog .do').click()")
	b.want(isAsking)

	start("disable")
	b.keys(enterKey)
	b.await("!document.querySelector('dialog .do').disabled")
	b.keys(enterKey)
	b.want(isAsking + " && document.activeElement.innerText === 'Cancel'")

	start("pack")
	b.holdEnter()
	b.want(isAsking + " && document.activeElement.name === 'days'")
}

func pageShowsOutageAfterScrolling(t *testing.T, b *browser) {
	s := newSite(t, admin.Config{}, "disk1", "disk2")
	b.setViewport(360, "light")
	b.open(s.address)
	b.await("document.querySelector('.loaded')")
	b.click("button", "Pack")
	s.end()
	b.click("dialog button", "Pack")
	b.awaitText("dialog .answer.bad", "does not repeat the request")
	b.click("dialog button", "Close")
	b.awaitText("#lost", "The server is not responding")
	b.run(nil, "document.querySelector('.copy:last-child').scrollIntoView({ block: 'center' })")
	b.want("scrollY > 0 && " + inView("#lost"))
	b.want(`getComputedStyle(document.querySelector('.state b'), '::before').content === '"was "'`)
	b.picture("lost-scrolled")
}

func pageDatesTransactions(t *testing.T, b *browser) {
	const shown = "document.querySelector('.top time').dateTime"
	m := describedMirror(t, "/first")
	_, address := serveMirrors(t, map[string]*raidstorage.Mirror{"main": m})
	b.open(address + "?view=transactions")
	b.awaitRefresh()
	b.run(nil, "window.listed = "+shown)
	if err := commitAs(t, m, "", "/second", 0, record("shop\nPage", 10)); err != nil {
		t.Fatal(err)
	}
	b.awaitRefresh()
	b.want(shown + " === window.listed && document.querySelectorAll('tbody tr').length === 1")
	b.click(".top a", "Refresh")
	b.awaitText("tbody", "/second")
}

// pageOutlivesRestart stops the server during a verification, whose result the page awaits.
func pageOutlivesRestart(t *testing.T, b *browser) {
	s := newSite(t, admin.Config{}, "disk1", "disk2")
	s.work(5)
	s.opened["disk2"].Inject(storagetest.Fault{Call: storagetest.CallNext, Kind: storagetest.Hang, After: 1, Times: 1})
	b.open(s.address)
	b.click("button", "Verify")
	b.click("dialog button", "Verify")
	b.await("document.querySelector('.task') && !document.querySelector('dialog').open")
	s.end()
	b.awaitText("#told.bad", "Verify: ")
	s.serve(strings.TrimPrefix(s.address, "http://"))
	b.awaitRefresh()
	b.want("!/context canceled|is shutting down|has restarted|will show/i.test(document.body.innerText)")
}

func pageOffersActionAgain(t *testing.T, b *browser) {
	const saysGone = "document.querySelector('dialog').innerText.includes('no longer available')"
	s := newSite(t, admin.Config{}, "disk1", "disk2")
	b.open(s.address)
	b.click("button", "Disable")
	if err := s.mirror.Disable(t.Context(), "disk2", ""); err != nil {
		t.Fatal(err)
	}
	b.awaitRefresh()
	b.await(saysGone + " && document.querySelector('dialog .do').disabled")
	b.checkLayouts("gone")
	if err := s.mirror.Recover(t.Context(), "disk2"); err != nil {
		t.Fatal(err)
	}
	b.await("!document.querySelector('dialog .do').disabled")
	b.want("!" + saysGone)
}

// pageWaitsForAbortedEstimate keeps the server from noticing an abort until the page has asked again.
func pageWaitsForAbortedEstimate(t *testing.T, b *browser) {
	s := newSite(t, admin.Config{}, "disk1")
	s.work(5)
	s.opened["disk1"].Inject(storagetest.Fault{Call: storagetest.CallEstimatePack, Kind: storagetest.Hang, Times: 1})
	b.open(s.address)
	b.run(nil, `const send = window.fetch
		window.fetch = (path, options) => send(path, { ...options, signal: undefined }).then(answer => {
			window.accepted ||= options.method === 'POST'
			return answer
		})`)
	b.click("button", "Pack")
	b.click("dialog button", "Estimate")
	b.await("window.accepted")
	b.setDays("0")
	b.click("dialog button", "Estimate")
	b.awaitText("dialog .answer", "Waiting for an earlier request")
	s.release("disk1")
	b.awaitText("dialog .answer.well", "Packing would remove")
	b.want("!document.querySelector('dialog .answer').innerText.includes('remove 0 old')")
}
