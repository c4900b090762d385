package filestorage

import (
	"hash/crc32"
	"sync"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/filestorage/internal/commitqueue"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/indexsaver"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/txlink"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// published is the state that readers see.
type published struct {
	filling               atomic.Bool    // whether a byte copy is being appended
	stamper               txlink.Stamper // renewed under mu whenever f is replaced or truncated, and after a repair
	python2               atomic.Bool    // whether the file has Python 2's magic
	rewritten             atomic.Bool    // whether the file has the marker savedlog.RewrittenSuffix
	openedWithoutSums     atomic.Bool    // see sumkeeper.Coverage.OpenedWithoutSums
	openedWithoutBlobSums atomic.Bool    // see sumkeeper.Coverage.OpenedWithoutBlobSums
	outdated              atomic.Bool    // whether a read has found that it needs that marker; see errRewritten
	// truncations counts the truncations of committed transactions. A reader that sees it change
	// may have read bytes that are no longer part of the file, and must read again.
	truncations atomic.Uint64
	// breaks counts the truncations and, in a read-only storage, the reloads; see loadhint.Head.
	breaks atomic.Uint64
	// changes wakes the feeds after a commit, a pack, a truncation or Close.
	changes loadhint.Signal
	// inventories lists the open inventories. It is replaced under mu, and never modified.
	inventories atomic.Pointer[[]*fileInventory]

	mu     sync.RWMutex // guards the fields below; never held across I/O
	f      *source      // the holder of the commit lock may read it without mu
	index  *oidindex.Index
	end    int64 // queued and voted transactions follow
	last   storage.TID
	packed struct { // end and last tid of the file after the last pack; see lastLocked
		end  int64
		last storage.TID
		// through is the last transaction that a pack has reached since Open, even if it was removed.
		through storage.TID
	}
	highestOID storage.OID // highest oid allocated or stored, up to MaxGivenOID
	closed     bool
}

// source is a data file with what is known about its transactions.
type source struct {
	*logfile.File
	seeks seekIndex
	order atomic.Pointer[tidOrder]   // nil if all tids increase
	check atomic.Pointer[orderCheck] // nil unless order is only an assumption
	lost  lostBlocks

	bookmarks bookmarks

	examined   atomic.Bool                  // whether a byte copy has found no flaw in the log and its index; see bytes_examine.go
	secondRead atomic.Pointer[secondRead]   // nil unless such a copy is unconfirmed
	verified   atomic.Pointer[verifiedPart] // of the latest inventory

	reordered atomic.Pointer[bool]                // the result of wasReordered
	savedSums atomic.Pointer[logfile.SumsVersion] // a version that the file of sums is known to include
	// finished lists the committed transactions whose status a read-only storage cannot correct (rule G2).
	finished atomic.Pointer[[]logfile.Txn]
}

// addFinished extends src.finished. Readers keep the earlier list.
func (src *source) addFinished(txns []datafs.TxnHeader) {
	for _, h := range txns {
		var all []logfile.Txn
		if known := src.finished.Load(); known != nil {
			all = *known
		}
		src.finished.Store(new(append(all, logfile.Txn{Pos: h.Pos, End: h.Next(), Status: h.Status})))
	}
}

// unwrittenStatuses returns the published transactions that have status 'c' in the file.
func (v *view) unwrittenStatuses() []logfile.Txn {
	if finished := v.src.finished.Load(); finished != nil {
		return *finished
	}
	return v.s.queue.Deferred()
}

// publish implements commitqueue.Config.Publish.
func (s *Storage) publish(txns []*commitqueue.Txn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range txns {
		s.index.SetAll(t.Records)
		s.end, s.last = t.End, t.TID
		s.f.addSeekPoint(t)
	}
	s.saver.Published(len(txns), s.progressLocked())
	s.changes.Raise()
}

func (s *Storage) progressLocked() indexsaver.Progress {
	size := oidindex.EntrySize*int64(s.index.Len()) + s.end/logfile.BlockSize*crc32.Size
	return indexsaver.Progress{End: s.end, Size: size, Bulk: len(s.queue.Deferred()) > 0 || s.filling.Load()}
}

// resetQueue makes the next transaction follow the published ones. The caller has drained the queue.
func (s *Storage) resetQueue(durableEnd int64) {
	s.f.Commit(s.lastLocked())
	s.queue.Reset(s.f.File, commitqueue.Position{End: s.end, TID: s.last}, durableEnd)
}

// rlockSorted acquires mu for reading, with the index sorted.
func (s *published) rlockSorted() {
	s.mu.RLock()
	for !s.index.Sorted() { // rare, because new oids mostly arrive in order
		s.mu.RUnlock()
		s.mu.Lock()
		s.index.Sort()
		s.mu.Unlock()
		s.mu.RLock()
	}
}

// pinLocked returns the current source, which stays open until its Unpin or Storage.Close.
func (s *published) pinLocked() *source {
	s.f.Pin()
	return s.f
}

// replace makes next the storage's file. It calls take under mu to update the dependent fields. Readers
// and iterators of the old file finish there, with positions from the old index. The caller has drained
// the queue or, in a read-only storage, holds the follower's lock.
func (s *Storage) replace(next *source, take func()) {
	s.mu.Lock()
	old := s.f
	s.stamper.Renew()
	s.f = next
	take()
	s.mu.Unlock()
	s.changes.Raise()
	if err := old.Retire(); err != nil {
		s.log.Warn("failed to close the replaced data file", "backend", s.path, "err", err)
	}
}
