package mirrortests

import (
	"context"
	"errors"
	"log/slog"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// plainBackend returns a backend without optional interfaces.
func plainBackend(name string) raidstorage.Backend {
	db := memstorage.New(name)
	return raidstorage.Backend{Name: name, Open: func(context.Context) (raidstorage.Storage, error) {
		return struct{ raidstorage.Storage }{db.Another(name)}, nil
	}}
}

func TestLostCapabilitiesAreLogged(t *testing.T) {
	t.Parallel()
	type backends = []raidstorage.Backend
	for name, c := range map[string]struct {
		first, added backends
		want         int
	}{
		"at the start":       {first: backends{memstorage.Backend("a"), plainBackend("plain")}, want: 1},
		"when added":         {first: backends{memstorage.Backend("a")}, added: backends{plainBackend("plain")}, want: 1},
		"not if all have it": {first: backends{memstorage.Backend("a")}, added: backends{memstorage.Backend("b")}},
		"not if none has it": {first: backends{plainBackend("a"), plainBackend("plain")}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				var log strings.Builder
				m, err := raidstorage.Open(t.Context(), raidstorage.Config{
					Backends: c.first, Membership: &raidstorage.MemoryRegister{}, Logger: slog.New(slog.NewTextHandler(&log, nil)),
				})
				if err != nil {
					t.Fatal(err)
				}
				for _, b := range c.added {
					if err := m.Add(t.Context(), b); err != nil {
						t.Error(err)
					}
				}
				synctest.Wait()
				if err := m.Close(); err != nil {
					t.Error(err)
				}
				const message = "backend takes capabilities away from the mirror"
				line := message + `" backend=plain capabilities="[Undoer Historian BlobLoader Packer RecordIterator Sizer]"`
				if strings.Count(log.String(), message) != c.want || strings.Count(log.String(), line) != c.want {
					t.Errorf("want %d warnings in the log:\n%s", c.want, &log)
				}
			})
		})
	}
}

func TestStatusNamesTheBackendThatTakesHistoryAndPacksAway(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := openMirrorOf(t, memstorage.Backend("a"), memstorage.Backend("b"))
		wantSame(t, "add", m.Add(t.Context(), plainBackend("plain")), nil)
		wantSame(t, "resync", m.WaitForBackend(t.Context(), "plain", raidstorage.StateInSync), nil)
		const want = "backend plain: the mirror lacks history (Historian) and packs (Packer), because this backend does"
		if w := m.Status().Warnings; len(w) != 1 || w[0].Kind != "capabilities-lost" || w[0].String() != want {
			t.Errorf("the warnings are %v", w)
		}
		wantSame(t, "disable", m.Disable(t.Context(), "plain", "test"), nil)
		wantSame(t, "warnings without the backend", len(m.Status().Warnings), 0)
		wantSame(t, "warnings if no backend has more", len(openMirrorOf(t, plainBackend("a"), plainBackend("b")).Status().Warnings), 0)
	})
}

// featureless is a storage without blobs, undo and packs.
type featureless struct{ storage.Forwarder }

func (featureless) Supports(reflect.Type) bool { return false }

func (f featureless) Begin(ctx context.Context, meta raidstorage.Meta) (raidstorage.Txn, error) {
	txn, err := f.Inner.Begin(ctx, meta)
	return bloblessTxn{txn}, err
}

type bloblessTxn struct{ raidstorage.Txn }

func (t bloblessTxn) Restore(ctx context.Context, r raidstorage.Record) error {
	if r.OpenBlob != nil {
		return &raidstorage.UnsupportedError{Capability: "BlobTxn"}
	}
	return t.Txn.Restore(ctx, r)
}

func (w *world) makeFeatureless(i int) {
	w.Config.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
		s, err := w.Opener(i)(ctx)
		return featureless{storage.Forwarder{Inner: s}}, err
	}
}

// cutOff makes a backend unreachable, and commits without it.
func (w *world) cutOff(m *raidstorage.Mirror, name string) {
	w.SetDown(true, name)
	w.Backend(name).CutOff()
	w.MustCommit(m, 1, "without "+name)
}

// optionalWrites returns the results of an upload, an undo and a pack.
func (w *world) optionalWrites(m *raidstorage.Mirror) map[string]error {
	ctx, results := w.T.Context(), make(map[string]error)
	_, results["upload"] = raidstorage.Transact(ctx, m, raidstorage.Meta{}, func(tx *raidstorage.Tx) error {
		return tx.PutBlob(2, []byte("logo"), strings.NewReader("x"), 1)
	})
	last := w.MustCommit(m, 1, "mistake")
	_, results["undo"] = raidstorage.Update(ctx, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		return raidstorage.Undo(ctx, txn, last)
	})
	results["pack"] = m.Pack(ctx, raidstorage.PackOptions{Through: last})
	return results
}

func (w *world) wantOptionalWrites(m *raidstorage.Mirror) {
	w.T.Helper()
	for what, err := range w.optionalWrites(m) {
		if err != nil {
			w.T.Errorf("%s: %v", what, err)
		}
	}
}

func (w *world) wantOptionalWritesRefused(m *raidstorage.Mirror, backend string) {
	w.T.Helper()
	for what, err := range w.optionalWrites(m) {
		if !errors.Is(err, errors.ErrUnsupported) || !strings.Contains(err.Error(), "backend "+backend) {
			w.T.Errorf("%s returned %v, want a refusal that names %s", what, err, backend)
		}
	}
}

// Without rule V20: B2 can neither pack nor store blobs, so the mirror refuses both. During a short outage of B2, the
// nightly pack succeeds, and B2 can never rejoin.
func TestAbsentBackendWithoutFeaturesCanRejoin(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.makeFeatureless(1)
		m := w.Start()
		w.MustCommit(m, 1, "one")
		w.cutOff(m, "b2")
		w.wantOptionalWritesRefused(m, "b2")
		w.SetDown(false, "b2")
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		w.WantEqual("b1", "b2")
	})
}

func TestAbsentBackendOfANestedMirrorLimitsTheWrites(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		inner, _ := w.nest()
		inner.Config.WriteQuorum = 1
		inner.makeFeatureless(1)
		m := w.Start()
		inner.cutOff(m, "b2")
		w.wantOptionalWritesRefused(m, "b2")
		w.WantInSync("b1", "b2")
	})
}

func TestWritesAreNotLimitedByOtherAbsentBackends(t *testing.T) {
	t.Parallel()
	for what, start := range map[string]func(*testing.T, *world) *raidstorage.Mirror{
		"it has the features": func(t *testing.T, w *world) *raidstorage.Mirror {
			w.Config.Backends[1].Open = w.Opener(1)
			m := w.Start()
			w.cutOff(m, "b2")
			return m
		},
		"it is disabled": func(t *testing.T, w *world) *raidstorage.Mirror {
			m := w.Start()
			wantSame(t, "disable", m.Disable(t.Context(), "b2", "for good"), nil)
			return m
		},
		"it is a spare": func(t *testing.T, w *world) *raidstorage.Mirror {
			m := w.Start()
			change := m.Settings()
			change.Backends[1].Role, change.WriteQuorum, change.StartQuorum = raidstorage.RoleSpare, 0, 0
			wantSame(t, "change", m.Change(t.Context(), change), nil)
			return m
		},
		"it has been absent since the start": func(t *testing.T, w *world) *raidstorage.Mirror {
			m := w.Start()
			w.cutOff(m, "b2")
			wantSame(t, "close", m.Close(), nil)
			return w.Start()
		},
		"it cannot join anyway": func(t *testing.T, w *world) *raidstorage.Mirror {
			m := w.StartOn(1)
			w.wantOptionalWrites(m)
			wantSame(t, "add", m.Add(t.Context(), w.All[1]), nil)
			mirrorfixture.WantErr[*raidstorage.UnsupportedError](t, "recover", m.Recover(t.Context(), "b2"))
			return m
		},
	} {
		t.Run(what, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.makeFeatureless(1)
				w.wantOptionalWrites(start(t, w))
			})
		})
	}
}
