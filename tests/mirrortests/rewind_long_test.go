//go:build long

package mirrortests

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// randomEdit changes, links, unlinks, creates or deletes an object, or undoes the last transaction.
func (w *world) randomEdit(m *raidstorage.Mirror, rng *rand.Rand, step int) {
	ctx := w.T.Context()
	state := reachableState(w.T, m)
	live := slices.Sorted(maps.Keys(state))
	oid, fresh, text := live[rng.IntN(len(live))], storage.OID(step+1), fmt.Sprint("step ", step)
	refs, err := pickleref.References(nil, []byte(state[oid]))
	switch kind := rng.IntN(10); {
	case err != nil: // the contents of a blob
		w.commitBlob(m, oid, text)
	case kind == 0:
		last := m.Status().LastTID
		_, err := storage.Update(ctx, m, storage.Meta{}, func(txn storage.Txn) error { return storage.Undo(ctx, txn, last) })
		if _, refused := errors.AsType[*storage.UndoError](err); err != nil && !refused {
			w.T.Fatal(err)
		}
	case kind < 3 && len(refs) > 0:
		w.MustCommit(m, oid, storagetest.Pickled(text, refs[1:]...))
		if _, linked := reachableState(w.T, m)[refs[0]]; !linked && kind == 1 { // as external garbage collection does
			if _, err := storage.Update(ctx, m, storage.Meta{}, func(txn storage.Txn) error { return txn.Delete(ctx, refs[0], w.Serial(m, refs[0])) }); err != nil {
				w.T.Fatal(err)
			}
			w.MustCommit(m, oid, storagetest.Pickled(text+" again", refs[1:]...))
		}
	case kind < 5:
		w.commitBlob(m, fresh, text)
		w.MustCommit(m, oid, storagetest.Pickled(text, append(refs, fresh)...))
	case kind < 8:
		w.MustCommit(m, fresh, storagetest.Pickled(text))
		w.MustCommit(m, oid, storagetest.Pickled(text, append(refs, fresh)...))
	default:
		w.MustCommit(m, oid, storagetest.Pickled(text, refs...))
	}
}

// TestRewindAndViewMatchRandomHistories compares both with the states recorded along a history of
// edits, undos, deletions, packs and earlier rewinds.
func TestRewindAndViewMatchRandomHistories(t *testing.T) {
	t.Parallel()
	first := seeded.Seed(t)
	for seed := first; seed < first+12; seed++ {
		scenarioIn(t, 2, func(t *testing.T, w *world) {
			rng := rand.New(rand.NewPCG(seed, 0))
			w.Config.SpoolBytes = 200 // larger rewinds spill to a file
			m := w.Start()
			w.MustCommit(m, 0, storagetest.Pickled("root"))
			tids := []storage.TID{w.MustCommit(m, 0, storagetest.Pickled("root again"))}
			states := map[storage.TID]map[storage.OID]string{tids[0]: reachableState(t, m)}
			for step := range 60 {
				time.Sleep(time.Second) // simulated
				switch to := tids[rng.IntN(len(tids))]; rng.IntN(12) {
				case 0:
					mustPack(t, m, to)
					tids = slices.DeleteFunc(tids, func(tid storage.TID) bool { return tid < to })
				case 1, 2:
					view, err := past.Open(t.Context(), "view", m, to, time.Now())
					if err != nil {
						t.Fatal(err)
					}
					mustRewind(t, m, to)
					for _, s := range []storage.Storage{view, m} {
						if diff := cmp.Diff(states[to], reachableState(t, s)); diff != "" {
							t.Fatalf("seed %d, step %d, %s (-want +got):\n%s", seed, step, s.Name(), diff)
						}
					}
				default:
					w.randomEdit(m, rng, step)
				}
				last := m.Status().LastTID
				tids, states[last] = append(tids, last), reachableState(t, m)
			}
			w.WantEqual("b1", "b2")
		})
	}
}
