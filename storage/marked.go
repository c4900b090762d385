package storage

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/base/checksum"
)

// CheckMarked gives the ZEO server and the commands the check that [Follow] makes.
func (privateAPI) CheckMarked(ctx context.Context, s Storage, txn *Meta, rec Record) error {
	return checkMarked(ctx, s, txn, rec)
}

// checkMarked returns an error if rec may be damaged, for a reader that does not look for the damage mark of txn
// (rule Q17). The mark covers a whole transaction, but a load knows which of its records are intact.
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
