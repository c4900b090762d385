// Package nonpickle recognizes the records that ZODB cannot have written, and reports how many a pack keeps (rule K23).
package nonpickle

import (
	"context"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// Is reports whether a record, after any decompression, is not a ZODB record. One that begins with the pickle of a class
// is a ZODB record, even if the rest is malformed.
func Is(record []byte) bool {
	plain, err := pickleref.Prefix(record, pickleref.MaxClassPickle)
	if err == nil && !pickleref.Opaque(plain) {
		return false
	}
	_, err = new(pickleref.Scanner).StrictReferences(nil, record) // Opaque rejects some unusual classes
	return err != nil
}

// Kept describes the unreachable objects that a search for garbage has kept, because their records are not pickles.
// Hosts exchange it, so it may only gain fields.
type Kept struct {
	Objects int64       `json:"objects"`
	Lowest  storage.OID `json:"lowest"`
}

// Add counts an object.
func (k *Kept) Add(oid storage.OID) {
	if k.Objects == 0 || oid < k.Lowest {
		k.Lowest = oid
	}
	k.Objects++
}

type reportKey struct{}

// Watch returns the context for a search for garbage, and a function that returns what the search has reported.
func Watch(ctx context.Context) (context.Context, func() Kept) {
	kept := new(atomic.Pointer[Kept]) // an abandoned search may still report
	kept.Store(new(Kept))
	return context.WithValue(ctx, reportKey{}, kept), func() Kept { return *kept.Load() }
}

// Report passes k to the caller of [Watch], if there is one.
func Report(ctx context.Context, k Kept) {
	if kept, ok := ctx.Value(reportKey{}).(*atomic.Pointer[Kept]); ok {
		kept.Store(&k)
	}
}
