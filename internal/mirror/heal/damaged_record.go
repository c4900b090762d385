package heal

import (
	"context"
	"fmt"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/format/checksum"
	"github.com/zeoraid/raidstorage/storage"
)

// RecordHint is the remedy for a record of which a mirror has no intact copy.
const RecordHint = `run "zeoraid verify -repair" or, to use the data as it is, "zeoraid verify -accept-damage"`

// DamagedRecord returns the error with which a backend fails the load of a damaged record of oid (rule Q17).
func DamagedRecord(oid storage.OID) error {
	return &ConfinedError{Err: fmt.Errorf("a record of object %v fails its checksum, and no intact copy was found; %s", oid, RecordHint)}
}

// RefusesDamage reports whether a load under ctx fails at a record without an intact copy. Copies and verifications
// get such a record as it is.
func RefusesDamage(ctx context.Context) bool { return exactMode(ctx) == Repairing && !IsDirect(ctx) }

// CheckMarked returns an error if rec may be damaged, for a reader that does not look for the damage mark of txn
// (rule Q17). The mark covers a whole transaction, but a load knows which of its records are intact.
func CheckMarked(ctx context.Context, s storage.Storage, txn *storage.Meta, rec storage.Record) error {
	if !checksum.IsDamaged(uint64(txn.TID), txn.Extension) {
		return nil
	}
	rev, err := s.LoadBefore(ctx, rec.OID, txn.TID+1)
	switch {
	case err != nil && !errtype.Is[*storage.NotFoundError](err):
		return err
	case rec.Data != nil && rev.Serial != txn.TID: // its oid is wrong
		return &storage.CorruptError{Storage: s.Name(), Offset: -1, OID: rec.OID, TID: txn.TID, Reason: checksum.Mismatch}
	}
	return nil
}
