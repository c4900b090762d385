package pickleref

import (
	"fmt"

	"github.com/zeoraid/raidstorage/storage"
)

// OpaqueError reports that garbage collection has met an [Opaque] record. It wraps the error that
// [storage.Packer] specifies for unreadable references, without calling the storage damaged.
type OpaqueError struct{ Cause storage.CorruptError }

func (e *OpaqueError) Error() string {
	return fmt.Sprintf("storage %s: cannot collect garbage: the record of object %v is not a ZODB pickle, or the client has encrypted it; "+
		"pack without garbage collection (pack-gc false)", e.Cause.Storage, e.Cause.OID)
}

func (e *OpaqueError) Unwrap() error { return &e.Cause }
