package mirrortests

import (
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A pack to the current time removes what the last transaction made unreachable, even on backends
// that find their own garbage. Their logs still end with the last acknowledged transaction (rule
// K6).
//
// Without rule K6: A ZEO server drops a last transaction that is entirely garbage, and its log ends
// earlier than the others. Packing to an earlier time instead would not free what was just deleted.
func TestK6PackToNowRemovesWhatTheLastTransactionUnlinked(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name    string
		selfish []string
		last    func(w *world, m *raidstorage.Mirror) raidstorage.TID
		again   bool // the root object is rewritten
	}{
		{"of the root object, own collectors only", []string{"b1", "b2"}, func(w *world, m *raidstorage.Mirror) raidstorage.TID {
			return w.MustCommit(m, 0, storagetest.Pickled("root"))
		}, false},
		{"of another object, own collectors only", []string{"b1", "b2"}, func(w *world, m *raidstorage.Mirror) raidstorage.TID {
			return w.MustCommit(m, 1, storagetest.Pickled("folder"))
		}, true},
		{"of another object, both kinds", []string{"b2"}, func(w *world, m *raidstorage.Mirror) raidstorage.TID {
			return w.MustCommit(m, 1, storagetest.Pickled("folder"))
		}, true},
		{"garbage itself", []string{"b1", "b2"}, func(w *world, m *raidstorage.Mirror) raidstorage.TID {
			w.MustCommit(m, 1, storagetest.Pickled("folder"))
			return w.MustCommit(m, 3, storagetest.Pickled("nobody leads here"))
		}, true},
		{"files only", nil, func(w *world, m *raidstorage.Mirror) raidstorage.TID {
			return w.MustCommit(m, 1, storagetest.Pickled("folder"))
		}, false},
	} {
		t.Run(test.name, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.MakeZEOLike(test.selfish...)
				m := w.Start()
				w.MustCommit(m, 2, storagetest.Pickled("large"))
				w.MustCommit(m, 1, storagetest.Pickled("folder", 2))
				w.MustCommit(m, 0, storagetest.Pickled("root", 1))
				last := test.last(w, m)
				var told []raidstorage.Invalidation
				defer m.Subscribe(func(i raidstorage.Invalidation) { told = append(told, i) })()
				for range 2 {
					mustPack(t, m, raidstorage.MaxTID)
				}
				for i := range 2 {
					w.wantNotFound(i, 2)
					w.wantNotFound(i, 3)
				}
				end, err := m.LastTID(t.Context())
				if err != nil {
					t.Fatal(err)
				}
				if again := end != last; again != test.again {
					t.Errorf("the last transaction is %v, it was %v; want another one: %v", end, last, test.again)
				}
				if test.again && (len(told) != 1 || told[0].TID != end || !slices.Equal(told[0].OIDs, []raidstorage.OID{0})) {
					t.Errorf("subscribers received %v, want one invalidation of the root object", told)
				}
				w.WantInSync("b1", "b2")
				w.WantEqual("b1", "b2")
				w.wantPacked(w.Record().PackHorizon)
				if horizon := w.Record().PackHorizon; horizon < last {
					t.Errorf("the pack time is %v, before %v", horizon, last)
				}
				// A restart would take the end of each log for the last transaction.
				for _, s := range w.Disks[:2] {
					if got := logEnd(t, s); got != end {
						t.Errorf("a log ends at %v, the last acknowledged transaction is %v", got, end)
					}
				}
			})
		})
	}
}

// logEnd returns the last tid in the log of s.
func logEnd(t *testing.T, s raidstorage.Storage) (last raidstorage.TID) {
	t.Helper()
	for txn, err := range s.Iterate(t.Context(), 0, raidstorage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
		last = txn.TID
	}
	return last
}
