// Package objpath follows paths through the objects of a database, and finds the path by which an editor
// would reach an object.
//
// Its tests run the command, in cmd/zeoraid/show_test.go and cmd/zeoraid/show_places_test.go.
package objpath

import (
	"context"
	"fmt"
	"math"
	"sync"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zodb"
)

// AnySize, as the limit for a record's size, leaves only the limits of package zodb.
const AnySize = math.MaxInt

const (
	maxCached  = 64 << 20 // the memory of the decoded records
	entryBytes = 256
)

// Record is a decoded revision.
type Record struct {
	OID    storage.OID
	Serial storage.TID
	Object *zodb.Object
	Memory int // an estimate for Object, in bytes

	indexing sync.Once
	names    map[storage.OID]string // see nameOf
}

// RecordError reports a record that cannot be read or decoded.
type RecordError struct {
	OID   storage.OID
	TID   storage.TID // 0 if it is unknown
	Cause error
}

func (e *RecordError) Error() string { return fmt.Sprintf("object %v: %v", e.OID, e.Cause) }

// Reader decodes records, and keeps recent ones. It is safe for concurrent use.
type Reader struct {
	// LoadBefore is like that of a storage, except that it may return a zero revision for a missing object.
	LoadBefore func(context.Context, storage.OID, storage.TID) (storage.Revision, error)

	mu     sync.Mutex
	cache  map[storage.OID]*entry
	memory int
}

// entry is the result of one call of Open, which others wait for.
type entry struct {
	at       storage.TID
	maxBytes int
	done     chan struct{}
	record   *Record
	err      error
}

// answers reports whether e, which is done, is also the result for other arguments.
func (e *entry) answers(at storage.TID, maxBytes int) bool {
	if e.err != nil {
		return at == e.at && maxBytes <= e.maxBytes
	}
	return at == e.at || e.record.Serial <= at && at < e.at
}

// Open returns an object as it was after transaction at, or a [*storage.NotFoundError]. It returns a
// [*RecordError] if it cannot decode the record, or would have to decode more than maxBytes.
func (r *Reader) Open(ctx context.Context, oid storage.OID, at storage.TID, maxBytes int) (*Record, error) {
	r.mu.Lock()
	if e := r.cache[oid]; e != nil {
		r.mu.Unlock()
		<-e.done
		if e.answers(at, maxBytes) {
			return e.record, e.err
		}
		r.mu.Lock()
	}
	if r.cache == nil || r.memory > maxCached {
		r.cache, r.memory = make(map[storage.OID]*entry), 0
	}
	e := &entry{at: at, maxBytes: maxBytes, done: make(chan struct{})}
	defer close(e.done)
	r.cache[oid] = e
	r.mu.Unlock()

	e.record, e.err = r.read(ctx, oid, at, maxBytes)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.memory += entryBytes
	if e.err == nil {
		r.memory += e.record.Memory
	}
	return e.record, e.err
}

func (r *Reader) read(ctx context.Context, oid storage.OID, at storage.TID, maxBytes int) (*Record, error) {
	rev, err := r.LoadBefore(ctx, oid, at+1)
	if err != nil {
		return nil, err
	}
	if rev.Data == nil {
		return nil, &storage.NotFoundError{OID: oid}
	}
	return Decode(oid, rev, maxBytes)
}

// Decode decodes a revision of at most maxBytes after decompression, or returns a [*RecordError].
func Decode(oid storage.OID, rev storage.Revision, maxBytes int) (*Record, error) {
	o, memory, err := opening.Private[*zodb.Decoder]().Decode(new(zodb.Decoder), rev.Data, maxBytes)
	if err != nil {
		return nil, &RecordError{oid, rev.Serial, err}
	}
	return &Record{OID: oid, Serial: rev.Serial, Object: o, Memory: memory}, nil
}
