package storagetest

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// Mirror is a mirror of in-memory backends that fail on demand. Pass it to the code under test as
// a [storage.Storage]. Use [NewMirror] to create one.
type Mirror struct {
	*raidstorage.Mirror

	t        testing.TB
	backends map[string]*FaultyStorage
}

// NewMirror opens an empty mirror with one backend for each name, and closes it when the test
// ends. The mirror logs to the test's output. It works inside and outside a testing/synctest
// bubble.
//
// The mirror retries a failed backend within milliseconds. All other settings have their defaults,
// so a test in which a backend hangs should either use synctest, or shorten the timeouts with
// [raidstorage.Mirror.Change].
func NewMirror(t testing.TB, names ...string) *Mirror {
	t.Helper()
	m := &Mirror{t: t, backends: make(map[string]*FaultyStorage)}
	cfg := raidstorage.Config{
		Membership: &raidstorage.MemoryRegister{},
		RetryMin:   time.Millisecond,
		RetryMax:   time.Second,
		Logger:     slog.New(slog.NewTextHandler(t.Output(), nil)),
	}
	for _, name := range names {
		db := memstorage.New(name)
		f := Faulty(db)
		f.detectsDamage = true
		m.backends[name] = f
		open := func(context.Context) (storage.Storage, error) { return f.reopen(db.Another(name)) }
		cfg.Backends = append(cfg.Backends, storage.Backend{Name: name, Open: open})
	}
	var err error
	if m.Mirror, err = raidstorage.Open(t.Context(), cfg); err != nil {
		t.Fatalf("NewMirror: %v", err)
	}
	t.Cleanup(func() {
		for _, f := range m.backends {
			f.heal() // Close would wait for calls that hang
		}
		if err := m.Close(); err != nil {
			t.Errorf("closing the mirror: %v", err)
		}
	})
	return m
}

// Backend returns the fault injector of the named backend. Its faults and its history of calls
// apply to every storage that the mirror opens for that backend, now or later. Using it as a
// storage accesses the backend's data directly, subject to the same faults.
//
// Backend, Fail and Heal fail the test if the name was not passed to [NewMirror].
func (m *Mirror) Backend(name string) *FaultyStorage {
	m.t.Helper()
	f, ok := m.backends[name]
	if !ok {
		m.t.Fatalf("the test mirror has no backend %q", name)
	}
	return f
}

// Fail makes the named backend unreachable until [Mirror.Heal]. As with a real outage, the mirror
// notices at its next call to the backend, such as a commit.
func (m *Mirror) Fail(name string) {
	m.t.Helper()
	m.Backend(name).CutOff()
}

// Heal ends all faults of the named backend, and releases its calls that hang. The mirror resyncs
// the backend in the background; use [raidstorage.Mirror.WaitFor] to wait for that.
func (m *Mirror) Heal(name string) {
	m.t.Helper()
	m.Backend(name).heal()
	m.Retry(name)
}
