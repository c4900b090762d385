package heal

import (
	"fmt"

	"github.com/zeoraid/raidstorage/storage"
)

// DamagedBlobError ends a blob that fails its sums, and for which no intact copy was found (rule V16). Its reader first
// returns all the bytes that the copy has, and then this error in place of [io.EOF]. A copy that does not expect it
// therefore fails, and one that does stores the bytes together with Sums.
type DamagedBlobError struct {
	OID storage.OID
	TID storage.TID
	// Sums describes the contents that were committed. It is text that only a file backend interprets, and archives store it.
	Sums string
	// Postponed means that a copy which may be intact was unreachable.
	Postponed bool
}

func (e *DamagedBlobError) Error() string {
	return fmt.Sprintf("the blob of object %v at %v does not match its checksum, and no intact copy was found", e.OID, e.TID)
}
