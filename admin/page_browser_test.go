//go:build interop

package admin_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/monitor"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// heldTimeout replaces the timeouts of calls that a test blocks while the browser works, which may
// take minutes on a busy machine.
const heldTimeout = time.Hour

// site is a mirror of files, with an admin server that can be stopped and restarted on the same
// port.
type site struct {
	t       *testing.T
	cfg     admin.Config
	mirror  *raidstorage.Mirror
	zeo     *zeoserver.Server
	address string // http://HOST:PORT
	end     func() // stops the admin server

	mu     sync.Mutex // guards the fields below
	opened map[string]*storagetest.FaultyStorage
	gone   map[string]error // the errors of backends that cannot be opened
	next   []storagetest.Fault
}

func newSite(t *testing.T, cfg admin.Config, names ...string) *site {
	t.Helper()
	s := &site{t: t, cfg: cfg, opened: map[string]*storagetest.FaultyStorage{}, gone: map[string]error{}}
	dir := t.TempDir()
	mirror := raidstorage.Config{StateDir: filepath.Join(dir, "state"), AutoRecover: raidstorage.AutoRecoverOff,
		Timeouts: raidstorage.Timeouts{Vote: heldTimeout, Finish: heldTimeout, Read: heldTimeout}}
	for _, name := range names {
		path := filepath.Join(dir, name, "Data.fs")
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		mirror.Backends = append(mirror.Backends, raidstorage.Backend{Name: name, Place: "/mnt/" + name + "/Data.fs", Open: func(ctx context.Context) (raidstorage.Storage, error) {
			return s.open(ctx, name, path)
		}})
	}
	var err error
	if s.mirror, err = raidstorage.Open(t.Context(), mirror); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		s.mu.Lock()
		for _, f := range s.opened {
			f.Release()
		}
		s.mu.Unlock()
		if err := s.mirror.Close(); err != nil {
			t.Error(err)
		}
	})
	mon, err := monitor.New(monitor.Config{Mirror: s.mirror})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { mon.Close() })
	clients, err := zeoserver.New(zeoserver.Config{Storages: map[string]raidstorage.Storage{"main": s.mirror}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { clients.Close() })
	s.cfg.Mirrors, s.cfg.Server = map[string]*raidstorage.Mirror{"main": s.mirror}, clients.Status
	s.zeo, s.cfg.ZEO = clients, clients
	if cfg.StateDirs != nil {
		s.cfg.Schedulers = schedulePacks(t, s.mirror)
	}
	s.cfg.Monitors = map[string]*monitor.Monitor{"main": mon}
	s.serve("127.0.0.1:0")
	return s
}

func (s *site) open(ctx context.Context, name, path string) (raidstorage.Storage, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.gone[name]; err != nil {
		return nil, err
	}
	store, err := filestorage.Open(ctx, path, filestorage.Options{BlobDir: filepath.Join(filepath.Dir(path), "blobs")})
	if err != nil {
		return nil, err
	}
	f := storagetest.Faulty(store)
	f.Inject(s.next...)
	s.opened[name] = f
	return f, nil
}

// serve starts the admin server, which runs until s.end is called.
func (s *site) serve(address string) {
	s.t.Helper()
	l, err := net.Listen("tcp", address)
	if err != nil {
		s.t.Fatal(err)
	}
	control, err := admin.New(s.cfg)
	if err != nil {
		s.t.Fatal(err)
	}
	control.SetSampling(50 * time.Millisecond)
	if term := control; s.cfg.Cluster != nil {
		s.t.Cleanup(func() { term.Shutdown(context.Background()) })
		if control, err = admin.New(admin.Config{Cluster: s.cfg.Cluster, Token: s.cfg.Token, StateDirs: s.cfg.StateDirs}); err != nil {
			s.t.Fatal(err)
		}
		control.Lead(term)
	}
	served := make(chan error, 1)
	go func() { served <- control.Serve(l) }()
	s.address = "http://" + l.Addr().String()
	s.end = sync.OnceFunc(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
		defer cancel()
		if err := errors.Join(control.Shutdown(ctx), <-served); err != nil {
			s.t.Errorf("shutting down the admin API: %v", err)
		}
	})
	s.t.Cleanup(func() { s.end() })
}

// lose makes a backend's disk fail with the given reason.
func (s *site) lose(name, reason string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.gone[name] = errors.New(reason)
	s.opened[name].Inject(storagetest.Fault{Err: errors.New(reason)})
}

// back restores a backend's disk, and injects next into the storages that are opened afterwards.
func (s *site) back(name string, next ...storagetest.Fault) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.gone, name)
	s.next = next
}

func (s *site) release(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.opened[name].Clear() // the call may not have started yet
	s.opened[name].Release()
}

// work commits for a while, at a varying rate.
func (s *site) work(n int) {
	s.t.Helper()
	ticker := time.NewTicker(5 * time.Millisecond)
	defer ticker.Stop()
	for i := range n {
		for range 1 + int(2+2*math.Sin(float64(i)/40)) {
			storagetest.Commit(s.t, s.mirror, map[raidstorage.OID]string{raidstorage.OID(i % 50): storagetest.Pickled(strings.Repeat("text", 1000))})
			if _, err := s.mirror.LoadBefore(s.t.Context(), raidstorage.OID(i%50), raidstorage.MaxTID); err != nil {
				s.t.Fatal(err)
			}
		}
		<-ticker.C
	}
}

// wantReadable fails the test where the page is wider than the window, a label is wider than its button,
// or the contrast of a text is below that of WCAG's level AA.
func (b *browser) wantReadable() {
	b.t.Helper()
	var faults []string
	b.run(&faults, `
		const faults = []
		const wide = document.documentElement.scrollWidth - innerWidth
		if (wide > 0) faults.push('it is ' + wide + ' pixels wider than the window')
		for (const e of document.querySelectorAll('main button, dialog button')) {
			const text = document.createRange(), box = e.getBoundingClientRect(), padding = parseFloat(getComputedStyle(e).paddingRight)
			text.selectNodeContents(e)
			if (e.checkVisibility() && text.getBoundingClientRect().right > box.right - padding + 1) faults.push('it spills out of its button: ' + e.innerText)
		}
		const canvas = new OffscreenCanvas(1, 1).getContext('2d', { willReadFrequently: true })
		const rgba = color => {
			canvas.clearRect(0, 0, 1, 1)
			canvas.fillStyle = color
			canvas.fillRect(0, 0, 1, 1)
			return canvas.getImageData(0, 0, 1, 1).data
		}
		const light = c => [...c].slice(0, 3).map(v => v / 255).map(v => v <= .04045 ? v / 12.92 : ((v + .055) / 1.055) ** 2.4)
			.reduce((sum, v, i) => sum + v * [.2126, .7152, .0722][i], 0)
		const behind = e => {
			for (; e; e = e.parentElement) {
				const c = rgba(getComputedStyle(e).backgroundColor)
				if (c[3] === 255) return c
			}
			return rgba('white')
		}
		const texts = document.createTreeWalker(document.querySelector('dialog[open]') ?? document.body, NodeFilter.SHOW_TEXT)
		let n = 0
		for (let t; t = texts.nextNode();) {
			const e = t.parentElement, style = getComputedStyle(e)
			if (!t.data.trim() || !e.checkVisibility() || e.closest(':disabled, script, noscript, style')) continue
			n++
			const pair = [light(rgba(e.closest('svg') ? style.fill : style.color)), light(behind(e))].sort((a, b) => b - a)
			const ratio = (pair[0] + .05) / (pair[1] + .05), size = parseFloat(style.fontSize)
			if (ratio < (size >= 24 || size >= 18.66 && style.fontWeight >= 700 ? 3 : 4.5)) faults.push(ratio.toFixed(2) + ': ' + t.data.trim())
		}
		if (n < 5) faults.push('there is hardly any text')
		return faults`)
	for _, fault := range faults {
		b.t.Errorf("not readable: %s", fault)
	}
}

// checkLayouts checks the page at phone width in dark mode and at desktop width in light mode, and takes
// screenshots.
func (b *browser) checkLayouts(name string) {
	b.t.Helper()
	for _, v := range []struct {
		width  int
		scheme string
	}{{360, "dark"}, {1280, "light"}} {
		b.setViewport(v.width, v.scheme)
		b.wantReadable()
		b.picture(fmt.Sprintf("%s-%d-%s", name, v.width, v.scheme))
	}
}

// TestPageInABrowser uses the status page as an operator does. To keep screenshots, name a
// directory for them:
//
//	RAIDSTORAGE_SCREENSHOTS=$PWD/pictures go test -count=1 -tags interop -run TestPageInABrowser ./admin
func TestPageInABrowser(t *testing.T) {
	b := newBrowser(t)
	for name, test := range map[string]func(*testing.T, *browser){
		"repairs a mirror":                     pageRepairsMirror,
		"packs and verifies":                   pagePacks,
		"works with the keyboard alone":        pageByKeyboard,
		"reports a lost server and reconnects": pageLosesServer,
		"asks for the token once":              pageAsksForToken,
		"continues the action after the token": pageContinuesAfterToken,
		"drops an outdated estimate":           pageDropsOutdatedEstimate,
		"offers Cancel only while it cancels":  pageOffersCancelOnlyBeforeSending,
		"names the mirror and its retention":   pageNamesMirrorAndRetention,
		"works without JavaScript":             pageWithoutScript,
		"cancels queued commands":              pageCancelsQueuedCommands,
		"shows the sources of load and growth": consoleFindsCulprits,
		"is truthful over HTTP":                pageIsTruthfulOverHTTP,
		"is truthful over HTTPS":               pageIsTruthfulOverHTTPS,
		"is truthful behind a reverse proxy":   pageIsTruthfulBehindProxy,
		"keeps a view on its mirror":           pageKeepsViewOnMirror,
		"draws charts that have no series":     pageDrawsChartsWithoutSeries,
		"keeps the order of the mirrors":       pageKeepsOrderOfMirrors,
		"counts the blobs of a pack":           pageCountsBlobs,
		"counts a blob of runzeo once":         pageCountsBlobOfRunzeoOnce,
		"needs a deliberate confirmation":      pageNeedsDeliberateConfirmation,
		"shows an outage after scrolling":      pageShowsOutageAfterScrolling,
		"dates the list of transactions":       pageDatesTransactions,
		"keeps no message beyond a restart":    pageOutlivesRestart,
		"offers an action that has returned":   pageOffersActionAgain,
		"waits for its own aborted estimate":   pageWaitsForAbortedEstimate,
	} {
		t.Run(name, func(t *testing.T) { test(t, b.forTest(t)) })
	}
}

// pageRepairsMirror drives a mirror through its states, and repairs it from the page.
func pageRepairsMirror(t *testing.T, b *browser) {
	s := newSite(t, admin.Config{}, "disk1", "disk2")
	b.open(s.address)
	s.work(300)
	b.awaitText("h1", "Healthy")
	b.await("document.querySelectorAll('.plot > svg').length === 12") // with those of the percentiles
	b.checkLayouts("well")

	s.lose("disk2", "read /mnt/disk2/Data.fs: input/output error")
	s.work(100)
	b.awaitText("h1", "disk2 is down")
	b.awaitText(".copy.bad", "read /mnt/disk2/Data.fs: input/output error")
	b.checkLayouts("missing")

	b.click("button", "Recover")
	b.click("dialog button", "Recover")
	b.awaitText("dialog .answer.bad", "input/output error")
	b.checkLayouts("refused")
	b.keys("\ue007") // Close has the focus
	b.await("!document.querySelector('dialog').open")

	s.back("disk2", storagetest.Fault{Call: storagetest.CallRestore, Kind: storagetest.Hang, After: 200, Times: 1})
	b.click("button", "Recover")
	b.checkLayouts("question")
	b.click("dialog button", "Recover")
	b.awaitText("h1", "disk2 is resyncing")
	b.await("document.querySelector('.copy progress').position > .3 && !document.querySelector('dialog').open")
	b.checkLayouts("recovering")
	s.release("disk2")
	b.awaitText(".news", "disk2 has recovered")
	b.awaitText("h1", "Healthy")

	s.lose("disk1", "no such device")
	s.lose("disk2", "no such device")
	if _, err := s.mirror.LoadBefore(t.Context(), 0, raidstorage.MaxTID); err == nil {
		t.Error("a mirror without disks can be read")
	}
	b.awaitText("h1", "Commits are failing")
	b.checkLayouts("stopped")
	b.wantQuiet(s.address)
}

// pagePacks starts a pack and a verification from the page, and follows them.
func pagePacks(t *testing.T, b *browser) {
	s := newSite(t, admin.Config{StateDirs: map[string]string{}}, "disk1", "disk2", "disk3") // with a pack schedule
	s.work(20)
	held := s.opened["disk2"]
	b.open(s.address)
	b.click("button", "Pack")
	b.awaitText("dialog", "Pack the database?")
	b.awaitText("dialog", "shorter than 24 h goes beyond")
	b.run(nil, "document.querySelector('[name=days]').select()")
	b.keys("0")
	b.click("dialog button", "Estimate")
	b.awaitText("dialog .answer.well", "old revisions")
	b.awaitText("dialog .answer.well", "Warning: the pack goes beyond pack-retention")
	b.checkLayouts("estimate")
	held.Inject(storagetest.Fault{Call: storagetest.CallStagePack, Kind: storagetest.Hang, Times: 1})
	b.click("dialog button", "Pack")
	b.awaitText(".task", "Packing")
	b.await("!document.querySelector('dialog').open")
	b.checkLayouts("packing")
	held.Clear()
	held.Release()
	b.awaitText(".news", "Packed: the database shrank")

	held.Inject(storagetest.Fault{Call: storagetest.CallNext, Kind: storagetest.Hang, After: 1, Times: 1})
	b.click("button", "Verify")
	b.click("dialog button", "Verify")
	b.awaitText(".task", "Verifying")
	b.await("!document.querySelector('dialog').open")
	b.awaitText(".care button", "Stop the verification")
	b.checkLayouts("verifying")
	held.Clear()
	held.Release()
	b.awaitText("#told", "the backends are identical")
	b.awaitText(".news", "Verified: ")
	b.wantQuiet(s.address)
}

// pageByKeyboard checks that nothing needs a mouse, and that canceling a dialog restores the focus.
func pageByKeyboard(t *testing.T, b *browser) {
	s := newSite(t, admin.Config{}, "disk1", "disk2")
	const tab, enter, escape = "\ue004", "\ue007", "\ue00c"
	b.open(s.address)
	b.await("document.querySelector('.script main')")
	for range 20 {
		var there bool
		b.keys(tab)
		if b.run(&there, "return document.activeElement.innerText === 'Disable'"); there {
			break
		}
	}
	b.await("document.activeElement.matches('button:focus-visible') && getComputedStyle(document.activeElement).outlineStyle === 'solid'")
	b.checkLayouts("focus")
	b.keys(enter)
	b.awaitText("dialog", "Disable disk1?")
	b.awaitText("dialog", "disk2 will be the only in-sync backend")
	b.checkLayouts("disable")
	b.keys(escape)
	b.await("!document.querySelector('dialog').open && document.activeElement.innerText === 'Disable'")
	b.keys(enter)
	b.await("document.activeElement.name === 'reason'")
	// A busy browser opens the dialog again before it delivers the event of the closing.
	b.run(nil, `const dialog = document.querySelector('dialog')
		dialog.addEventListener('close', () => { window.delivered = true })
		dialog.close()
		document.activeElement.click()`)
	b.await("window.delivered && document.activeElement.name === 'reason'")
	b.keys("another <b>disk</b>" + enter)
	b.awaitText("h1", "disk1 is disabled")
	b.awaitText(".copy.warn", "another <b>disk</b>")
	b.await("!document.querySelector('dialog').open && document.activeElement.matches('.copy.warn')")
	b.wantQuiet(s.address)
}

// pageLosesServer checks that the page reports a lost server, and reconnects automatically.
func pageLosesServer(t *testing.T, b *browser) {
	s := newSite(t, admin.Config{}, "disk1", "disk2")
	b.open(s.address)
	b.await("document.querySelector('.script main')")
	b.run(nil, "window.same = true")
	s.end()
	b.awaitText("#lost", "The server is not responding")
	b.checkLayouts("lost")
	s.serve(strings.TrimPrefix(s.address, "http://"))
	b.await("document.querySelector('#lost').hidden && window.same")
	b.awaitText("h1", "Healthy")
}

// pageWithoutScript checks that the page shows the status and refreshes without JavaScript, and has
// no dead buttons.
func pageWithoutScript(t *testing.T, b *browser) {
	s := newSite(t, admin.Config{}, "disk1", "disk2")
	b.devtools("Emulation.setScriptExecutionDisabled", map[string]any{"value": true}, nil)
	defer b.devtools("Emulation.setScriptExecutionDisabled", map[string]any{"value": false}, nil)
	s.lose("disk2", "no such device")
	s.work(20)
	b.open(s.address)
	var seen struct{ Text, Refresh string }
	b.run(&seen, `return {text: document.body.innerText, refresh: document.querySelector('meta[http-equiv=refresh]').content}`)
	for _, want := range []string{"disk2 is down", "no such device", "Commits per second", "Recent events", "The buttons need JavaScript"} {
		if !strings.Contains(seen.Text, want) {
			t.Errorf("the page lacks %q", want)
		}
	}
	if strings.Contains(seen.Text, "Disable") || seen.Refresh != "10" {
		t.Errorf("refresh %q, and\n%s", seen.Refresh, seen.Text)
	}
	b.checkLayouts("without-script")
}

// pageAsksForToken checks that the page asks for the token once, and again after a wrong one.
// Backend names must be escaped, and passed on exactly.
func pageAsksForToken(t *testing.T, b *browser) {
	s := newSite(t, admin.Config{Token: "correct horse battery"}, `it's "<b>1</b>" & 100%`, "disk2")
	b.open(s.address)
	b.click("button", "Disable")
	b.await("document.querySelector('[name=token]').checkVisibility()")
	b.run(nil, "document.querySelector('[name=token]').focus()")
	b.keys("wrong\ue007")
	b.awaitText("dialog", "Invalid admin token.")
	b.checkLayouts("token")
	b.keys("correct horse battery\ue007")
	b.awaitText("h1", `it's "<b>1</b>" & 100% is disabled`)
	b.await("!document.querySelector('dialog').open")
	b.click("button", "Recover")
	b.await("!document.querySelector('[name=token]').checkVisibility()")
	b.click("dialog button", "Recover")
	b.awaitText("h1", "Healthy")
}

// pageCancelsQueuedCommands checks that the page cancels a command that the browser has queued behind too
// many open requests. Otherwise it would run long after the operator has forgotten it.
func pageCancelsQueuedCommands(t *testing.T, b *browser) {
	s := newSite(t, admin.Config{}, "disk1", "disk2")
	s.lose("disk2", "no such device")
	s.work(20)
	s.back("disk2", storagetest.Fault{Call: storagetest.CallRestore, Kind: storagetest.Hang, Times: 1})
	b.open(s.address)
	b.awaitText("h1", "disk2 is down")
	b.run(nil, `
		const follow = () => fetch('mirrors/main/recover', {
			method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify({ backend: 'disk2', wait: true }),
		})
		return Promise.all([1, 2, 3, 4, 5, 6].map(follow)).then(() => null)`)
	b.click("button", "Pack")
	b.click("dialog button", "Pack")
	b.awaitText("dialog .answer.bad", "the request was canceled")
	s.release("disk2")
	b.keys("\ue007") // Close has the focus
	b.awaitText("h1", "Healthy")
	if horizon := s.mirror.Status().Membership.PackHorizon; horizon != 0 {
		t.Errorf("the canceled pack ran, and moved the pack horizon to %v", horizon)
	}
}
