package txnsearch

import (
	"context"
	"iter"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/storage"
)

// Entry describes a transaction that [Search] has found.
type Entry struct {
	TID               storage.TID
	User, Description string
	Packed            bool
	Records           int
}

// NewEntry describes a transaction with the given number of records.
func NewEntry(m storage.Meta, records int) Entry {
	return Entry{
		TID:         m.TID,
		User:        string(m.User),
		Description: string(m.Description),
		Packed:      m.Status == storage.StatusPacked,
		Records:     records,
	}
}

// Batch is a step of a search.
type Batch struct {
	Entries []Entry     // oldest first; may be empty
	Through storage.TID // the last transaction examined, after which the search can be resumed
}

// Searcher is a storage that can have its log searched where that is stored.
type Searcher interface {
	// SearchLog yields the same entries as [Scan].
	SearchLog(ctx context.Context, f Filter) iter.Seq2[Batch, error]
}

// Search is like [Scan], but lets a [Searcher] do the work.
func Search(ctx context.Context, s storage.Storage, f Filter) iter.Seq2[Batch, error] {
	if searcher, ok := s.(Searcher); ok {
		return searcher.SearchLog(ctx, f)
	}
	return Scan(ctx, s, f)
}

const (
	batchInterval = 50 * time.Millisecond
	batchBytes    = 256 << 10 // after which a batch ends
	entryBytes    = 32        // counted for an entry besides its texts
)

// Scan reads the log of s and yields the transactions that match f. A match after a pause is yielded
// at once, and any other within 50 ms plus the time to read one transaction. Empty batches keep that
// pace, so that a server can answer other calls between them. An error follows the matches before it.
func Scan(ctx context.Context, s storage.Storage, f Filter) iter.Seq2[Batch, error] {
	return func(yield func(Batch, error) bool) {
		var b Batch
		var failure error
		began, size, paused := time.Now(), 0, true
		for txn, err := range s.Iterate(loadhint.IgnoreBlobs(ctx), f.Since, f.Until) {
			failure = err
			if err != nil {
				break
			}
			if f.Matches(txn.Meta) {
				e := NewEntry(txn.Meta, 0)
				if e.Records, failure = count(txn); failure != nil {
					break
				}
				b.Entries, size = append(b.Entries, e), size+entryBytes+len(e.User)+len(e.Description)
			}
			b.Through = txn.TID
			if paused && size > 0 || size >= batchBytes || time.Since(began) >= batchInterval {
				if !yield(b, nil) {
					return
				}
				paused = size == 0
				b = Batch{}
				began = time.Now()
				size = 0
			}
		}
		if (len(b.Entries) == 0 || yield(b, nil)) && failure != nil {
			yield(Batch{}, failure)
		}
	}
}

func count(txn *storage.Transaction) (records int, _ error) {
	for _, err := range txn.Records {
		if err != nil {
			return 0, err
		}
		records++
	}
	return records, nil
}
