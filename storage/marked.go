package storage

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/format/checksum"
)

// checkMarked is heal.CheckMarked, which this package cannot import.
func checkMarked(ctx context.Context, s Storage, txn *Meta, rec Record) error {
	if !checksum.IsDamaged(uint64(txn.TID), txn.Extension) {
		return nil
	}
	rev, err := s.LoadBefore(ctx, rec.OID, txn.TID+1)
	switch {
	case err != nil && !isNotFound(err):
		return err
	case rec.Data != nil && rev.Serial != txn.TID: // its oid is wrong
		return &CorruptError{Storage: s.Name(), Offset: -1, OID: rec.OID, TID: txn.TID, Reason: checksum.Mismatch}
	}
	return nil
}
