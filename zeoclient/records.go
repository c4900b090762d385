package zeoclient

import (
	"context"
	"iter"
	"strings"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// record_iternext returns the first object at or after an oid, and the oid of the next one. If
// there is none it raises a ValueError, which the Python server logs as an error. The client
// therefore passes only oids that are known to exist, which allows one call at a time. But oids are
// mostly consecutive, and loading a missing object is not logged. So the client also prefetches the
// oids after the known one, in a window that grows while most of them exist. The next
// record_iternext starts at the last one that existed, and returns the first oid after the gap.
//
// After a deleted object the server does not reveal whether others follow, so the client probes the
// oids up to the next unallocated one. Only two calls can thus be past the end: the first one,
// unless from is 0, and one after a deleted object if the server allocates no oids or has allocated
// more than maxProbes since.

const (
	// maxPrefetch limits the concurrent loads.
	maxPrefetch = 32
	// maxProbes limits the oids that are tried after a deleted object.
	maxProbes = 4096
)

// currentRecord is a reply to record_iternext.
type currentRecord struct {
	storage.Record
	next storage.OID
	more bool
}

// prefetch is a load of an object that may not exist.
type prefetch struct {
	oid storage.OID
	*future[prefetched]
}

type prefetched struct {
	storage.Revision
	discarded int // the size of Data, if that was not kept
}

// recordScan is the state of one CurrentRecords call.
type recordScan struct {
	s *Storage
	c *conn
	// known is the argument of the next record_iternext.
	known storage.OID
	// want is the lowest oid still to be yielded. known may be lower.
	want       storage.OID
	step       *future[currentRecord]
	prefetches []prefetch // for the oids after known
	width      int        // number of prefetches in the next step
	largest    int        // size of the largest record so far
	found      []storage.Record
}

// CurrentRecords implements [storage.RecordIterator].
func (s *Storage) CurrentRecords(ctx context.Context, from storage.OID) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		leave, c, err := s.enter(ctx)
		if err != nil {
			yield(storage.Record{}, err)
			return
		}
		last, err := s.lastTID(ctx, c)
		leave()
		if err != nil {
			yield(storage.Record{}, err)
			return
		}
		if last == 0 {
			return // the storage is empty
		}
		it := &recordScan{s: s, c: c, known: from, want: from, width: 1}
		defer it.release()
		err = it.request(ctx)
		for more := true; more; {
			if err == nil {
				more, err = it.collect(ctx)
			}
			found := it.found
			it.found = nil
			if failed := it.attachBlobs(ctx, found); failed != nil {
				found, err = nil, failed
			}
			if err == nil && more {
				err = it.request(ctx) // overlaps with yielding these records
			}
			for _, r := range found {
				if !yield(r, nil) {
					return
				}
			}
			if err == nil {
				err = ctx.Err()
			}
			if err != nil {
				yield(storage.Record{}, err)
				return
			}
		}
	}
}

// request sends the calls of one step.
func (it *recordScan) request(ctx context.Context) error {
	width := min(it.width, maxBuffered/(it.largest+1))
	it.prefetches = it.prefetchAfter(it.known, width)
	it.step = newFuture(it.c, zeowire.RecordIternext, it.c.decodeCurrent)
	calls := make([]*call, 0, width+1)
	calls = append(calls, it.step.call)
	for _, g := range it.prefetches {
		calls = append(calls, g.call)
	}
	return it.c.send(ctx, func(w *zeowire.Writer) error {
		if err := it.step.call.encode(w, zeowire.OID(it.known)); err != nil {
			return err
		}
		return encodePrefetches(w, it.prefetches)
	}, calls...)
}

func (it *recordScan) prefetchAfter(oid storage.OID, n int) []prefetch {
	prefetches := make([]prefetch, 0, n)
	for range n {
		if oid++; oid == 0 {
			break
		}
		prefetches = append(prefetches, prefetch{oid, newFuture(it.c, zeowire.LoadBefore, func(v zeowire.Value) (r prefetched, err error) {
			if v.IsNone() {
				return r, nil
			}
			r.Revision, err = it.c.decodeRevision(v)
			if exceedsShare(r.Data, n) {
				r.Data, r.discarded = nil, len(r.Data)
			}
			return r, err
		})})
	}
	return prefetches
}

func encodePrefetches(w *zeowire.Writer, prefetches []prefetch) error {
	for _, g := range prefetches {
		if err := w.LoadBefore(zeowire.IntID(g.call.id), g.oid, storage.MaxTID); err != nil {
			return err
		}
	}
	return nil
}

// collect appends the results of a step to found and positions the next step. more is false at the
// end.
func (it *recordScan) collect(ctx context.Context) (more bool, _ error) {
	err := it.await(ctx, it.step.call)
	deleted, isDeleted := deletedOID(err)
	if atEnd(err) {
		return false, nil
	}
	if err != nil && !isDeleted {
		return false, it.c.mapError(zeowire.RecordIternext, err)
	}
	first := it.step.value.OID
	next := it.step.value.next
	if isDeleted {
		first, next = deleted, deleted+1
	}
	if first < it.known || next <= first && (isDeleted || it.step.value.more) {
		return false, &ProtocolError{Server: it.c.server, Reason: "record_iternext does not advance"}
	}
	if !isDeleted && first >= it.want {
		it.add(it.step.value.Record)
	}
	if !isDeleted && !it.step.value.more {
		return false, nil
	}
	covered, hit, err := it.collectPrefetches(ctx, it.prefetches, max(next, it.want))
	if err != nil {
		return false, err
	}
	it.want = max(next, covered+1)
	switch {
	case hit != 0:
		it.known = hit
	case isDeleted:
		return it.probeAfterDeleted(ctx)
	default:
		it.known = next
	}
	return true, nil
}

// atEnd reports whether record_iternext found no object. A closed FileStorage and an unencodable
// reply also raise a ValueError.
func atEnd(err error) bool {
	e, ok := asException(err, zeowire.ClassValueError)
	if !ok {
		return false
	}
	text := e.State().String()
	return !strings.Contains(text, "closed") && !strings.Contains(text, "pickle response")
}

// collectPrefetches adds the prefetched objects at or after from. It returns the last oid that was
// tried, and the last one that was added, or 0. A discarded object counts as the last hit, but not as
// tried, so the next step returns it.
func (it *recordScan) collectPrefetches(ctx context.Context, prefetches []prefetch, from storage.OID) (covered, hit storage.OID, _ error) {
	hits := 0
	for _, g := range prefetches {
		err := it.await(ctx, g.call)
		if hit > covered {
			continue
		}
		covered = g.oid
		if isNotFound(err) {
			continue
		}
		if err != nil {
			return 0, 0, it.c.mapError(zeowire.LoadBefore, err)
		}
		if r := g.value; r.Data != nil && g.oid >= from {
			it.add(storage.Record{OID: g.oid, TID: r.Serial, Data: r.Data})
			hit = g.oid
			hits++
		} else if r.discarded > 0 && g.oid >= from {
			it.largest = max(it.largest, r.discarded)
			covered, hit = g.oid-1, g.oid
		}
	}
	if 2*hits >= len(prefetches) {
		it.width = min(2*it.width+1, maxPrefetch)
	} else {
		it.width = max(1, it.width/2)
	}
	return covered, hit, nil
}

// probeAfterDeleted searches for an object after a deleted one. more is false if there is none.
func (it *recordScan) probeAfterDeleted(ctx context.Context) (more bool, _ error) {
	there := it.known
	it.known = it.want
	if it.s.opts.ReadOnly || it.c.readOnly {
		return true, nil
	}
	fresh, err := request(ctx, it.c, zeowire.NewOIDs, decodeOIDs, zeowire.Int(1))
	if err != nil {
		return false, it.c.mapError(zeowire.NewOIDs, err)
	}
	if fresh[0] <= there || fresh[0] > it.want && fresh[0]-it.want > maxProbes {
		return true, nil
	}
	for it.want < fresh[0] {
		prefetches := it.prefetchAfter(it.want-1, int(min(fresh[0]-it.want, maxPrefetch)))
		covered, hit, err := it.probe(ctx, prefetches)
		if err != nil {
			return false, err
		}
		it.want = covered + 1
		if hit != 0 {
			it.known = hit
			return true, nil
		}
	}
	return false, nil // any higher oid was allocated after the scan began
}

func (it *recordScan) probe(ctx context.Context, prefetches []prefetch) (covered, hit storage.OID, _ error) {
	defer it.forget(prefetches)
	calls := make([]*call, len(prefetches))
	for i, g := range prefetches {
		calls[i] = g.call
	}
	if err := it.c.send(ctx, func(w *zeowire.Writer) error { return encodePrefetches(w, prefetches) }, calls...); err != nil {
		return 0, 0, err
	}
	return it.collectPrefetches(ctx, prefetches, it.want)
}

func (it *recordScan) add(r storage.Record) {
	if r.Data == nil {
		return
	}
	it.largest = max(it.largest, len(r.Data))
	it.found = append(it.found, r)
}

// attachBlobs sets OpenBlob for the records that have a blob.
func (it *recordScan) attachBlobs(ctx context.Context, records []storage.Record) error {
	var unknown []*storage.Record
	for i := range records {
		if r := &records[i]; it.s.attachBlob(it.c, r) && !loadhint.IgnoresBlobs(ctx) {
			unknown = append(unknown, r)
		}
	}
	return it.s.probeBlobs(ctx, it.c, unknown)
}

func (it *recordScan) await(ctx context.Context, k *call) error {
	if err := it.s.begin(ctx); err != nil {
		return err
	}
	defer it.s.calls.Done()
	return it.c.wait(ctx, k)
}

func (it *recordScan) release() {
	if it.step != nil {
		it.c.forget(it.step.call)
	}
	it.forget(it.prefetches)
}

func (it *recordScan) forget(prefetches []prefetch) {
	for _, g := range prefetches {
		it.c.forget(g.call)
	}
}

// deletedOID returns the oid of a deleted object on which record_iternext failed.
func deletedOID(err error) (storage.OID, bool) {
	e, ok := asException(err, zeowire.ClassPOSKey)
	if !ok {
		return 0, false
	}
	items, _ := e.Args.Items()
	if len(items) == 0 {
		return 0, false
	}
	return items[0].OID()
}

// decodeCurrent decodes (oid, tid, data, next oid or None). It runs in the reader.
func (c *conn) decodeCurrent(v zeowire.Value) (r currentRecord, err error) {
	items, _ := v.Items()
	if len(items) != 4 {
		return r, violation("expected a 4-tuple")
	}
	var isOID, isTID bool
	r.OID, isOID = items[0].OID()
	r.TID, isTID = items[1].TID()
	data, isData := items[2].Bytes()
	r.next, r.more = items[3].OID()
	if !isOID || !isTID || !isData && !items[2].IsNone() || !r.more && !items[3].IsNone() {
		return r, violation("fields have the wrong type")
	}
	if isData {
		r.Data = c.retain(data)
	}
	return r, nil
}

// RefersTo implements [storage.Referrer]. It does not contact the server.
func (s *Storage) RefersTo(data []byte) ([]storage.OID, error) {
	return pickleref.References(nil, data)
}
