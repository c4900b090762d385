package admin_test

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/monitor"
	"github.com/zeoraid/raidstorage/storagetest"
)

// mirrorWith returns a mirror of full backends in the given states, named a, b and so on.
func mirrorWith(condition string, quorum int, states ...string) admin.Mirror {
	m := admin.Mirror{Name: "main", Condition: condition, WriteQuorum: quorum}
	for i, state := range states {
		name := string(rune('a' + i))
		m.Backends = append(m.Backends, admin.Backend{Name: name, Role: "full", Configured: "full", State: state})
		if state == "in sync" {
			m.Membership.InSync = append(m.Membership.InSync, name)
		}
	}
	return m
}

func TestHeadlines(t *testing.T) {
	t.Parallel()
	stopped := mirrorWith("failed", 1, "in sync", "in sync")
	stopped.Reason = "backends contradict each other"
	blocked := mirrorWith("failed", 1, "in sync", "in sync")
	blocked.Blocked = "register: no space left on device"
	follower := mirrorWith("optimal", 1, "in sync", "in sync", "failed")
	follower.Backends[2].Role = "async"
	for _, c := range []struct {
		m                admin.Mirror
		tone, head, lead string
	}{
		{mirrorWith("optimal", 1, "in sync", "in sync"), "well", "Healthy", "Both backends hold every commit."},
		{mirrorWith("optimal", 2, "in sync", "in sync", "in sync"), "well", "Healthy", "All 3 backends hold every commit."},
		{mirrorWith("optimal", 1, "in sync"), "well", "Healthy", "There is only one backend. Add a second one to protect against disk failure."},
		{mirrorWith("degraded", 1, "in sync", "failed"), "warn", "backend b is down", "The database is available, but only backend a is in sync."},
		{mirrorWith("degraded", 1, "disabled", "in sync", "in sync", "suspect"), "warn", "backend d is down, backend a is disabled", "The database is available, and every commit is stored on backends b and c."},
		{mirrorWith("recovering", 1, "in sync", "recovering", "failed"), "work", "backend c is down, backend b is resyncing", "The database is available, but only backend a is in sync."},
		{mirrorWith("failed", 2, "in sync", "failed"), "bad", "Commits are failing: backend b is down", "The write quorum is 2, but only backend a is in sync. Reads still work."},
		{mirrorWith("failed", 1, "failed", "failed"), "bad", "Commits are failing: backends a and b are down", "No backend is in sync: the database is unavailable."},
		{stopped, "bad", "Commits are failing", "Backends contradict each other. Verify the backends, then disable the faulty one."},
		{blocked, "bad", "Commits are failing", "Register: no space left on device. Reads still work. Commits resume as soon as this is fixed."},
		{follower, "warn", "Operational, but backend c is down", "Both backends hold every commit."},
	} {
		if tone, head, lead := admin.Headline(c.m); tone != c.tone || head != c.head || lead != c.lead {
			t.Errorf("%s, got\n%s: %s. %s want\n%s: %s. %s", c.m.Condition, tone, head, lead, c.tone, c.head, c.lead)
		}
	}
}

// The page does not offer what the mirror would refuse, and warns about actions that reduce safety.
func TestPageOffersOnlyPermittedActions(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	r.commit(r.mirror, "one")
	status := func() admin.Mirror { return r.server.Status().Mirrors[0] }
	if effects := admin.Buttons(status(), "a")[admin.OpDisable]; !strings.Contains(effects, "b will be the only in-sync backend.") {
		t.Errorf("of the second-last copy: %q", effects)
	}
	if _, ok := admin.Buttons(status(), "")[admin.OpVerify]; !ok {
		t.Error("two copies cannot be compared")
	}
	r.must(admin.OpDisable, admin.Request{Backend: "a"})
	last := admin.Buttons(status(), "b")
	if end := r.do(admin.OpDisable, admin.Request{Backend: "b"}); end[len(end)-1].Failure == nil || len(last) > 0 {
		t.Errorf("of the last copy: %v, and %+v", last, end)
	}
	if _, ok := admin.Buttons(status(), "")[admin.OpVerify]; ok {
		t.Error("one copy can be compared")
	}
	if got := admin.Buttons(status(), "a"); len(got) != 1 || got[admin.OpRecover] == "" {
		t.Errorf("of one that was taken out: %v", got)
	}
	r.must(admin.OpRecover, admin.Request{Backend: "a", Wait: true})

	// With three backends and a quorum of two, the button warns that no further failure can be
	// tolerated.
	if effects := admin.Buttons(mirrorWith("optimal", 2, "in sync", "in sync", "in sync"), "c")[admin.OpDisable]; !strings.Contains(effects, "If one of them also fails, commits will fail.") {
		t.Errorf("down to the quorum: %q", effects)
	}
	promoted := mirrorWith("optimal", 1, "in sync", "in sync")
	promoted.Backends[1].Configured = "async"
	if _, ok := admin.Buttons(promoted, "b")[admin.OpDemote]; !ok {
		t.Error("one that was promoted cannot be demoted")
	}
	follower := mirrorWith("optimal", 1, "in sync", "following")
	follower.Backends[1].Role = "async"
	if _, ok := admin.Buttons(follower, "b")[admin.OpPromote]; !ok {
		t.Error("one that follows cannot be promoted")
	}
}

func TestPageEventListHasNoDuplicates(t *testing.T) {
	t.Parallel()
	b := admin.Backend{Name: "b"}
	add := func(from, to, reason string) {
		b.History = append(b.History, admin.Change{From: from, To: to, Reason: reason})
	}
	add("failed", "in sync", "complete")
	add("in sync", "suspect", "backend b: load: no such disk")
	add("suspect", "failed", "backend b: load: no such disk")
	for range 3 {
		add("failed", "recovering", "recovery")
		add("recovering", "failed", "recovery: backend b: no such disk")
	}
	add("failed", "recovering", "recovery")
	add("recovering", "in sync", "recovered")
	add("in sync", "disabled", "by \x1b[2J")
	add("disabled", "recovering", "requested")
	add("recovering", "failed", "enabled again") // no failure
	want := []string{
		"1 b is in sync",
		"1 b failed: load: no such disk",
		"3 b could not be recovered: no such disk",
		"1 b has recovered and is in sync",
		`1 b was disabled: by \x1b[2J`,
	}
	if diff := cmp.Diff(admin.BackendEvents(b), want); diff != "" {
		t.Errorf("(got, want):\n%s", diff)
	}
}

// Without a token, the page offers no actions to other machines.
func TestPageWithoutATokenOffersNoRemoteActions(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, token string
		at          net.Addr
		want        string
	}{
		{"on the machine itself", "", &net.TCPAddr{IP: net.IPv6loopback}, "freely"},
		{"over its socket", "", &net.UnixAddr{Name: "/run/control"}, "freely"},
		{"from elsewhere", "", &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1)}, "never"},
		{"from elsewhere, with a token", "0123456789abcdef", &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1)}, "token"},
		{"on the machine itself, with a token", "0123456789abcdef", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}, "token"},
	} {
		r := newRig(t, func(cfg *admin.Config) { cfg.Token = c.token })
		q := httptest.NewRequestWithContext(context.WithValue(t.Context(), http.LocalAddrContextKey, c.at), "GET", "http://localhost/", nil)
		w := httptest.NewRecorder()
		r.server.Handler().ServeHTTP(w, q)
		page := w.Body.String()
		buttons := strings.Contains(page, `data-op="disable"`)
		if !strings.Contains(page, `data-acts="`+c.want+`"`) || buttons != (c.want != "never") || strings.Contains(page, "token-file") != (c.want == "never") {
			t.Errorf("%s: want %s, buttons: %v\n%s", c.name, c.want, buttons, page)
		}
	}
}

// For users without buttons, the page shows commands that reach the mirror from where the page was
// opened.
func TestCommandsOnThePageReachTheMirror(t *testing.T) {
	t.Parallel()
	several := false
	page := func(r *rig, at net.Addr) string {
		q := httptest.NewRequestWithContext(context.WithValue(t.Context(), http.LocalAddrContextKey, at), "GET", "http://localhost/", nil)
		w := httptest.NewRecorder()
		r.server.Handler().ServeHTTP(w, q)
		return w.Body.String()
	}
	elsewhere := &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 8180}
	for _, flags := range []string{" -admin 192.0.2.1:8180", " -admin 192.0.2.1:8180 -mirror main"} {
		r := newRig(t, func(c *admin.Config) {
			if several {
				c.Mirrors["other"] = c.Mirrors["main"]
			}
		})
		several = true
		r.commit(r.mirror, "one")
		r.must(admin.OpDisable, admin.Request{Backend: "a"})
		if want, got := "<code>zeoraid recover a -wait"+flags+"</code>", page(r, elsewhere); !strings.Contains(got, want) {
			t.Errorf("the page lacks %s:\n%s", want, got)
		}
		r.commit(r.stores["a"], "astray")
		if end := r.do(admin.OpRecover, admin.Request{Backend: "a"}); end[len(end)-1].Failure == nil {
			t.Error("one that has diverged was recovered")
		}
		if want, got := "<code>zeoraid recover a -rollback -wait"+flags+"</code>", page(r, elsewhere); !strings.Contains(got, want) || !strings.Contains(got, "this command moves them to a file") {
			t.Errorf("the page lacks %s or its explanation:\n%s", want, got)
		}
		home := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 8180}
		if got := page(r, home); !strings.Contains(got, "<code>zeoraid recover a -rollback -wait"+strings.Replace(flags, "192.0.2.1", "127.0.0.1", 1)+"</code>") {
			t.Errorf("the default address is left to the user's environment:\n%s", got)
		}
	}
}

// The server keeps exactly one hour of history for a page that is opened later.
func TestServerKeepsOneHourOfSamples(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, nil)
		time.Sleep(2*time.Hour + time.Second) // between two samples
		for range 50 {
			r.commit(r.mirror, "one")
			if _, err := r.mirror.LoadBefore(t.Context(), 0, raidstorage.MaxTID); err != nil {
				t.Fatal(err)
			}
		}
		r.must(admin.OpDisable, admin.Request{Backend: "a"})
		time.Sleep(15 * time.Second)
		_, text := r.ask("GET", "/page/hour", "")
		var all map[string]struct {
			Times          []int64
			Commits, Loads []float64
			Copies         []struct {
				Name         string
				Latency, Lag []*float64
			}
		}
		if err := json.Unmarshal([]byte(text), &all); err != nil {
			t.Fatal(err)
		}
		m := all["main"]
		if n := len(m.Times); n != 360 || m.Times[n-1]-m.Times[0] != 3590_000 || len(m.Commits) != n || len(m.Loads) != n || len(m.Copies) != 2 || len(m.Copies[0].Lag) != n {
			t.Errorf("%d moments, %d copies", n, len(m.Copies))
		}
		if commits, loads := slices.Max(m.Commits), slices.Max(m.Loads); commits != 5 || loads < 5 {
			t.Errorf("%v commits and %v loads a second, want 5", commits, loads)
		}
		if _, page := r.ask("GET", "/", ""); !strings.Contains(page, "Commits per second <b>5.0</b>") {
			t.Errorf("the page has no numbers:\n%s", page)
		}
	})
}

// The page's assets are served with their content types, and no other files are served.
func TestOnlyPageAssetsAreServed(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	for name, kind := range map[string]string{"page.js": "text/javascript", "ask.js": "text/javascript", "page.css": "text/css", "bad.svg": "image/svg+xml"} {
		if a, text := r.ask("GET", "/page/"+name, ""); a.StatusCode != 200 || !strings.HasPrefix(a.Header.Get("Content-Type"), kind) || text == "" {
			t.Errorf("%s: %s %v", name, a.Status, a.Header)
		}
	}
	for _, name := range []string{"page.html", "none", "..%2fpage.go", ""} {
		if a, _ := r.ask("GET", "/page/"+name, ""); a.StatusCode != 404 {
			t.Errorf("%q: %s", name, a.Status)
		}
	}
}

// Replicas that are all in sync may still have lost data.
func TestPageHidesNoLoss(t *testing.T) {
	t.Parallel()
	lost := mirrorWith("optimal", 1, "in sync", "in sync")
	lost.Warnings = []raidstorage.Warning{{Kind: raidstorage.WarningBlobsMissing, Message: "a blob is lost: object 5", Hint: "a backup may have the files"}}
	differ := mirrorWith("optimal", 1, "in sync", "in sync")
	differ.Scrub = &admin.Scrub{Last: &admin.Report{Verify: admin.Verify{Findings: 2}, Backends: []string{"a", "b"}}}
	for want, m := range map[string]admin.Mirror{
		"Operational, but there is 1 warning. A blob is lost: object 5. A backup may have the files.":                                 lost,
		"Operational, but the backends differ. Last verification: the backends differ: 2 findings. For details, run: zeoraid details": differ,
		"Healthy. ": mirrorWith("optimal", 1, "in sync", "in sync"),
	} {
		if head, notes := admin.Top(m); head+". "+strings.Join(notes, " ") != want {
			t.Errorf("%s. %s, want\n%s", head, strings.Join(notes, " "), want)
		}
	}
}

// Commits are stopped until an operator chooses a backend.
func TestContradictionCanBeSettledOnThePage(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	r.commit(r.mirror, "one")
	r.backend("b").Inject(storagetest.Fault{Call: storagetest.CallVote, Times: 1, Err: &raidstorage.ConflictError{Committed: 99}})
	txn, err := r.mirror.Begin(t.Context(), raidstorage.Meta{})
	if err != nil {
		t.Fatal(err)
	}
	defer txn.Abort(t.Context())
	if err := txn.Store(t.Context(), 1, 0, []byte("two")); err != nil {
		t.Fatal(err)
	}
	_, err = txn.Vote(t.Context())
	if _, ok := errors.AsType[*raidstorage.ContradictionError](err); !ok {
		t.Fatalf("the vote: %v", err)
	}
	m := r.server.Status().Mirrors[0]
	if _, _, lead := admin.Headline(m); !strings.Contains(lead, "Verify the backends, then disable the faulty one.") {
		t.Errorf("the headline does not advise a verification: %q", lead)
	}
	all := admin.Buttons(m, "")
	if _, ok := all[admin.OpVerify]; len(all) != 1 || !ok {
		t.Errorf("for all copies: %v", all)
	}
	r.must(admin.OpVerify, admin.Request{})
	for _, name := range []string{"a", "b"} {
		if of := admin.Buttons(m, name); len(of) != 1 || of[admin.OpDisable] == "" {
			t.Errorf("for %s: %v", name, of)
		}
	}
	r.must(admin.OpDisable, admin.Request{Backend: "b"})
	r.must(admin.OpRecover, admin.Request{Backend: "b", Wait: true})
	r.commit(r.mirror, "two")

	// Even if the write quorum needs both backends, one of them can be disabled.
	m.WriteQuorum = 2
	if effects := admin.Buttons(m, "b")[admin.OpDisable]; !strings.Contains(effects, "commits will fail until you recover a backend") {
		t.Errorf("where both are needed: %q", effects)
	}
}

// The page shows differences until a verification finds the replicas equal. A verification that
// could not compare them does not count.
func TestFoundDifferencesAreNotForgotten(t *testing.T) {
	t.Parallel()
	both := []string{"a", "b"}
	some := raidstorage.VerifyProgress{Transactions: 5}
	same := raidstorage.VerifyReport{Backends: both, VerifyProgress: some}
	differ := raidstorage.VerifyReport{Backends: both, VerifyProgress: raidstorage.VerifyProgress{Transactions: 5, Findings: 2}}
	mended := raidstorage.VerifyReport{Backends: both, VerifyProgress: raidstorage.VerifyProgress{Transactions: 5, Findings: 2, Repaired: 2}}
	alone := raidstorage.VerifyReport{Backends: []string{"a"}, VerifyProgress: some}
	unread := raidstorage.VerifyReport{Backends: both, VerifyProgress: some, Unread: map[string]string{"b": "no such disk"}}
	const well, wrong = "Healthy", "Operational, but the backends differ"
	for _, c := range []struct {
		reports    []raidstorage.VerifyReport
		head, last string
	}{
		{[]raidstorage.VerifyReport{same}, well, "well: Scrub finished: the backends are identical: a, b"},
		{[]raidstorage.VerifyReport{alone}, well, "calm: Scrub finished: only a is in sync and readable: nothing to compare it with"},
		{[]raidstorage.VerifyReport{unread}, well, "warn: Scrub finished: not all backends could be compared; b: no such disk"},
		{[]raidstorage.VerifyReport{differ}, wrong, "bad: Scrub finished: the backends differ: 2 findings"},
		{[]raidstorage.VerifyReport{differ, alone}, wrong, "calm: Scrub finished: only a is in sync and readable: nothing to compare it with"},
		{[]raidstorage.VerifyReport{differ, unread}, wrong, "warn: Scrub finished: not all backends could be compared; b: no such disk"},
		{[]raidstorage.VerifyReport{differ, same}, well, "well: Scrub finished: the backends are identical: a, b"},
		{[]raidstorage.VerifyReport{differ, mended}, well, "well: Scrub finished: the backends are identical: a, b; 2 findings were repaired: check the disks"},
	} {
		if head, last := admin.AfterScrubs(mirrorWith("optimal", 1, "in sync", "in sync"), c.reports...); head != c.head || last != c.last {
			t.Errorf("after %d: %s; %s, want\n%s; %s", len(c.reports), head, last, c.head, c.last)
		}
	}

	// The same holds for a verification that an operator requested.
	r := newRig(t, nil)
	found := int64(1)
	r.server.SetVerifier(func(context.Context, *raidstorage.Mirror, admin.Request, func(admin.Verify)) (*admin.Report, error) {
		return &admin.Report{Verify: admin.Verify{Transactions: 5, Findings: found}, Backends: both}, nil
	})
	for _, c := range []struct {
		found int64
		says  string
	}{{1, "<h1>" + wrong + "</h1>"}, {0, "<h1>" + well + "</h1>"}} {
		found = c.found
		r.do(admin.OpVerify, admin.Request{})
		if _, page := r.ask("GET", "/", ""); !strings.Contains(page, c.says) {
			t.Errorf("%d found, and the page lacks %s:\n%s", c.found, c.says, page)
		}
	}
}

// The last replica's file was removed, and exists only while the server has it open.
func TestPageWarnsOfALastReplicaAtRisk(t *testing.T) {
	t.Parallel()
	const reason = "kept in sync because no better copy exists: the file was removed"
	for head, m := range map[string]admin.Mirror{
		"Operational, but backend a may be lost": mirrorWith("optimal", 1, "in sync"),
		"Backend b is down":                      mirrorWith("degraded", 1, "in sync", "failed"),
	} {
		m.Backends[0].Reason = reason
		got, notes := admin.Top(m)
		if all := strings.Join(notes, " "); got != head || !strings.Contains(all, "the file was removed") || !strings.Contains(all, "before you stop the server") {
			t.Errorf("%s. %s, want %s", got, all, head)
		}
	}
}

// page returns the HTML of the status page.
func (r *rig) page() string {
	w := httptest.NewRecorder()
	r.server.Handler().ServeHTTP(w, httptest.NewRequestWithContext(r.t.Context(), "GET", "http://127.0.0.1:8180/", nil))
	return w.Body.String()
}

func TestSuccessfulMaintenanceShowsNoError(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	r.commit(r.mirror, "one")
	for _, op := range []admin.Op{admin.OpDisable, admin.OpRecover, admin.OpDemote, admin.OpDisable, admin.OpRecover, admin.OpPromote} {
		r.must(op, admin.Request{Backend: "b", Wait: op == admin.OpRecover || op == admin.OpPromote})
		for line := range strings.Lines(r.page()) {
			if strings.Contains(line, `<li class="bad">`) {
				t.Fatalf("after %s: %s", op, line)
			}
		}
	}
}

// The warning appears at the top and next to the backend.
func TestPageWarnsBeforeADiskIsFull(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	m, err := raidstorage.Open(t.Context(), raidstorage.Config{
		Membership: &raidstorage.MemoryRegister{},
		Backends: []raidstorage.Backend{{Name: "a", Place: path, Open: func(ctx context.Context) (raidstorage.Storage, error) {
			return filestorage.Open(ctx, path, filestorage.Options{})
		}}},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	events := m.Watch(t.Context())
	mon, err := monitor.New(monitor.Config{Mirror: m, LeastFree: 1 << 60})
	if err != nil {
		t.Fatal(err)
	}
	defer mon.Close()
	for e := range events {
		if e.Kind == raidstorage.EventRoom {
			break
		}
	}
	server, err := admin.New(admin.Config{Mirrors: map[string]*raidstorage.Mirror{"main": m}, Monitors: map[string]*monitor.Monitor{"main": mon}})
	if err != nil {
		t.Fatal(err)
	}
	defer server.Shutdown(t.Context())
	w := httptest.NewRecorder()
	server.Handler().ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), "GET", "http://127.0.0.1:8180/", nil))
	for _, want := range []string{"<h1>Operational, but the disk of backend a is nearly full</h1>", ">Only ", " are free at ", "Delete unneeded files"} {
		if !strings.Contains(w.Body.String(), want) {
			t.Errorf("the page lacks %q:\n%s", want, w.Body)
		}
	}
}
