//go:build interop

package admin_test

import (
	"net/http/httptest"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/server/process/autopack"
	"github.com/zeoraid/raidstorage/storagetest"
)

const enterKey = "\ue007"

// setDays replaces the number of days in the dialog.
func (b *browser) setDays(days string) {
	b.t.Helper()
	b.run(nil, "const days = document.querySelector('[name=days]'); days.focus(); days.select()")
	b.keys(days)
}

func (s *site) isPacked() bool { return s.mirror.Status().Membership.PackHorizon != 0 }

// pageContinuesAfterToken checks that Enter in the token's field continues the action that has asked for it.
func pageContinuesAfterToken(t *testing.T, b *browser) {
	const token, isAsking = "correct horse battery", "document.activeElement.name === 'token'"
	s := newSite(t, admin.Config{Token: token}, "disk1", "disk2")
	s.work(5)
	b.open(s.address)
	b.click("button", "Pack")
	b.setDays("0")
	b.click("dialog button", "Estimate")
	b.await(isAsking)
	b.keys("wrong" + enterKey)
	b.awaitText("dialog", "Invalid admin token.")
	b.keys(token + enterKey)
	b.await("document.querySelector('.answer.well') || !document.querySelector('dialog').open")
	if s.isPacked() {
		t.Fatal("the page has packed instead of estimating")
	}
	b.awaitText("dialog .answer.well", "Packing would remove")

	b.run(nil, "document.querySelector('[name=token]').value = 'wrong'")
	b.click("dialog button", "Pack")
	b.awaitText("dialog", "Invalid admin token.")
	b.awaitText("dialog .close", "Cancel")
	b.keys(token + enterKey)
	b.awaitText(".news", "Packed: the database shrank")
}

// pageDropsOutdatedEstimate checks that the dialog shows no estimate for another number of days than its field.
func pageDropsOutdatedEstimate(t *testing.T, b *browser) {
	const isReset = "document.querySelector('.answer').innerText === '' && !document.querySelector('dialog button:disabled')"
	s := newSite(t, admin.Config{}, "disk1")
	s.work(5)
	b.open(s.address)
	b.click("button", "Pack")
	b.click("dialog button", "Estimate")
	b.awaitText("dialog .answer.well", "remove 0 old revisions")
	b.setDays("0")
	b.await(isReset)

	// The days change while the request is on its way.
	b.run(nil, `const send = window.fetch
		window.fetch = (path, options) => {
			if (options?.method === 'POST') window.request = options.signal
			return send(path, options)
		}`)
	s.opened["disk1"].Inject(storagetest.Fault{Call: storagetest.CallEstimatePack, Kind: storagetest.Hang, Times: 1})
	b.click("dialog button", "Estimate")
	b.awaitText("dialog .answer", "Estimating")
	b.setDays("3")
	b.await("window.request.aborted && " + isReset)
	s.release("disk1")
}

// pageOffersCancelOnlyBeforeSending holds a request, which closing the dialog would not take back.
func pageOffersCancelOnlyBeforeSending(t *testing.T, b *browser) {
	s := newSite(t, admin.Config{}, "disk1", "disk2")
	s.work(5)
	b.open(s.address)
	b.click("button", "Pack")
	b.awaitText("dialog .close", "Cancel")
	b.run(nil, `const send = window.fetch, held = new Promise(release => { window.release = release })
		window.fetch = (path, options) => held.then(() => send(path, options))`)
	b.setDays("0" + enterKey)
	b.awaitText("dialog .answer", "Sending the request")
	var label string
	if b.run(&label, "return document.querySelector('dialog .close').innerText"); label != "Close" {
		t.Errorf("after the request, the dialog offers %q", label)
	}
	b.run(nil, "window.release()")
	b.awaitText(".news", "Packed: the database shrank")
}

// pageNamesMirrorAndRetention checks the questions of a server with two mirrors, one of which has a retention.
func pageNamesMirrorAndRetention(t *testing.T, b *browser) {
	main, shop := newSite(t, admin.Config{}, "disk1", "disk2").mirror, newSite(t, admin.Config{}, "disk1", "disk2").mirror
	scheduler, err := autopack.New(autopack.Config{Mirror: shop, Schedule: autopack.Schedule{Retention: 30*24*time.Hour + time.Hour}})
	if err != nil {
		t.Fatal(err)
	}
	defer scheduler.Close()
	control, err := admin.New(admin.Config{
		Mirrors:    map[string]*raidstorage.Mirror{"main": main, "shop": shop},
		Schedulers: map[string]*autopack.Scheduler{"shop": scheduler},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer control.Shutdown(t.Context())
	server := httptest.NewServer(control.Handler())
	defer server.Close()
	for _, c := range []struct{ view, mirror, button, question, days string }{
		{"overview", "shop", "Pack", "Mirror shop: Pack the database?", "31"},
		{"overview", "main", "Pack", "Mirror main: Pack the database?", "7"},
		{"overview", "shop", "Disable", "Mirror shop: Disable disk1?", "7"},
		{"verification", "shop", "Verify", "Mirror shop: Verify the backends?", "7"},
		{"usage", "shop", "Scan", "Mirror shop: Scan the database?", "7"},
	} {
		b.open(server.URL + "?view=" + c.view + "&mirror=" + c.mirror)
		b.click("button[data-mirror="+c.mirror+"]", c.button)
		var seen struct{ Question, Days string }
		b.run(&seen, "return {question: document.querySelector('#ask-title').innerText, days: document.querySelector('[name=days]').value}")
		if seen.Question != c.question || seen.Days != c.days {
			t.Errorf("the dialog has %+v, want %q and %s days", seen, c.question, c.days)
		}
	}
}
