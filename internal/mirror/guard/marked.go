package guard

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// loading returns the context for loads. Maintenance gets the records that fail a client's load (rule Q17), because
// starts, resyncs, verifications and backups must get past them.
func (s *Storage) loading(ctx context.Context) context.Context {
	if s.purpose == Maintain {
		return heal.ForCopy(ctx)
	}
	return ctx
}

// checkMark fails the load of a revision whose transaction was copied to this backend with the damage mark. The sums
// of such a copy are those of the damaged bytes, so the backend itself notices nothing.
func (s *Storage) checkMark(ctx context.Context, oid storage.OID, tid storage.TID) error {
	if !s.r.owner.MayBeMarked(tid) || !heal.RefusesDamage(ctx) {
		return nil
	}
	if loadhint.IsOptional(ctx) {
		return loadhint.ErrWouldWait
	}
	return s.readMark(ctx, oid, tid)
}

// readMark is a function of its own because its loop allocates on entry, which each load would pay for.
func (s *Storage) readMark(ctx context.Context, oid storage.OID, tid storage.TID) error {
	for txn, err := range s.Iterate(loadhint.HeadersOnly(ctx), tid, tid) { // a header has only a stored mark
		if err == nil && compare.IsDamaged(txn) {
			return heal.DamagedRecord(oid)
		}
		return err
	}
	return nil
}
