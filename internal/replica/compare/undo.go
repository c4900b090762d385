package compare

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/storage"
)

// FirstSpanningUndo returns the first transaction after through, up to last, that repeats a revision which had been
// replaced by the time through, or 0. It reads that part of the log, and makes one load for each repeated revision.
func FirstSpanningUndo(ctx context.Context, s storage.Storage, through, last storage.TID) (storage.TID, error) {
	for txn, err := range s.Iterate(loadhint.IgnoreBlobs(ctx), through+1, last) {
		if err != nil {
			return 0, err
		}
		for record, err := range txn.Records {
			if err != nil {
				return 0, err
			}
			if record.DataTID == 0 || record.DataTID > through {
				continue
			}
			then, err := s.LoadBefore(ctx, record.OID, through+1)
			if err != nil && !errtype.Is[*storage.NotFoundError](err) {
				return 0, err
			}
			if then.Serial != record.DataTID {
				return txn.TID, nil
			}
		}
	}
	return 0, nil
}
