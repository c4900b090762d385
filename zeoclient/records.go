package zeoclient

import (
	"context"
	"io"
	"iter"
	"strings"

	"github.com/zeoraid/raidstorage/internal/pickleref"
	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// record_iternext returns the first object at or after an oid, and the oid of the one
// after it. Where there is none it raises a ValueError, which Python's server logs as an
// error. So it is only asked for from an oid on that is known to be there, which allows
// one call at a time. But oids mostly follow each other without gaps, and a load of an
// object that is not there is no error in anybody's log. So the oids after the known one
// are loaded at the same time, more as long as most of them are there. The last one that
// was is where the next record_iternext begins; it tells the next oid after the gap.
//
// After a deleted object nothing tells whether there are others. Then the oids up to the
// next new one are loaded. So only two calls may be after the end: the first one, unless
// from is 0, and one after a deleted object where the server does not give new oids, or
// has given more than 4096 since.

const (
	// maxPrefetch is how many objects are loaded at the same time.
	maxPrefetch = 32
	// maxProbes is how many oids are tried after a deleted object.
	maxProbes = 4096
)

// currentRecord is a reply to record_iternext.
type currentRecord struct {
	storage.Record
	next storage.OID
	more bool
}

// prefetch is a load of an object that is perhaps there.
type prefetch struct {
	oid storage.OID
	*future[storage.Revision]
}

// recordScan is one CurrentRecords.
type recordScan struct {
	s *Storage
	c *conn
	// known is the oid that record_iternext is asked about.
	known storage.OID
	// want is the next oid to yield, or known has one before it.
	want       storage.OID
	step       *future[currentRecord]
	prefetches []prefetch // of the oids after known
	width      int        // how many guesses to make
	largest    int        // record, in bytes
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
			return // it is empty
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
			if err == nil && more {
				err = it.request(ctx) // so that it is on its way while these are yielded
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

// request sends the calls of a step.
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
		prefetches = append(prefetches, prefetch{oid, newFuture(it.c, zeowire.LoadBefore, func(v zeowire.Value) (r storage.Revision, err error) {
			if v.IsNone() {
				return r, nil
			}
			return it.c.decodeRevision(v)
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

// collect adds to found what a step brought, and says where the next one begins. more is
// false at the end.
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

// atEnd tells whether record_iternext has found no object. ValueErrors are raised, too, by a file storage
// that has closed its file, and for an answer that cannot be sent.
func atEnd(err error) bool {
	e, ok := asException(err, zeowire.ClassValueError)
	if !ok {
		return false
	}
	text := e.State().String()
	return !strings.Contains(text, "closed") && !strings.Contains(text, "pickle response")
}

// collectPrefetches adds the objects from an oid on that were there. It returns the last oid
// that was guessed, and the last one that was there, 0 for none.
func (it *recordScan) collectPrefetches(ctx context.Context, prefetches []prefetch, from storage.OID) (covered, hit storage.OID, _ error) {
	hits := 0
	for _, g := range prefetches {
		err := it.await(ctx, g.call)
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
		}
	}
	if 2*hits >= len(prefetches) {
		it.width = min(2*it.width+1, maxPrefetch)
	} else {
		it.width = max(1, it.width/2)
	}
	return covered, hit, nil
}

// probeAfterDeleted looks for an object after a deleted one, of which nothing tells whether it is
// the last. more is false if it is.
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
	return false, nil // what is stored from there on is newer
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
	r.OpenBlob = it.s.blobOf(r)
	it.largest = max(it.largest, len(r.Data))
	it.found = append(it.found, r)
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

// deletedOID returns the oid of a deleted object that record_iternext came upon.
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

// decodeCurrent reads (oid, tid, data, next oid or None), in the reader.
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

// blobOf returns the function that opens a record's blob, nil if it has none.
func (s *Storage) blobOf(r storage.Record) func(context.Context) (io.ReadCloser, error) {
	if r.Data == nil || !s.capabilities().blobs || !pickleref.IsBlob(r.Data) {
		return nil
	}
	oid, serial := r.OID, r.TID
	return func(ctx context.Context) (io.ReadCloser, error) { return s.OpenBlob(ctx, oid, serial) }
}
