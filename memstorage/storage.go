// Package memstorage implements an in-memory object database for tests,
// examples and scratch mirrors. It implements every optional interface of
// [storage.Storage] that adds functionality, but none of those that concern
// disks, servers or performance.
//
// Several handles can share one database. [New] creates a database, and
// [Storage.Another] opens another handle on it, even after the first handle was
// closed. A test can use this to simulate a restart, a temporary outage, or
// several clients of one server.
package memstorage

import (
	"bytes"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/txlink"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/storage"
)

// Storage is a handle on an in-memory database. The zero value is an empty
// database that is ready to use. A Storage must not be copied, and its fields
// must not be changed after the first method call.
//
// Like a file, it shares no record data with its callers: it copies what it
// stores and what it returns.
type Storage struct {
	// Clock returns the time of each transaction. The default is [time.Now].
	Clock func() time.Time
	// References returns the oids that a record references, for garbage
	// collection in Pack. By default, records are parsed as ZODB pickles. It has
	// the same contract as filestorage.Options.References.
	References func(record []byte) ([]storage.OID, error)

	name       string
	opened     atomic.Pointer[handle]
	nativeLink //lint:ignore U1000 mirrors, View and Transact find it by its methods
	codecLink
}

// codecLink is embedded under this name to keep the field unexported.
type codecLink = pickleref.CodecLink

// nativeLink is embedded under this name to keep the field unexported.
type nativeLink = native.Link

// handle is the opened state of a Storage.
type handle struct {
	db     *database
	clock  func() time.Time
	closed atomic.Bool   // set under db.mu, so it is stable while that lock is held
	done   chan struct{} // closed by Close, to end waits for the commit lock
}

// database is the data that handles share. Lock order: packing, commit, mu, subsMu.
type database struct {
	// packing is a one-slot lock that serializes rewrites of the log without blocking commits.
	packing chan struct{}
	// commit is the commit lock, held from Vote to Finish or Abort. Channel senders
	// queue in order, so the lock is fair. Its holder may read everything below
	// without mu, as only the holder writes.
	commit chan struct{}

	mu      sync.RWMutex // guards the fields below
	objects map[storage.OID]*object
	log     []*transaction // ascending tids; a published prefix never changes, rewriting replaces it
	last    storage.TID
	lastOID storage.OID // the highest oid stored or allocated, up to MaxGivenOID
	live    int64       // objects that are not deleted
	bytes   int64
	voted   *txn // the voted transaction, which holds commit
	// rewrites counts how often log was replaced rather than appended to.
	rewrites int
	stamper  txlink.Stamper // renewed by each pack
	// packed is the last transaction that a pack has reached, even if the pack has removed it.
	packed      storage.TID
	truncations atomic.Uint64

	subsMu sync.Mutex // held while subscribers are called
	subs   []*subscription
}

// object holds the revisions of one oid in ascending order. There is at least one, and they are
// immutable.
type object struct {
	revs  []*record
	first [1]*record // saves the allocation of revs for objects that never change
}

// record is one object's part of a transaction. While it is staged, tid is the
// serial that the caller gave.
type record struct {
	oid  storage.OID
	tid  storage.TID
	data []byte // nil for a deletion or an undone creation
	// dataTID is the transaction that this record repeats: the one that first wrote data or, if
	// there is no data, the direct predecessor of an undo. It is 0 if there is none.
	dataTID storage.TID
	blob    *[]byte // nil if there is no blob
	kind    kind    // meaningful until the transaction is finished
}

// transaction is an entry of the log.
type transaction struct {
	storage.Meta
	records []record
	bytes   int64 // the cached result of size
}

// New returns an empty database with the given name.
func New(name string) *Storage { return &Storage{name: name} }

// Another returns a new open handle on the same data, with the same Clock and
// References. It works even if s is closed. A transaction committed through one
// handle is immediately visible through the others, and their subscribers are
// notified.
func (s *Storage) Another(name string) *Storage {
	other := &Storage{Clock: s.Clock, References: s.References, name: name}
	other.open(s.handle().db)
	return other
}

// handle returns the opened state, which the first call creates.
func (s *Storage) handle() *handle {
	if h := s.opened.Load(); h != nil {
		return h
	}
	db := &database{
		packing: make(chan struct{}, 1),
		commit:  make(chan struct{}, 1),
		objects: make(map[storage.OID]*object),
	}
	db.stamper.Renew()
	s.open(db)
	return s.opened.Load()
}

// open makes s a handle on db, unless it already has a database.
func (s *Storage) open(db *database) {
	if s.opened.CompareAndSwap(nil, newHandle(db, s.Clock)) {
		txlink.Set(s, txlink.Hooks{Stamp: db.stamper.Stamp})
		native.Offer(s, native.Backend{Prompt: true})
	}
}

func newHandle(db *database, clock func() time.Time) *handle {
	if clock == nil {
		clock = time.Now
	}
	return &handle{db: db, clock: clock, done: make(chan struct{})}
}

// rlock locks mu for reading, unless the handle is closed or ctx is done.
func (h *handle) rlock(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	h.db.mu.RLock()
	if h.closed.Load() {
		h.db.mu.RUnlock()
		return storage.ErrClosed
	}
	return nil
}

// take acquires a one-slot lock in FIFO order.
func (h *handle) take(ctx context.Context, slot chan struct{}) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if h.closed.Load() {
		return storage.ErrClosed
	}
	select {
	case slot <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-h.done:
		return storage.ErrClosed
	}
}

// Name returns the name passed to [New] or [Storage.Another], or "memory" for a
// zero Storage.
func (s *Storage) Name() string {
	if s.name == "" {
		return "memory"
	}
	return s.name
}

// LoadBefore implements [storage.Storage].
func (s *Storage) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	h := s.handle()
	if err := h.rlock(ctx); err != nil {
		return storage.Revision{}, err
	}
	obj := h.db.objects[oid]
	rec, next := obj.before(before)
	h.db.mu.RUnlock()
	if rec == nil || rec.data == nil {
		return storage.Revision{}, &storage.NotFoundError{OID: oid, Later: obj != nil && rec == nil}
	}
	return storage.Revision{Data: bytes.Clone(rec.data), Serial: rec.tid, Next: next}, nil
}

// before returns the latest revision earlier than before and the tid of its
// successor, 0 if it is current.
func (o *object) before(before storage.TID) (rec *record, next storage.TID) {
	if o == nil {
		return nil, 0
	}
	n := len(o.revs)
	if rec = o.revs[n-1]; rec.tid < before { // the common case
		return rec, 0
	}
	if n = o.search(before); n == 0 {
		return nil, 0
	}
	return o.revs[n-1], o.revs[n].tid
}

// search returns how many revisions are earlier than before.
func (o *object) search(before storage.TID) int {
	lo, hi := 0, len(o.revs)
	for lo < hi {
		if mid := (lo + hi) / 2; o.revs[mid].tid < before {
			lo = mid + 1
		} else {
			hi = mid
		}
	}
	return lo
}

// LastTID implements [storage.Storage].
func (s *Storage) LastTID(ctx context.Context) (storage.TID, error) {
	h := s.handle()
	if err := h.rlock(ctx); err != nil {
		return 0, err
	}
	defer h.db.mu.RUnlock()
	if head := loadhint.HeadOf(ctx); head != nil {
		head.Watch(&h.db.truncations)
		head.Packed = uint64(h.db.packed)
	}
	return h.db.last, nil
}

// NewOIDs implements [storage.Storage]. The oids are unique across all
// handles. It returns a [*storage.InvalidError] if n < 1 or the oid space
// is exhausted.
func (s *Storage) NewOIDs(ctx context.Context, n int) ([]storage.OID, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	h := s.handle()
	first, err := h.reserve(n)
	if err != nil {
		return nil, err
	}
	oids := make([]storage.OID, n)
	for i := range oids {
		oids[i] = first + storage.OID(i)
	}
	return oids, nil
}

// reserve allocates n oids and returns the first.
func (h *handle) reserve(n int) (storage.OID, error) {
	h.db.mu.Lock()
	defer h.db.mu.Unlock()
	if h.closed.Load() {
		return 0, storage.ErrClosed
	}
	if n < 1 || uint64(n) > uint64(storage.MaxGivenOID-h.db.lastOID) {
		return 0, &storage.InvalidError{Op: "new oids", Reason: fmt.Sprintf("cannot allocate %d oids after %v", n, h.db.lastOID)}
	}
	first := h.db.lastOID + 1
	h.db.lastOID += storage.OID(n)
	return first, nil
}

// Close implements [storage.Storage]. The data remains available to other
// handles. Close must not be called from a subscriber's callback.
func (s *Storage) Close() error {
	h := s.handle()
	db := h.db
	db.mu.Lock()
	if h.closed.Swap(true) {
		db.mu.Unlock()
		return nil
	}
	close(h.done)
	if db.voted != nil && db.voted.h == h {
		db.voted = nil // makes its Finish fail
		<-db.commit
	}
	db.mu.Unlock()
	db.unsubscribe(func(sub *subscription) bool { return sub.h == h })
	return nil
}
