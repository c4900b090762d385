package mirrortests

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// TestFirstStartAcceptsOnlyCompatibleLogs checks which combinations of logs a first start accepts (rule S3).
//
// Without rule S3: An empty disk that responds first becomes authoritative.
func TestFirstStartAcceptsOnlyCompatibleLogs(t *testing.T) {
	t.Parallel()
	seed := func(t *testing.T, s raidstorage.Storage, from, n int) {
		for i := from; i < n; i++ {
			storagetest.Transact(t, s, raidstorage.Meta{TID: raidstorage.TID(i+1) << 32}, func(txn raidstorage.Txn) error {
				return txn.Store(context.Background(), raidstorage.OID(i%3), raidstorage.TID(max(0, i-2))<<32, []byte(fmt.Sprint(i)))
			})
		}
	}
	t.Run("an empty one and one behind are recovered from the newest", func(t *testing.T) {
		scenario(t, 3, func(t *testing.T, w *world) {
			w.Config.AutoRecover = raidstorage.AutoRecoverOn
			w.Config.WriteQuorum = 1
			seed(t, w.Disks[1], 0, 20)
			seed(t, w.Disks[2], 0, 7)
			m := w.Start()
			w.WaitState(m, "b1", raidstorage.StateInSync)
			w.WaitState(m, "b3", raidstorage.StateInSync)
			if log := w.WantEqual("b1", "b2", "b3"); len(log) != 20 {
				t.Errorf("%d transactions, want 20", len(log))
			}
		})
	})
	t.Run("an unreachable one is refused", func(t *testing.T) {
		scenario(t, 2, func(t *testing.T, w *world) {
			w.SetDown(true, "b2")
			_, err := raidstorage.Open(t.Context(), w.Config)
			start, ok := errors.AsType[*raidstorage.StartError](err)
			if !ok || !strings.Contains(start.Backends["b2"], mirrorfixture.ErrDown.Error()) {
				t.Errorf("got %v, want a *StartError about b2", err)
			}
			w.Config.Force = []string{"b1"}
			w.Start()
			w.WantInSync("b1")
		})
	})
	t.Run("equal ones are all in sync", func(t *testing.T) {
		scenario(t, 2, func(t *testing.T, w *world) {
			seed(t, w.Disks[0], 0, 5)
			seed(t, w.Disks[1], 0, 5)
			w.Start()
			w.WantInSync("b1", "b2")
		})
	})
}

// A mirror starts for the first time with an existing database (rule S3).
func TestFirstStartWithAnExistingDatabase(t *testing.T) {
	t.Parallel()
	for what, force := range map[string][]string{"all are there": nil, "the empty ones are away": {"b1"}} {
		t.Run(what, func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				w.Config.AutoRecover = raidstorage.AutoRecoverOn
				w.MustCommit(w.Disks[0].Another("before"), 1, "old data")
				w.Config.Force = force
				w.SetDown(force != nil, "b2", "b3")
				m := w.Start()
				w.SetDown(false, "b2", "b3")
				mirrorfixture.WantData(t, m, 1, "old data")
				w.WaitState(m, "b2", raidstorage.StateInSync)
				w.WaitState(m, "b3", raidstorage.StateInSync)
				w.MustCommit(m, 1, "new data")
				w.WantEqual("b1", "b2", "b3")
			})
		})
	}
}

// Unrelated databases are not mixed, and choosing one does not modify the other (rule S3).
func TestFirstStartDoesNotMixUnrelatedDatabases(t *testing.T) {
	t.Parallel()
	for what, packed := range map[string]bool{"two databases": false, "one was packed beyond the other": true} {
		t.Run(what, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				for i := range 2 {
					s := w.Disks[i].Another("before")
					for k := range 3 {
						who := i
						if packed {
							who = 0
						}
						storagetest.Transact(t, s, raidstorage.Meta{TID: raidstorage.TID(k+1) << 32}, func(txn raidstorage.Txn) error {
							return txn.Store(t.Context(), 1, raidstorage.TID(k)<<32, []byte(storagetest.Pickled(fmt.Sprint(who, k))))
						})
					}
				}
				if packed {
					s := w.Disks[0].Another("later")
					storagetest.Transact(t, s, raidstorage.Meta{TID: 4 << 32}, func(txn raidstorage.Txn) error {
						return txn.Store(t.Context(), 1, 3<<32, []byte(storagetest.Pickled("later")))
					})
					w.packExternally(0, raidstorage.PackOptions{Through: 4 << 32})
				}
				w.wantLines("first start", "an operator must choose", "it has nothing in common with b2", "b2 holds 3 transactions", "-force b1 or -force b2", "The other backends lose nothing")
				w.Config.Force = []string{"b1"}
				m := w.Start()
				w.WantInSync("b1")
				mirrorfixture.WantErr[*raidstorage.DivergedError](t, "Recover", m.Recover(t.Context(), "b2"))
				if end, err := w.Disks[1].Another("after").LastTID(t.Context()); end != 3<<32 || err != nil {
					t.Errorf("b2 ends with %v (%v)", end, err)
				}
			})
		})
	}
}

// At the first start, backends that were packed differently are not considered equal (rule S3).
func TestFirstStartDetectsDifferentlyPackedBackends(t *testing.T) {
	t.Parallel()
	for _, opts := range []raidstorage.PackOptions{{}, {GC: true}} {
		t.Run(fmt.Sprintf("%+v", opts), func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				m, tids := w.withDisabledBackend()
				if err := m.Recover(t.Context(), "b2"); err != nil {
					t.Fatal(err)
				}
				m.Close()
				opts.Through = tids[2]
				w.packExternally(0, opts)
				w.Register = &mirrorfixture.Register{}
				w.Config.Membership = w.Register
				m = w.Start()
				w.WantInSync("b1")
				if err := m.Recover(t.Context(), "b2"); err != nil {
					t.Fatal(err)
				}
				w.WantInSync("b1", "b2")
				w.wantSameObjects(0, 1, 10, 11)
				w.WantEqual("b1", "b2")
			})
		})
	}
}
