package mirrortests

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// staleIndex loads the revisions as of a past tid, once that is set. Its log is intact.
type staleIndex struct {
	*storagetest.FaultyStorage
	asOf *atomic.Uint64
}

func (s staleIndex) LoadBefore(ctx context.Context, oid raidstorage.OID, before raidstorage.TID) (raidstorage.Revision, error) {
	asOf := raidstorage.TID(s.asOf.Load())
	if asOf == 0 {
		return s.FaultyStorage.LoadBefore(ctx, oid, before)
	}
	rev, err := s.FaultyStorage.LoadBefore(ctx, oid, min(before, asOf+1))
	rev.Next = 0
	return rev, err
}

// Rule R2: when one backend lacks an object and another has a stale revision, the read returns
// the revision of the intact backend, wherever that is listed.
func TestObjectMissingOnOneBackendIsReadFromAnother(t *testing.T) {
	t.Parallel()
	for _, stale := range []int{1, 2} {
		t.Run(mirrorfixture.Name(stale), func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				var asOf atomic.Uint64
				open := w.Config.Backends[stale].Open
				w.Config.Backends[stale].Open = func(ctx context.Context) (raidstorage.Storage, error) {
					s, err := open(ctx)
					if err != nil {
						return nil, err
					}
					return staleIndex{s.(*storagetest.FaultyStorage), &asOf}, nil
				}
				w.Config.ReadPolicy, w.Config.StartQuorum = raidstorage.PrimaryFirst, 1
				m := w.Start()
				old := w.MustCommit(m, 1, "old")
				w.MustCommit(m, 1, "new")
				asOf.Store(uint64(old))
				w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallLoad, Err: &raidstorage.NotFoundError{OID: 1}})
				mirrorfixture.WantData(t, m, 1, "new")
			})
		})
	}
}
