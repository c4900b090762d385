//go:build interop

package admin_test

import (
	"fmt"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/testkit/runzeofile"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// serveMirrors returns an admin server for the mirrors, and its URL.
func serveMirrors(t *testing.T, mirrors map[string]*raidstorage.Mirror) (*admin.Server, string) {
	control, err := admin.New(admin.Config{Mirrors: mirrors})
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(control.Handler())
	t.Cleanup(func() {
		control.Shutdown(t.Context())
		server.Close()
	})
	return control, server.URL
}

// describedMirror returns a mirror whose only transaction has a description.
func describedMirror(t *testing.T, description string) *raidstorage.Mirror {
	m := newSite(t, admin.Config{}, "first", "second").mirror
	if err := commitAs(t, m, "", description, 0, record("shop\nPage", 10)); err != nil {
		t.Fatal(err)
	}
	return m
}

// awaitRefresh has the page refresh, and waits until it shows the result.
func (b *browser) awaitRefresh() {
	b.t.Helper()
	b.run(nil, `document.documentElement.classList.remove('loaded')
		dispatchEvent(new Event('online'))`)
	b.await("document.querySelector('.loaded')")
}

// want fails the test unless an expression is true in the page now.
func (b *browser) want(expression string) {
	b.t.Helper()
	var seen struct {
		OK   bool
		Text string
	}
	if b.run(&seen, "return {ok: Boolean("+expression+"), text: document.body.innerText}"); !seen.OK {
		b.t.Errorf("%s is false; the page:\n%s", expression, seen.Text)
	}
}

func inView(selector string) string {
	return fmt.Sprintf("(({ top, bottom }) => top >= 0 && bottom <= innerHeight)(document.querySelector(%q).getBoundingClientRect())", selector)
}

// pageKeepsViewOnMirror adds a mirror whose name sorts first, which becomes the default.
func pageKeepsViewOnMirror(t *testing.T, b *browser) {
	main, archive := describedMirror(t, "/main/edit"), describedMirror(t, "/archive/edit")
	for _, view := range []string{"Transactions", "Verification", "Usage"} {
		control, address := serveMirrors(t, map[string]*raidstorage.Mirror{"main": main})
		b.open(address)
		b.click("nav a", view)
		b.await("document.querySelector('.loaded .view')")
		opening.Private[*admin.Server]().Control(control).SetOpen("archive", archive, nil, nil)
		b.awaitRefresh()
		b.want("document.querySelector('.choices [aria-current]').innerText === 'main'")
		b.want("[...document.querySelectorAll('nav a, tbody a')].every(a => a.search.includes('mirror=main'))")
		if view == "Transactions" {
			b.awaitText("tbody", "/main/edit")
			b.checkLayouts("mirrors-transactions")
		}
	}
}

func pageKeepsOrderOfMirrors(t *testing.T, b *browser) {
	const card = "[id=mirror-shop] [data-key='copy second']"
	main := describedMirror(t, "")
	_, address := serveMirrors(t, map[string]*raidstorage.Mirror{"main": main, "shop": describedMirror(t, "")})
	b.setViewport(1280, "light")
	b.open(address)
	b.awaitText("h1", "Healthy")
	b.run(nil, "document.querySelector(arguments[0]).scrollIntoView({ block: 'center' })", card)
	b.click(card+" button", "Disable")
	b.click("dialog button", "Disable")
	b.awaitText("#told", "Mirror shop: Disable: ")
	b.awaitText(card, "disabled")
	b.want(inView(card))
	b.want("document.querySelector('.mirror').id === 'mirror-main'")
	b.checkLayouts("mirrors")
	b.run(nil, "scrollTo(0, 0)")
	b.click("h1 a", "Mirror shop: Backend second is disabled")
	b.await(inView("[id=mirror-shop] .head"))

	if err := main.Disable(t.Context(), "first", ""); err != nil {
		t.Fatal(err)
	}
	b.awaitRefresh()
	b.awaitText("h1", "Mirror main: Backend first is disabled")
	b.awaitText(".summary .note a[href='#mirror-shop']", "Mirror shop: Backend second is disabled")
	b.click("nav a", "Clients")
	b.await("document.querySelector('.health').hash === '#mirror-main'")
}

func pageCountsBlobs(t *testing.T, b *browser) {
	const saving = "2.0 MB, including 2.0 MB of blobs; the disk gets 2.0 MB back only when the previous files are deleted"
	s := newSite(t, admin.Config{}, "disk1", "disk2")
	storagetest.Commit(t, s.mirror, map[storage.OID]string{0: storagetest.Pickled("root", 1)})
	var serial storage.TID
	for range 5 {
		serial = storagetest.Transact(t, s.mirror, storage.Meta{}, func(txn storage.Txn) error {
			blob := strings.NewReader(strings.Repeat("x", 500_000))
			return storage.StoreBlob(t.Context(), txn, 1, serial, []byte(record("ZODB.blob\nBlob", 0)), blob)
		})
	}
	b.open(s.address)
	b.click("button", "Pack")
	b.setDays("0")
	b.click("dialog button", "Estimate")
	b.awaitText("dialog .answer.well", saving)
	b.checkLayouts("estimate-blobs")
	b.click("dialog button", "Pack")
	b.awaitText(".news", saving)
}

func pageCountsBlobOfRunzeoOnce(t *testing.T, b *browser) {
	dir := t.TempDir()
	path, opts := filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "blobs")}
	runzeofile.Write(t, path, opts.BlobDir)
	backends := []raidstorage.Backend{filestorage.Backend("a", path, opts)}
	m, err := raidstorage.Open(t.Context(), raidstorage.Config{Membership: &raidstorage.MemoryRegister{}, Backends: backends})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.Close() })
	_, address := serveMirrors(t, map[string]*raidstorage.Mirror{"main": m})
	b.open(address + "?view=usage")
	b.click("button", "Scan")
	b.click("dialog button", "Scan")
	b.awaitText(".tiles", "A pack would free")
	b.want(`/A pack would free\s+10 KB/.test(document.querySelector('.tiles').innerText)`)
}

// pageDrawsChartsWithoutSeries has the page list percentiles that the series lack, as after the addition of a backend.
func pageDrawsChartsWithoutSeries(t *testing.T, b *browser) {
	s := newSite(t, admin.Config{}, "first", "second")
	b.open(s.address + "/")
	b.await("document.querySelector('[data-chart=percentiles] svg')")
	var labels []string
	b.run(&labels, `const redraw = async () => {
			const { draw } = await import('./page/charts.js')
			const mirrors = await (await fetch('page/hour')).json()
			mirrors.main.percentiles = {}
			draw(mirrors)
			return [...document.querySelectorAll('[data-chart=percentiles] [role=img]')].map(chart => chart.ariaLabel)
		}
		return redraw()`)
	if len(labels) == 0 {
		t.Error("the page has no charts of percentiles")
	}
	for _, label := range labels {
		if !strings.HasSuffix(label, "now unknown") {
			t.Errorf("a chart without values is labeled %q", label)
		}
	}
}
