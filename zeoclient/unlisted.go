package zeoclient

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/storage"
)

// The invalidations of the Python server omit the objects that a transaction has deleted or restored,
// and nothing in them shows that. After one, the cache therefore answers only for earlier snapshots,
// until the transaction has been read from the server's log (rule E8).

// Beyond these limits, one lookup would cost more than it saves, and the cache is cleared instead.
const (
	maxLookupRecords = 1024
	maxLookupBytes   = 8 << 20
)

// change is a record in the log.
type change struct {
	oid storage.OID
	tid storage.TID
}

// findUnlisted completes the invalidations of the cache until Close cancels ctx.
func (s *Storage) findUnlisted(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.cache.wake:
		}
		after, through := s.cache.gap()
		if after >= through {
			continue
		}
		if changes, ok := s.readChanges(ctx, after, through); ok {
			s.cache.completed(changes, through)
		} else {
			s.cache.clear()
		}
	}
}

// readChanges returns all changes in a range, unless there are too many, or they cannot be read as they
// were committed.
func (s *Storage) readChanges(ctx context.Context, after, through storage.TID) (changes []change, ok bool) {
	bytes := 0
	for txn, err := range s.Iterate(loadhint.IgnoreBlobs(ctx), after+1, through) {
		if err != nil || txn.Status == storage.StatusPacked {
			return nil, false
		}
		for rec, err := range txn.Records {
			if bytes += len(rec.Data); err != nil || len(changes) == maxLookupRecords || bytes > maxLookupBytes {
				return nil, false
			}
			changes = append(changes, change{rec.OID, txn.TID})
		}
		after = txn.TID
	}
	return changes, after == through
}

// gap returns the range of the transactions that may have unlisted changes.
func (k *cache) gap() (after, through storage.TID) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.complete, k.seen
}

// completed applies all changes of a gap.
func (k *cache) completed(changes []change, through storage.TID) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, c := range changes {
		k.supersedeLocked(c.oid, c.tid)
	}
	k.complete = max(k.complete, through)
}
