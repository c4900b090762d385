package compare

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/storage"
)

// InitialDescription marks the transaction in which ZODB stores the root object of a new database.
const InitialDescription = "initial database creation"

// ForcedDescription marks the transaction that a mirror commits after a forced start.
const ForcedDescription = "after a forced start: the root object is written again, unchanged"

// Blank reports whether s holds no data: its log is empty, or has only the transaction that ZODB commits
// when it first opens an empty storage. It reads one transaction header.
func Blank(ctx context.Context, s storage.Storage) (bool, error) {
	last, err := s.LastTID(ctx)
	if err != nil || last == 0 {
		return err == nil, err
	}
	for txn, err := range s.Iterate(loadhint.HeadersOnly(ctx), 1, last) {
		return err == nil && txn.TID == last && string(txn.Description) == InitialDescription, err
	}
	return false, nil
}
