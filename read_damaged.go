package raidstorage

import (
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/blobundo"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// A backend refuses the load of a record that fails its sums. A copy of that record has only the damage mark, which is
// too costly to look for in each load. The mirror therefore looks for it in the transactions that it lists (rule Q17).

// MayBeMarked implements guard.Owner.
func (s *session) MayBeMarked(tid TID) bool {
	known := s.m.damage.Transactions()
	if _, listed := known.On[tid]; !listed && !known.More {
		return false
	}
	// Without a backend that can clear a mark, an operator could never end the error.
	return slices.ContainsFunc(s.m.view.Load().sessions, func(s *session) bool {
		_, err := Can[storage.Mender](s.storage)
		return err == nil
	})
}

// isListed reports whether s may have a damaged transaction. A standby cannot look for marks, so it then loads from the leader.
func (d *knownDamage) isListed(s *session) bool {
	awaitsRecheck := s.awaitsRecheck.Load() // first, because the recheck clears it after it has updated the list
	known := d.Transactions()
	for tid := range known.On {
		if awaitsRecheck || d.has(s, tid) {
			return true
		}
	}
	return known.More
}

// checkUndos returns an error if the transactions in undone cannot be undone after last, although the backends agree to it.
func (m *Mirror) checkUndos(ctx context.Context, last TID, undone []TID) error {
	for _, tid := range undone {
		if err := m.checkRestored(ctx, tid); err != nil {
			return err
		}
	}
	return blobundo.Check(ctx, m, last, undone)
}

// checkRestored returns an error if an undo of transaction tid would restore a damaged record. The undo would have no
// mark, so a backend with a marked copy of that record would serve it.
func (m *Mirror) checkRestored(ctx context.Context, tid TID) error {
	if !m.damage.any() {
		return nil
	}
	for txn, err := range m.Iterate(loadhint.IgnoreBlobs(ctx), tid, tid) {
		if err != nil {
			return err
		}
		for rec, err := range txn.Records {
			if err != nil {
				return err
			}
			if _, err := m.LoadBefore(ctx, rec.OID, tid); heal.IsConfined(err) {
				return err
			}
		}
	}
	return nil
}
