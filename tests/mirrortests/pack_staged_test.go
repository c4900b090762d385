package mirrortests

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// An object that is referenced again at any step before the switch is kept on all backends (rule
// K2).
//
// Without rule K2: An object that was referenced again in the meantime is removed from one backend.
func TestK2GarbageRelinkedBeforeTheSwitchIsKeptEverywhere(t *testing.T) {
	t.Parallel()
	for _, at := range []struct {
		backend string
		call    storagetest.Call
	}{
		{"b1", storagetest.CallStagePack}, {"b2", storagetest.CallStagePack}, {"b3", storagetest.CallStagePack},
		{"b1", storagetest.CallCatchUp}, {"b3", storagetest.CallCatchUp}, {"b1", storagetest.CallRelinked},
	} {
		t.Run(fmt.Sprint(at.backend, " ", at.call), func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				m := w.Start()
				through := w.tree(m)[2]
				w.MustCommit(m, 20, storagetest.Pickled("later garbage"))
				w.observe(at.backend, at.call, func() { w.MustCommit(m, 0, storagetest.Pickled("root", 1, 10)) })
				mustPack(t, m, through)
				for _, s := range w.Disks {
					mirrorfixture.WantData(t, s, 10, storagetest.Pickled("garbage", 11))
					mirrorfixture.WantData(t, s, 11, storagetest.Pickled("below garbage"))
				}
				w.WantEqual("b1", "b2", "b3")
				w.WantInSync("b1", "b2", "b3")
				w.wantPacked(through)
			})
		})
	}
}

// switchHook calls meanwhile under the commit slot, before the rest of the log is read and before
// the switch.
type switchHook struct {
	*storagetest.FaultyStorage
	meanwhile func()
}

func (s switchHook) StagePack(ctx context.Context, opts raidstorage.PackOptions) (storage.StagedPack, error) {
	staged, err := s.FaultyStorage.StagePack(ctx, opts)
	return switchHookPack{staged, s.meanwhile}, err
}

type switchHookPack struct {
	storage.StagedPack
	meanwhile func()
}

func (s switchHookPack) Relinked(ctx context.Context, after raidstorage.TID, decide func(context.Context) error) ([]raidstorage.OID, error) {
	return s.StagedPack.Relinked(ctx, after, func(ctx context.Context) error {
		defer s.meanwhile()
		return decide(ctx)
	})
}

// No commit happens between the decision and the switch, so a commit that references garbage at
// that time finds it gone on all backends (rule K2).
func TestK2NoCommitBetweenTheDecisionAndTheSwitch(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		var m *raidstorage.Mirror
		committed := make(chan raidstorage.TID, 1)
		for i := range w.Config.Backends {
			open := w.Config.Backends[i].Open
			w.Config.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
				s, err := open(ctx)
				if err != nil {
					return nil, err
				}
				return switchHook{s.(*storagetest.FaultyStorage), func() {
					go func() { committed <- w.MustCommit(m, 0, storagetest.Pickled("root", 1, 10)) }()
					synctest.Wait()
				}}, nil
			}
		}
		m = w.Start()
		through := w.tree(m)[2]
		var cut raidstorage.TID
		for _, b := range []string{"b1", "b2"} {
			w.observe(b, storagetest.CallSwitch, func() {
				if len(committed) > 0 {
					t.Error("a commit went through before the switch")
				}
			})
		}
		w.observe("b1", storagetest.CallEndPack, func() { cut = m.Status().Pack.Cut })
		mustPack(t, m, through)
		if tid := <-committed; tid <= cut {
			t.Errorf("commit %v is not later than the cut %v", tid, cut)
		}
		for _, s := range w.Disks {
			mirrorfixture.WantData(t, s, 10, "")
		}
		w.WantEqual("b1", "b2")
	})
}

// If garbage is referenced again each time the backends have prepared, the pack fails and changes
// nothing.
func TestPackFailsIfGarbageIsRelinkedInEveryAttempt(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		var refs []raidstorage.OID
		for oid := raidstorage.OID(100); oid < 110; oid++ {
			w.MustCommit(m, oid, storagetest.Pickled("garbage"))
		}
		through := w.tree(m)[2]
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallRelinked, Kind: storagetest.Observe, Hook: func() {
			refs = append(refs, raidstorage.OID(100+len(refs)))
			w.MustCommit(m, 0, storagetest.Pickled("root", append(refs, 1)...))
		}})
		epoch := w.Record().Epoch
		err := m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true})
		if i := mirrorfixture.WantErr[*raidstorage.InvalidError](t, "Pack", err); !strings.Contains(i.Reason, "repeatedly") {
			t.Errorf("the error does not mention the repeated attempts: %v", err)
		}
		if r := w.Record(); r.Epoch != epoch {
			t.Errorf("the record was changed: %s", r.Reason)
		}
		mirrorfixture.WantData(t, m, 10, storagetest.Pickled("garbage", 11))
		w.Backend("b1").Clear()
		mustPack(t, m, through)
		mirrorfixture.WantData(t, m, 10, "")
		for _, oid := range refs {
			mirrorfixture.WantData(t, m, oid, storagetest.Pickled("garbage"))
		}
		w.WantEqual("b1", "b2")
	})
}

// A backend that does not confirm its switch is removed after a timeout and then recovered. Commits
// wait no longer than that timeout.
func TestBackendThatHangsInTheSwitchIsDropped(t *testing.T) {
	for _, kind := range []storagetest.Kind{storagetest.HangHard, storagetest.Hang, storagetest.LoseReply} {
		t.Run(kind.String(), func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				w.Config.AutoRecover = raidstorage.AutoRecoverOn
				m := w.Start()
				through := w.tree(m)[2]
				b2 := w.Backend("b2")
				b2.Inject(storagetest.Fault{Call: storagetest.CallSwitch, Kind: kind, Times: 1})
				w.SetDown(true, "b2") // or its resync could interrupt the pack, which would start over and succeed
				begun, waited := time.Now(), time.Duration(0)
				w.observe("b1", storagetest.CallEndPack, func() { waited = time.Since(begun) })
				err := m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true})
				if b := mirrorfixture.WantErr[*raidstorage.BackendError](t, "Pack", err); b.Backend != "b2" {
					t.Errorf("the error is %v", err)
				}
				if waited > mirrorfixture.FinishTimeout+5*time.Second {
					t.Errorf("commits waited %v", waited)
				}
				w.MustCommit(m, 1, storagetest.Pickled("goes on"))
				b2.Release()
				w.SetDown(false, "b2")
				w.WaitState(m, "b2", raidstorage.StateInSync)
				w.WantInSync("b1", "b2", "b3")
				if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true}); err != nil {
					t.Errorf("the next pack: %v", err)
				}
				w.wantPacked(through)
				w.WantEqual("b1", "b2", "b3")
			})
		})
	}
}

// A backend that fails to prepare is reported and stays unpacked. If all backends fail, nothing
// changes.
func TestBackendThatCannotPrepareIsReported(t *testing.T) {
	for _, call := range []storagetest.Call{storagetest.CallStagePack, storagetest.CallCatchUp, storagetest.CallRelinked} {
		t.Run(string(call), func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				m := w.Start()
				through := w.tree(m)[2]
				epoch := w.Record().Epoch
				for _, b := range []string{"b1", "b2"} {
					w.Backend(b).Inject(storagetest.Fault{Call: call, Times: 1})
				}
				err := m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true})
				if !errors.Is(err, storagetest.ErrInjected) || w.Record().Epoch != epoch {
					t.Errorf("none could prepare: %v, at epoch %d, which was %d", err, w.Record().Epoch, epoch)
				}
				mirrorfixture.WantData(t, m, 10, storagetest.Pickled("garbage", 11))
				w.Backend("b1").Inject(storagetest.Fault{Call: call, Times: 1})
				err = m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true})
				if b := mirrorfixture.WantErr[*raidstorage.BackendError](t, "Pack", err); b.Backend != "b1" || !errors.Is(err, storagetest.ErrInjected) {
					t.Errorf("b1 could not prepare: %v", err)
				}
				if r := w.Record(); len(r.Unpacked) != 1 || r.Unpacked[0] != "b1" || r.Lock != nil {
					t.Errorf("unpacked are %v, lock %v", r.Unpacked, r.Lock)
				}
				mirrorfixture.WantData(t, w.Disks[1], 10, "")
				mustPack(t, m, through)
				w.wantPacked(through)
				w.WantEqual("b1", "b2")
			})
		})
	}
}

// Staged files are removed if the pack does not reach its cut.
func TestPreparedFilesAreRemoved(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	cfg := raidstorage.Config{Membership: new(raidstorage.MemoryRegister)}
	faulty := map[string]*storagetest.FaultyStorage{}
	var opening sync.Mutex
	for _, name := range []string{"b1", "b2"} {
		if err := os.Mkdir(filepath.Join(dir, name), 0o777); err != nil {
			t.Fatal(err)
		}
		cfg.Backends = append(cfg.Backends, raidstorage.Backend{Name: name, Open: func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := filestorage.Open(ctx, filepath.Join(dir, name, "Data.fs"), filestorage.Options{Durability: filestorage.NoSync})
			if err != nil {
				return nil, err
			}
			opening.Lock() // backends are opened concurrently
			defer opening.Unlock()
			faulty[name] = storagetest.Faulty(s)
			return faulty[name], nil
		}})
	}
	prepared := func() []string {
		files, err := filepath.Glob(filepath.Join(dir, "*", "Data.fs.pack*"))
		if err != nil {
			t.Fatal(err)
		}
		return files
	}
	m, err := raidstorage.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	w := newWorld(t, 0)
	through := w.tree(m)[2]
	for name, cause := range map[string]func(cancel context.CancelFunc){
		"cancelled": func(cancel context.CancelFunc) { cancel() },
		"failed":    func(context.CancelFunc) {},
	} {
		ctx, cancel := context.WithCancel(t.Context())
		fault := storagetest.Fault{Call: storagetest.CallCatchUp, Times: 1, Hook: func() {
			if len(prepared()) != 2 {
				t.Errorf("%s: prepared are %v", name, prepared())
			}
		}}
		faulty["b1"].Inject(fault)
		fault.Hook = func() { cause(cancel) }
		faulty["b2"].Inject(fault)
		if err := m.Pack(ctx, raidstorage.PackOptions{Through: through, GC: true}); err == nil {
			t.Errorf("%s: the pack succeeded", name)
		}
		cancel()
		if left := prepared(); len(left) > 0 {
			t.Errorf("%s: left over are %v", name, left)
		}
	}
	// They are also removed if the mirror closes during the pack.
	var closed error
	done := make(chan struct{})
	faulty["b2"].Inject(storagetest.Fault{Call: storagetest.CallCatchUp, Kind: storagetest.Hang, Times: 1, Hook: func() {}})
	go func() {
		defer close(done)
		closed = m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true})
	}()
	if err := faulty["b2"].WaitFor(t.Context(), storagetest.CallCatchUp, 3); err != nil {
		t.Fatal(err)
	}
	if err := m.Close(); err != nil {
		t.Error(err)
	}
	<-done
	if !errors.Is(closed, raidstorage.ErrClosed) || len(prepared()) > 0 {
		t.Errorf("after Close the pack returned %v, and left %v", closed, prepared())
	}
}

// A call to a staged pack that was abandoned because a disk hangs must return before the staged
// pack is released.
func TestAStagedPackMakesOneCallAtATime(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		through := w.tree(m)[2]
		var mu sync.Mutex
		running := false
		b1 := w.Backend("b1")
		ctx, cancel := context.WithCancel(t.Context())
		b1.Inject(storagetest.Fault{Call: storagetest.CallCatchUp, Kind: storagetest.Observe, Times: 1, Hook: func() {
			mu.Lock()
			running = true
			mu.Unlock()
			cancel()
			time.Sleep(time.Hour) // ignores the context
			mu.Lock()
			running = false
			mu.Unlock()
		}})
		b1.Inject(storagetest.Fault{Call: storagetest.CallEndPack, Kind: storagetest.Observe, Hook: func() {
			mu.Lock()
			defer mu.Unlock()
			if running {
				t.Error("the pack is ended while another call of it runs")
			}
		}})
		began := time.Now()
		if err := m.Pack(ctx, raidstorage.PackOptions{Through: through, GC: true}); err == nil {
			t.Error("a pack that was given up has succeeded")
		}
		if took := time.Since(began); took > time.Minute {
			t.Errorf("the abandoned pack returned after %v, want at most 1m", took)
		}
		time.Sleep(2 * time.Hour)
		synctest.Wait()
		w.MustCommit(m, 1, storagetest.Pickled("goes on"))
	})
}
