//go:build interop

package admin_test

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

const visitToken = "correct horse battery"

// visit is a browser on the page of a site that has a token.
type visit struct {
	*browser
	site *site
	page string // the URL, as the browser reaches it
}

func pageIsTruthfulOverHTTP(t *testing.T, b *browser) {
	s := newSite(t, admin.Config{Token: visitToken}, "disk1", "disk2")
	visit{b, s, s.address + "/"}.checkAll()
}

func pageIsTruthfulOverHTTPS(t *testing.T, b *browser) {
	certificate, _ := testutil.LoopbackCertificate(t)
	s := newSite(t, admin.Config{Token: visitToken, TLS: &tls.Config{Certificates: []tls.Certificate{certificate}}}, "disk1", "disk2")
	visit{b, s, strings.Replace(s.address, "http:", "https:", 1) + "/"}.checkAll()
}

// pageIsTruthfulBehindProxy uses a proxy that adds HTTPS and a prefix, and buffers requests and responses as nginx does by default.
func pageIsTruthfulBehindProxy(t *testing.T, b *browser) {
	s := newSite(t, admin.Config{Token: visitToken}, "disk1", "disk2")
	target, err := url.Parse(s.address)
	if err != nil {
		t.Fatal(err)
	}
	quiet := log.New(io.Discard, "", 0)
	proxy := httptest.NewUnstartedServer(http.StripPrefix("/zeoraid", &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(target)
			// The first flush of a response closes the request's body. A transport that still reads it aborts the response.
			if r.Out.Body != nil {
				body, _ := io.ReadAll(r.Out.Body) // the transport rejects a short one
				r.Out.Body = io.NopCloser(bytes.NewReader(body))
			}
		},
		Transport: &http.Transport{DisableKeepAlives: true},
		ErrorLog:  quiet,
		ModifyResponse: func(r *http.Response) error {
			if r.Header.Get("X-Accel-Buffering") == "no" {
				return nil
			}
			defer r.Body.Close()
			body, err := io.ReadAll(r.Body)
			r.Body = io.NopCloser(bytes.NewReader(body))
			return err
		},
	}))
	proxy.Config.ErrorLog = quiet
	proxy.StartTLS()
	defer proxy.Close()
	defer b.open("about:blank") // ends the open requests, for which Close waits
	visit{b, s, proxy.URL + "/zeoraid/"}.checkAll()
}

func (v visit) checkAll() {
	v.setViewport(1280, "light")
	v.sendsWrongTokenOnce()
	v.chartsOnlyLoads()
	v.searchesAsTyped()
	v.recoversFromStart()
	v.keepsVerifying()
	v.reportsPacks()
	v.waitsForDisable()
}

// refresh spares the wait for the page's next refresh.
func (v visit) refresh() { v.run(nil, "dispatchEvent(new Event('online'))") }

// enter types text into a field, and submits its form.
func (v visit) enter(field, text string) {
	v.await(fmt.Sprintf("document.querySelector('.loaded [name=%s]')", field))
	v.run(nil, "document.querySelector(`[name=${arguments[0]}]`).focus()", field)
	v.keys(text + enterKey)
}

func (v visit) sendsWrongTokenOnce() {
	v.open(v.page + "?view=clients")
	v.enter("key", "wrong")
	v.awaitText(".unlock", "Invalid admin token.")
	v.run(nil, `const send = window.fetch
		window.fetch = (path, options) => {
			window.sent = options.headers.Authorization ?? ''
			return send(path, options)
		}
		window.shown = document.querySelector('.top time').dateTime`)
	v.refresh()
	v.await("window.sent !== undefined && document.querySelector('.top time').dateTime !== window.shown")
	var seen struct{ Sent, Answer string }
	v.run(&seen, "return {sent: window.sent, answer: document.querySelector('.unlock .answer').innerText}")
	if seen.Sent != "" || seen.Answer != "Invalid admin token." {
		v.t.Errorf("after a wrong token, a refresh has %+v", seen)
	}
	v.enter("key", visitToken)
	v.awaitText("main", "No client is connected")
}

func (v visit) chartsOnlyLoads() {
	c := v.site.connect("instance1")
	defer c.Close()
	for oid := range storage.OID(5) {
		txn, err := voteAs(v.t, c, "editor", fmt.Sprintf("/shop/%d/edit", oid), oid, 0, record("shop\nPage", 100))
		if err == nil {
			_, err = txn.Finish(v.t.Context())
		}
		if err != nil {
			v.t.Fatal(err)
		}
	}
	v.open(v.page)
	// The commits are in the samples once the server has taken one after the last of them.
	highest := func(series string) (rate float64) {
		v.run(&rate, `const [series, since] = arguments
			const look = async () => {
				const { main } = await (await fetch('page/hour')).json()
				return main.times.at(-2) > since ? Math.max(...main[series]) : look()
			}
			return look()`, series, time.Now().UnixMilli())
		return rate
	}
	if commits, loads := highest("commits"), highest("loads"); commits == 0 || loads != 0 {
		v.t.Errorf("commits without loads are charted as %v commits and %v loads a second", commits, loads)
	}
	if _, err := c.LoadBefore(v.t.Context(), 9, storage.MaxTID); err == nil || highest("loads") == 0 {
		v.t.Errorf("a load is not charted: %v", err)
	}
}

// awaitResults waits for the answer to a search with the given parameter, and checks its number of rows.
func (v visit) awaitResults(parameter string, want int) {
	v.t.Helper()
	// A script cannot wait across a navigation.
	testutil.Eventually(v.t, time.Minute, 20*time.Millisecond, "the search", func() bool {
		var address string
		v.call("GET", "/url", nil, &address)
		return strings.Contains(address, parameter+"=")
	})
	v.await("document.querySelector('[data-results], .answer.bad:not(:empty)')")
	var rows int
	if v.run(&rows, "return document.querySelectorAll('tbody tr').length"); rows != want {
		v.t.Errorf("the search by %s finds %d transactions, want %d", parameter, rows, want)
	}
}

func (v visit) searchesAsTyped() {
	const name = "Pacific/Chatham" // 12:45 or 13:45 from UTC, and no server is there
	zone, err := time.LoadLocation(name)
	if err != nil {
		v.t.Fatal(err)
	}
	v.devtools("Emulation.setTimezoneOverride", map[string]any{"timezoneId": name}, nil)
	defer v.devtools("Emulation.setTimezoneOverride", map[string]any{"timezoneId": ""}, nil)
	earlier := time.Now().Add(-10 * time.Minute).In(zone).Format(time.RFC3339)
	for _, c := range []struct {
		field, text string
		rows        int
	}{{"grep", "3/edit ", 1}, {"user", "editor ", 5}, {"since", earlier[:len("2006-01-02T15:04")], 5}} {
		v.open(v.page + "?view=transactions")
		v.enter(c.field, c.text)
		v.awaitResults(c.field, c.rows)
	}
}

func (v visit) recoversFromStart() {
	s, serving := v.site, v.site.cfg
	restart := func(cfg admin.Config) {
		s.end()
		s.cfg = cfg
		s.serve(strings.TrimPrefix(s.address, "http://"))
	}
	starting := admin.Config{Token: serving.Token, TLS: serving.TLS}
	opening.Args(&starting).Startup = new(progress.Board)
	restart(starting)
	v.open(v.page + "?view=transactions")
	v.awaitText(".answer.bad", "The server is starting")
	restart(serving)
	v.refresh()
	v.awaitText("tbody", "/shop/4/edit")
	v.await("!document.querySelector('main .answer.bad')")
}

func (v visit) keepsVerifying() {
	start := func() {
		v.site.opened["disk2"].Inject(storagetest.Fault{Call: storagetest.CallNext, Kind: storagetest.Hang, After: 1, Times: 1})
		v.click("button", "Verify")
		v.click("dialog button", "Verify")
		v.await("!document.querySelector('dialog').open")
	}
	v.open(v.page)
	v.await("document.querySelector('.loaded')")
	start()
	v.await("(({ top, bottom }) => top >= 0 && bottom <= innerHeight)(document.querySelector('.task').getBoundingClientRect())")
	v.click("nav a", "Verification")
	v.awaitText(".view .task", "Verifying")
	v.site.release("disk2")
	v.awaitText("h3", "The backends are identical")

	start()
	v.click("button", "Stop the verification")
	v.click("dialog button", "Stop the verification")
	v.awaitText(".note", "did not finish")
	v.site.release("disk2")
}

func (v visit) reportsPacks() {
	pack := func(days string) {
		v.open(v.page)
		v.await("document.querySelector('.loaded')")
		v.click("button", "Pack")
		v.setDays(days + enterKey)
	}
	pack("7")
	v.awaitText(".news", "Packed: the database shrank by 0 bytes")
	var text string
	if v.run(&text, "return document.body.innerText"); strings.Contains(text, "were removed") || strings.Contains(text, "previous files") {
		v.t.Errorf("after a pack that has removed nothing:\n%s", text)
	}
	v.site.work(1)
	pack("0")
	v.awaitText(".news", "back only when the previous files are deleted")
}

func (v visit) waitsForDisable() {
	txn, err := voteAs(v.t, v.site.mirror, "", "", 100, 0, record("shop\nPage", 100))
	if err != nil {
		v.t.Fatal(err)
	}
	defer txn.Abort(v.t.Context())
	v.await("!document.querySelector('dialog').open")
	v.click("button", "Disable")
	v.click("dialog button", "Disable")
	v.awaitText("dialog .answer", "Not done yet")
	v.site.lose("disk2", "no such device") // disk1 is needed now
	txn.Abort(v.t.Context())
	v.awaitText("dialog .answer.bad", "in sync")
}
