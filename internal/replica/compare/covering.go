package compare

import (
	"bytes"
	"context"
	"fmt"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/storage"
)

// A file whose last tid is not its greatest appends an empty covering transaction when it is opened. A
// backend that has missed commits gets it too early, but has not diverged: the transaction holds no data.

// coveringFormat is stored in released files, and must not change.
const coveringFormat = "the ids of transactions step back before this one, which follows %v and is later than all"

// CoveringDescription returns the description of the covering transaction of a log that ends at last.
func CoveringDescription(last storage.TID) []byte { return fmt.Appendf(nil, coveringFormat, last) }

// Covered returns the predecessor of transaction tid if that is a covering transaction, and 0 otherwise.
func Covered(ctx context.Context, s storage.Storage, tid storage.TID) (storage.TID, error) {
	var previous storage.TID
	for txn, err := range s.Iterate(loadhint.IgnoreBlobs(ctx), tid, tid) { // it begins after the greatest earlier tid
		if err != nil {
			return 0, err
		}
		if txn.TID == tid && previous != 0 && bytes.Equal(txn.Description, CoveringDescription(previous)) {
			for _, err := range txn.Records {
				return 0, err
			}
			return previous, nil
		}
		previous = txn.TID
	}
	return 0, nil
}
