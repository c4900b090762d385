package mirrortests

import (
	"context"
	"errors"
	"reflect"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// asyncLoadStorage answers loads asynchronously, and holds them back until SendLoads is called.
type asyncLoadStorage struct {
	*storagetest.FaultyStorage
	ctx    context.Context // canceled when the storage closes
	cancel context.CancelFunc
	loads  sync.WaitGroup
	mu     sync.Mutex
	held   []func() // guarded by mu
}

func (s *asyncLoadStorage) Supports(capability reflect.Type) bool {
	return capability == reflect.TypeFor[storage.LoadStarter]() || s.FaultyStorage.Supports(capability)
}

func (s *asyncLoadStorage) StartLoad(oid raidstorage.OID, before raidstorage.TID, to storage.LoadAnswer) (storage.LoadSender, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held = append(s.held, func() {
		rev, err := s.LoadBefore(s.ctx, oid, before)
		to.Loaded(rev, err)
		to.Flush()
	})
	return s, true
}

func (s *asyncLoadStorage) SendLoads() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, load := range s.held {
		s.loads.Go(load)
	}
	s.held = nil
}

func (s *asyncLoadStorage) Close() error {
	s.cancel()
	err := s.FaultyStorage.Close()
	s.loads.Wait()
	return err
}

// loadsAsynchronously makes the named backends LoadStarters.
func (w *world) loadsAsynchronously(names ...string) {
	for i := range w.Config.Backends {
		b := &w.Config.Backends[i]
		for _, name := range names {
			if b.Name != name {
				continue
			}
			open := b.Open
			b.Open = func(ctx context.Context) (raidstorage.Storage, error) {
				s, err := open(ctx)
				if err != nil {
					return nil, err
				}
				later := &asyncLoadStorage{FaultyStorage: s.(*storagetest.FaultyStorage)}
				later.ctx, later.cancel = context.WithCancel(context.Background())
				return later, nil
			}
		}
	}
}

// pendingLoad receives the result of an asynchronous load.
type pendingLoad struct {
	t       *testing.T
	rev     raidstorage.Revision
	err     error
	loaded  int
	flushed chan struct{}
}

func (l *pendingLoad) Loaded(rev raidstorage.Revision, err error) {
	if l.loaded++; l.loaded > 1 {
		l.t.Errorf("answered again: %+v, %v", rev, err)
	}
	l.rev, l.err = rev, err
}

func (l *pendingLoad) Flush() {
	if l.flushed != nil {
		close(l.flushed)
		l.flushed = nil
	}
}

// start begins a load, and reports whether StartLoad accepted it.
func start(t *testing.T, m *raidstorage.Mirror, oid raidstorage.OID, before raidstorage.TID) (*pendingLoad, chan struct{}, bool) {
	l := &pendingLoad{t: t, flushed: make(chan struct{})}
	flushed := l.flushed
	held, begun := m.StartLoad(oid, before, l)
	if held != nil {
		held.SendLoads()
	}
	return l, flushed, begun
}

// asyncLoad loads asynchronously, as a server does.
func asyncLoad(t *testing.T, m *raidstorage.Mirror, oid raidstorage.OID, before raidstorage.TID) (raidstorage.Revision, error) {
	t.Helper()
	l, flushed, ok := start(t, m, oid, before)
	if !ok {
		t.Fatal("the load was not begun")
	}
	<-flushed
	return l.rev, l.err
}

func wantAsyncLoad(t *testing.T, m *raidstorage.Mirror, oid raidstorage.OID, want string) {
	t.Helper()
	rev, err := asyncLoad(t, m, oid, raidstorage.MaxTID)
	if err != nil || string(rev.Data) != want || rev.Next != 0 {
		t.Errorf("%v is %+v, %v, want %q", oid, rev, err, want)
	}
}

// A transaction that is finished on one backend but not acknowledged is invisible, even as the end
// of an earlier revision (rule R1).
//
// Without rule R1: A client reads data that is later lost.
func TestStartedLoadsShowWhatIsAcknowledged(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.loadsAsynchronously("b1", "b2")
		m := w.Start()
		first := w.MustCommit(m, 1, "one")
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Observe, Delay: 5 * time.Second, Times: 1})
		done := make(chan error, 1)
		go func() {
			_, err := mirrorfixture.Commit(m, 1, "two")
			done <- err
		}()
		synctest.Wait() // b1 has finished
		for range 4 {
			wantAsyncLoad(t, m, 1, "one")
		}
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		for range 4 {
			wantAsyncLoad(t, m, 1, "two")
			if rev, err := asyncLoad(t, m, 1, first+1); err != nil || string(rev.Data) != "one" || rev.Next == 0 {
				t.Errorf("the old revision is %+v, %v", rev, err)
			}
		}
	})
}

func TestFailedStartedLoadFailsOverToAnotherBackend(t *testing.T) {
	for what, fault := range map[string]storagetest.Fault{
		"failing": {Call: storagetest.CallLoad}, "hanging": {Call: storagetest.CallLoad, Kind: storagetest.Hang},
	} {
		t.Run(what, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.loadsAsynchronously("b1", "b2")
				w.Config.ReadPolicy = raidstorage.PrimaryFirst
				m := w.Start()
				w.MustCommit(m, 1, "x")
				w.Backend("b1").Inject(fault)
				var waits []chan struct{}
				var loads []*pendingLoad
				var held storage.LoadSender
				for range 3 {
					l := &pendingLoad{t: t, flushed: make(chan struct{})}
					loads, waits = append(loads, l), append(waits, l.flushed)
					var begun bool
					if held, begun = m.StartLoad(1, raidstorage.MaxTID, l); !begun {
						t.Fatal("not begun")
					}
				}
				held.SendLoads() // only now, because no load starts on a backend that has failed
				for i, l := range loads {
					if <-waits[i]; l.err != nil || string(l.rev.Data) != "x" {
						t.Errorf("%+v, %v", l.rev, l.err)
					}
				}
				w.WaitState(m, "b1", raidstorage.StateFailed)
				wantAsyncLoad(t, m, 1, "x")
				// The last backend is not removed for one failed read. The caller gets the error.
				w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallLoad, Times: 1})
				_, err := asyncLoad(t, m, 1, raidstorage.MaxTID)
				if _, ok := errors.AsType[*raidstorage.BackendError](err); !ok || !errors.Is(err, storagetest.ErrInjected) {
					t.Errorf("got %v, want the backend's error", err)
				}
				wantAsyncLoad(t, m, 1, "x")
			})
		})
	}
}

// A second attempt on the same backend would double the time limit of a read.
func TestStartedLoadIsNotRepeatedOnTheLastBackendAfterACommit(t *testing.T) {
	scenario(t, 1, func(t *testing.T, w *world) {
		w.loadsAsynchronously("b1")
		m := w.Start()
		w.MustCommit(m, 1, "x")
		flushed := make(chan struct{})
		l := &pendingLoad{t: t, flushed: flushed}
		held, begun := m.StartLoad(1, raidstorage.MaxTID, l)
		if !begun {
			t.Fatal("not begun")
		}
		w.MustCommit(m, 2, "y")
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallLoad, Times: 1})
		held.SendLoads()
		if <-flushed; !errors.Is(l.err, storagetest.ErrInjected) {
			t.Errorf("got %v, want the backend's error", l.err)
		}
	})
}

// An object that one backend lacks is requested from the others (rule R2).
func TestStartedLoadsDetectABackendThatLostAnObject(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.loadsAsynchronously("b1", "b2")
		w.Config.ReadPolicy = raidstorage.PrimaryFirst
		m := w.Start()
		w.MustCommit(m, 1, "x")
		if _, err := asyncLoad(t, m, 7, raidstorage.MaxTID); raidstorage.Classify(err) != raidstorage.ClassAnswer {
			t.Errorf("an object that is nowhere: %v", err)
		}
		w.WantInSync("b1", "b2")
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallLoad, Err: &raidstorage.NotFoundError{OID: 1}})
		wantAsyncLoad(t, m, 1, "x")
		w.WaitState(m, "b1", raidstorage.StateFailed)
	})
}

// If the next backend cannot load asynchronously, LoadBefore uses that same backend.
func TestLoadsAreSpreadOverBothKindsOfBackends(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.loadsAsynchronously("b2")
		m := w.Start()
		w.MustCommit(m, 1, "x")
		before := loads(m)
		for range 100 {
			if l, flushed, ok := start(t, m, 1, raidstorage.MaxTID); !ok {
				mirrorfixture.WantData(t, m, 1, "x")
			} else if <-flushed; l.err != nil {
				t.Error(l.err)
			}
		}
		after := loads(m)
		if a, b := after["b1"]-before["b1"], after["b2"]-before["b2"]; a != 50 || b != 50 {
			t.Errorf("%d and %d loads", a, b)
		}
	})
}

func TestCloseAnswersStartedLoads(t *testing.T) {
	scenario(t, 1, func(t *testing.T, w *world) {
		w.loadsAsynchronously("b1")
		m := w.Start()
		w.MustCommit(m, 1, "x")
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallLoad, Kind: storagetest.Hang})
		l, flushed, ok := start(t, m, 1, raidstorage.MaxTID)
		if !ok {
			t.Fatal("not begun")
		}
		if err := m.Close(); err != nil {
			t.Error(err)
		}
		if <-flushed; !errors.Is(l.err, raidstorage.ErrClosed) {
			t.Errorf("got %v", l.err)
		}
		if _, _, ok := start(t, m, 1, raidstorage.MaxTID); ok {
			t.Error("a load was begun after Close")
		}
	})
}

// embedding inherits StartLoad from the storage that it wraps, but denies being a LoadStarter,
// because its own LoadBefore does more.
type embedding struct {
	*asyncLoadStorage
	asked func()
}

func (e embedding) Supports(capability reflect.Type) bool {
	return capability != reflect.TypeFor[storage.LoadStarter]() && e.asyncLoadStorage.Supports(capability)
}

func (e embedding) StartLoad(raidstorage.OID, raidstorage.TID, storage.LoadAnswer) (storage.LoadSender, bool) {
	e.asked()
	return nil, false
}

func TestWrapperCanOptOutOfStartedLoads(t *testing.T) {
	scenario(t, 1, func(t *testing.T, w *world) {
		w.loadsAsynchronously("b1")
		open := w.Config.Backends[0].Open
		w.Config.Backends[0].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := open(ctx)
			return embedding{s.(*asyncLoadStorage), func() { t.Error("its StartLoad was called") }}, err
		}
		m := w.Start()
		w.MustCommit(m, 1, "x")
		if _, begun := m.StartLoad(1, raidstorage.MaxTID, &pendingLoad{t: t, flushed: make(chan struct{})}); begun {
			t.Error("a load was started")
		}
		mirrorfixture.WantData(t, m, 1, "x")
	})
}
