package health

import (
	"context"
	"iter"

	"github.com/zeoraid/raidstorage/storage"
)

// Salvager is implemented by the Monitor of a mirror in this process.
type Salvager interface {
	// Salvage yields the first transaction of a range with the damage mark, if every in-sync backend has it
	// damaged and one can read it. Otherwise it yields nothing. It never degrades a backend.
	Salvage(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error]
}
