package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// testMirror is an in-memory mirror of the backends a and b.
type testMirror struct {
	t      *testing.T
	mirror *raidstorage.Mirror
	stores map[string]*memstorage.Storage

	mu     sync.Mutex // guards the fields below
	opened map[string]*storagetest.FaultyStorage
	onOpen func(f *storagetest.FaultyStorage) error
}

// newMirror opens a mirror that is closed after the test.
func newMirror(t *testing.T, quorum int) *testMirror {
	t.Helper()
	c := &testMirror{t: t, stores: map[string]*memstorage.Storage{}, opened: map[string]*storagetest.FaultyStorage{}}
	cfg := raidstorage.Config{Membership: &raidstorage.MemoryRegister{}, AutoRecover: raidstorage.AutoRecoverOff,
		WriteQuorum: quorum, Timeouts: raidstorage.Timeouts{Vote: time.Hour, Read: time.Hour}}
	for _, name := range []string{"a", "b"} {
		c.stores[name] = memstorage.New(name)
		cfg.Backends = append(cfg.Backends, raidstorage.Backend{Name: name, Open: func(context.Context) (raidstorage.Storage, error) {
			c.mu.Lock()
			defer c.mu.Unlock()
			f := storagetest.Faulty(c.stores[name].Another(name))
			if c.onOpen != nil {
				if err := c.onOpen(f); err != nil {
					return nil, errors.Join(err, f.Close())
				}
			}
			c.opened[name] = f
			return f, nil
		}})
	}
	var err error
	if c.mirror, err = raidstorage.Open(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := c.mirror.Close(); err != nil {
			t.Errorf("Close: %v", err)
		}
		for _, s := range c.stores {
			s.Close()
		}
	})
	return c
}

// serveAdmin serves mirrors until the test ends, and returns the URL.
func serveAdmin(t *testing.T, mirrors map[string]*raidstorage.Mirror) (url string) {
	t.Helper()
	s, err := admin.New(admin.Config{Mirrors: mirrors})
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(s.Handler())
	t.Cleanup(func() {
		if err := s.Shutdown(context.Background()); err != nil {
			t.Errorf("Shutdown: %v", err)
		}
		server.Close()
	})
	return server.URL
}

func (c *testMirror) opens(f func(*storagetest.FaultyStorage) error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.onOpen = f
}

func (c *testMirror) backend(name string) *storagetest.FaultyStorage {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.opened[name]
}

// runContext runs zeoraid in this process, with the given context.
func runContext(ctx context.Context, args ...string) (status int, stdout, stderr string) {
	var out, err bytes.Buffer
	status = run(ctx, args, &out, &err)
	return status, out.String(), err.String()
}

// startRecovery starts a recovery of backend a, and blocks it.
func (c *testMirror) startRecovery() *storagetest.FaultyStorage {
	c.t.Helper()
	if err := c.mirror.Disable(c.t.Context(), "a", "test"); err != nil {
		c.t.Fatal(err)
	}
	storagetest.Commit(c.t, c.mirror, map[raidstorage.OID]string{0: storagetest.Pickled("x")})
	opened := make(chan *storagetest.FaultyStorage, 1)
	c.opens(func(f *storagetest.FaultyStorage) error {
		f.Inject(storagetest.Fault{Call: storagetest.CallIterate, Kind: storagetest.Hang, Times: 1})
		opened <- f
		return nil
	})
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- c.mirror.Recover(ctx, "a") }()
	c.t.Cleanup(func() {
		cancel()
		<-done
	})
	f := <-opened
	if err := f.WaitFor(c.t.Context(), storagetest.CallIterate, 1); err != nil {
		c.t.Fatal(err)
	}
	return f
}

// Each modifying command is run in cases where it succeeds and where it fails.
func TestExitStatusOfAdminCommands(t *testing.T) {
	t.Parallel()
	c := newMirror(t, 0)
	storagetest.Commit(t, c.mirror, map[raidstorage.OID]string{0: storagetest.Pickled("one")})
	url := serveAdmin(t, map[string]*raidstorage.Mirror{"main": c.mirror})
	for _, step := range []struct {
		args     string
		want     int
		out, err string // expected substrings
		before   func()
	}{
		{args: "recover a -wait", want: 0, out: "recover: a is in sync\n"},
		{args: "recover z", want: 3, err: `mirror main has no backend "z" (available: a, b)`},
		{args: "demote b", want: 0, out: "demote: b is demoted and no longer counts toward the write quorum\n"},
		{args: "demote a", want: 2, err: "0 backends in sync, 1 needed"},
		{args: "promote b -wait", want: 0, out: "promote: b is now a full backend and in sync\n"},
		{args: "promote -wait z", want: 3, err: `mirror main has no backend "z" (available: a, b)`},
		{args: "demote", want: 3, err: "usage: zeoraid demote"},
		{args: "disable z", want: 3, err: `mirror main has no backend "z" (available: a, b)`},
		{args: "disable ab", want: 3, err: `mirror main has no backend "ab" (available: a, b)`},
		{args: "disable bb", want: 3, err: `mirror main has no backend "bb" (available: b, a)`},
		{args: "pack -mirror mian", want: 3, err: `no mirror "mian"; available mirrors: main`},
		{args: "disable a -reason maintenance", want: 0, out: "disable: a is disabled\n"},
		{args: "disable b", want: 2, err: "hint: "},
		{args: "recover -wait a", want: 0, out: "recover: a is in sync\n"},
		{args: "disable -reason x -- a", want: 0, out: "disable: a is disabled\n"},
		{args: "recover a -wait", want: 2, err: "a rollback discards them: inspect them first", before: func() {
			storagetest.Commit(t, c.stores["a"], map[raidstorage.OID]string{1: storagetest.Pickled("astray")})
		}},
		{args: "recover a -rollback -wait -full", want: 0, out: "recover: a is in sync\n"},
		{args: "verify", want: 0, out: "1 transaction and 1 object of 2 backends compared\nverify: the backends are identical: a, b; blobs were not compared\n"},
		{args: "verify -blobs", want: 0, out: "verify: the backends are identical: a, b\n"},
		{args: "pack -days 3", want: 0, out: "pack: packed to "},
		{args: "pack -no-gc -quiet", want: 0, out: "pack: packed to "},
		{args: "verify -keep-all -rate 100", want: 2, out: " UTC)", err: "the backends differ", before: func() {
			c.backend("a").Inject(storagetest.Fault{Call: storagetest.CallNext, Kind: storagetest.Corrupt})
		}},
		{args: "pack", want: 2, err: "backend b: pack", before: func() {
			c.backend("a").Clear()
			c.backend("b").Inject(storagetest.Fault{Call: storagetest.CallStagePack})
		}},
		{args: "pack -mirror other", want: 3, err: `no mirror "other"; available mirrors: main`},
		{args: "disable a", want: 0, out: "a is disabled"},
		{args: "verify", want: 3, out: "only b is in sync and readable: nothing to compare it with; skipped: a\n"},
		{args: "verify -json", want: 3, out: `"backends":["b"]`},
		{args: "recover a -wait", want: 2, err: "hint: check that the server or disk of a is available", before: func() {
			c.opens(func(*storagetest.FaultyStorage) error { return errors.New("connection refused") })
		}},
	} {
		if step.before != nil {
			step.before()
		}
		args := append(strings.Fields(step.args), "-admin", url)
		if strings.Contains(step.args, "--") {
			args = slices.Insert(strings.Fields(step.args), 1, "-admin", url)
		}
		status, out, errs := runContext(t.Context(), args...)
		if status != step.want || !strings.Contains(out, step.out) || !strings.Contains(errs, step.err) || step.want == 0 && errs != "" {
			t.Errorf("%s: status %d, want %d\n%s%s", step.args, status, step.want, out, errs)
		}
	}
}

func TestAdminCommandsPrintJSON(t *testing.T) {
	t.Parallel()
	c := newMirror(t, 0)
	storagetest.Commit(t, c.mirror, map[raidstorage.OID]string{0: storagetest.Pickled("one")})
	url := serveAdmin(t, map[string]*raidstorage.Mirror{"main": c.mirror})
	for _, step := range []struct {
		args string
		want int
		kind admin.Kind
	}{
		{"disable a", 0, ""}, {"disable b", 2, admin.KindUnavailable}, {"recover a -wait", 0, ""}, {"verify", 0, ""}, {"pack", 0, ""},
		{"recover z", 3, admin.KindInvalid}, {"pack -mirror z", 3, "unknown"},
	} {
		status, out, errs := runContext(t.Context(), append(strings.Fields(step.args), "-json", "-admin", url)...)
		var last admin.Message
		for line := range strings.Lines(out) {
			last = admin.Message{}
			if err := json.Unmarshal([]byte(line), &last); err != nil {
				t.Errorf("%s: %q: %v", step.args, line, err)
			}
		}
		kind := admin.Kind("")
		if last.Failure != nil {
			kind = last.Failure.Kind
		}
		if status != step.want || kind != step.kind || errs != "" || status == 0 && last.Type != admin.TypeEnd {
			t.Errorf("%s: status %d, want %d, %+v\n%s", step.args, status, step.want, last, errs)
		}
	}
}

// Without -wait, recover returns while the recovery continues. With -wait, it returns when the
// recovery is complete, even if it did not start that recovery. An interrupt stops only the
// command.
func TestRecoverWaitsIfAsked(t *testing.T) {
	t.Parallel()
	c := newMirror(t, 0)
	url := serveAdmin(t, map[string]*raidstorage.Mirror{"main": c.mirror})
	f := c.startRecovery() // not through the admin API, like an automatic recovery
	status, out, errs := runContext(t.Context(), "recover", "-admin", url, "a")
	want(t, status, out, errs, "FILE", 0, "recover: continuing in the background\n", "")
	if status, out, _ := runContext(t.Context(), "status", "-admin", url); status != 1 || !strings.HasPrefix(out, "recovering: ") {
		t.Errorf("meanwhile: status %d, %s", status, out)
	}
	ctx, cancel := context.WithCancel(t.Context())
	watched := &watchedWriter{text: "already in progress", seen: cancel}
	e := env{stdout: new(bytes.Buffer), stderr: watched, now: time.Now}
	if status := e.recover(ctx, []string{"a", "-wait", "-admin", url}); status != 3 || !strings.Contains(watched.String(), "interrupted; an operation that has started continues") {
		t.Errorf("interrupted: status %d: %s", status, watched)
	}
	watched = &watchedWriter{text: "already in progress", seen: f.Release}
	e = env{stdout: new(bytes.Buffer), stderr: watched, now: time.Now}
	if status := e.recover(t.Context(), []string{"-wait", "a", "-admin", url}); status != 0 {
		t.Errorf("waiting: status %d: %s", status, watched)
	}
	if st := c.mirror.Status(); st.Condition != raidstorage.Optimal {
		t.Errorf("the mirror is %v after recover -wait, want optimal", st.Condition)
	}
}

// watchedWriter calls seen once text has been written.
type watchedWriter struct {
	bytes.Buffer
	text string
	seen func()
}

func (w *watchedWriter) Write(b []byte) (int, error) {
	n, err := w.Buffer.Write(b)
	if w.seen != nil && strings.Contains(w.String(), w.text) {
		w.seen()
		w.seen = nil
	}
	return n, err
}

func TestSeveralMirrors(t *testing.T) {
	t.Parallel()
	one, two := newMirror(t, 0), newMirror(t, 0)
	if err := two.mirror.Disable(t.Context(), "b", "test"); err != nil {
		t.Fatal(err)
	}
	url := serveAdmin(t, map[string]*raidstorage.Mirror{"one": one.mirror, "it's two": two.mirror})
	status, out, errs := runContext(t.Context(), "status", "-admin", url)
	want(t, status, out, errs, "FILE", 2, "degraded: mirror it's two is degraded: 1 of 2 backends in sync, b disabled (b: test); "+
		"mirror one is optimal: 2 of 2 backends in sync | 'it_s_two_in_sync'=1;;;0;2 'one_in_sync'=2;;;0;2\n", "")
	if status, _, errs := runContext(t.Context(), "recover", "b", "-admin", url); status != 3 || !strings.Contains(errs, "choose one with -mirror: it's two, one") {
		t.Errorf("without -mirror: status %d: %s", status, errs)
	}
	if status, _, errs := runContext(t.Context(), "recover", "b", "-wait", "-mirror", "it's two", "-admin", url); status != 0 {
		t.Errorf("with -mirror: status %d: %s", status, errs)
	}
}

func TestUsageErrorsOfAdminCommands(t *testing.T) {
	t.Parallel()
	for _, args := range []string{
		"status x", "details x", "recover", "recover a b", "recover -wait", "disable", "disable a b", "disable -reason", "pack 3", "pack -days x",
		"verify x", "verify -no", "status -timeout x", "recover a -no",
	} {
		if status, out, err := runCommand(t, strings.Fields(args)...); status != 3 || out != "" || !strings.Contains(err, "usage: zeoraid ") {
			t.Errorf("%s: status %d\n%s%s", args, status, out, err)
		}
	}
	if status, _, err := runCommand(t, "verify", "-rate", "-1"); status != 3 || !strings.Contains(err, "-rate") {
		t.Errorf("a negative rate: status %d: %s", status, err)
	}
	for _, command := range []string{"status", "details", "recover", "disable", "pack", "verify"} {
		if status, out, err := runCommand(t, command, "-h"); status != 0 || err != "" || !strings.Contains(out, "usage: zeoraid "+command) || !strings.Contains(out, "Exit status: 0 ") {
			t.Errorf("%s -h: status %d\n%s%s", command, status, out, err)
		}
	}
}
