package mirrorfixture

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// World holds the state that outlives a mirror in a test, which is the disks and the membership
// store, and injects faults into it.
type World struct {
	T        *testing.T
	Disks    []*memstorage.Storage
	Register *Register
	Config   raidstorage.Config    // the configuration of every mirror that Start opens
	All      []raidstorage.Backend // the backends that a reconfiguration can choose from

	mu     sync.Mutex // guards the fields below
	opened map[string]*storagetest.FaultyStorage
	down   map[string]bool // backends that cannot be opened
	onOpen func(name string, f *storagetest.FaultyStorage)
}

// ErrDown is the error of opening a backend that is down.
var ErrDown = errors.New("connection refused")

// Timeouts of all scenarios, in simulated time.
const (
	VoteTimeout   = 10 * time.Second
	FinishTimeout = 11 * time.Second
)

// NewWorld returns a world of n empty backends, named b1, b2 and so on.
func NewWorld(t *testing.T, n int) *World {
	w := &World{T: t, Register: &Register{}, down: map[string]bool{},
		opened: map[string]*storagetest.FaultyStorage{}}
	w.Config = raidstorage.Config{
		Membership:  w.Register,
		AutoRecover: raidstorage.AutoRecoverOff,
		Timeouts:    raidstorage.Timeouts{Vote: VoteTimeout, Finish: FinishTimeout, Read: 5 * time.Second},
	}
	for i := range n {
		w.Disks = append(w.Disks, memstorage.New(Name(i)))
		w.Config.Backends = append(w.Config.Backends, raidstorage.Backend{Name: Name(i), Open: w.Opener(i)})
	}
	return w
}

// Opener returns the function that opens disk i.
func (w *World) Opener(i int) func(context.Context) (raidstorage.Storage, error) {
	return func(context.Context) (raidstorage.Storage, error) {
		w.mu.Lock()
		down, onOpen := w.down[Name(i)], w.onOpen
		f := storagetest.Faulty(w.Disks[i].Another(Name(i)))
		if !down {
			w.opened[Name(i)] = f
		}
		w.mu.Unlock()
		if down {
			return nil, errors.Join(ErrDown, f.Close())
		}
		if onOpen != nil {
			onOpen(Name(i), f)
		}
		return f, nil
	}
}

// SetDown sets whether opening the named backends fails.
func (w *World) SetDown(down bool, names ...string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, n := range names {
		w.down[n] = down
	}
}

// Backend returns the current connection to a backend.
func (w *World) Backend(name string) *storagetest.FaultyStorage {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.opened[name]
}

// Start opens a mirror that the test closes at its end.
func (w *World) Start() *raidstorage.Mirror {
	w.T.Helper()
	m, err := raidstorage.Open(w.T.Context(), w.Config)
	if err != nil {
		w.T.Fatalf("Open: %v", err)
	}
	w.T.Cleanup(func() { m.Close() })
	return m
}

// Die cuts the open mirrors off from the disks and the membership store. The store is cut off
// first, because a crashing process cannot record the loss of its disks.
func (w *World) Die() {
	w.Register.Cut()
	w.mu.Lock()
	for _, f := range w.opened {
		f.CutOff()
	}
	w.mu.Unlock()
}

// Crash simulates a crash of the mirror's process.
func (w *World) Crash(m *raidstorage.Mirror) {
	w.Die()
	m.Close()
	w.mu.Lock()
	for _, f := range w.opened {
		f.Release()
	}
	w.mu.Unlock()
	w.Register.Renew()
}

// Heal clears the faults of all open connections.
func (w *World) Heal() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, f := range w.opened {
		f.Clear()
		f.Release()
	}
}

// Connected records the current connection to a backend. Custom openers must call it.
func (w *World) Connected(name string, f *storagetest.FaultyStorage) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.opened[name] = f
}

// OnOpen sets a hook that is called with each storage that is opened.
func (w *World) OnOpen(hook func(name string, f *storagetest.FaultyStorage)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.onOpen = hook
}

// Name returns the name of backend i: b1, b2 and so on.
func Name(i int) string { return fmt.Sprintf("b%d", i+1) }

// StartOn starts a mirror on the first n disks and fills it with data. All still lists every disk.
func (w *World) StartOn(n int) *raidstorage.Mirror {
	w.T.Helper()
	w.All = w.Config.Backends
	w.Config.Backends = w.All[:n:n]
	m := w.Start()
	w.Fill(m, 20)
	return m
}

// Only returns the settings of m with exactly the named backends. Only new backends get an opener.
func (w *World) Only(m *raidstorage.Mirror, names ...string) raidstorage.Change {
	c := m.Settings()
	present := c.Backends
	c.Backends = nil
	for _, name := range names {
		b := raidstorage.Backend{Name: name}
		if !slices.ContainsFunc(present, func(p raidstorage.Backend) bool { return p.Name == name }) {
			b.Open = w.All[slices.IndexFunc(w.All, func(a raidstorage.Backend) bool { return a.Name == name })].Open
		}
		c.Backends = append(c.Backends, b)
	}
	return c
}
