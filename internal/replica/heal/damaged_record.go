package heal

import (
	"context"
	"fmt"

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
