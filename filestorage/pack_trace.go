package filestorage

import (
	"cmp"
	"errors"
	"runtime"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// Following references in the order of the graph would cost a random read per object. A pack does
// that only for a few objects. Then it makes one pass over the log, which parses every current record,
// and keeps the references in memory. The rest of the search needs no reads (rule N3).
//
// The references in memory are only a cache. A record that is missing there, because it did not fit
// or could not be parsed, is read when its object turns out to be reachable. If there are many of
// them, the pass is repeated; it then keeps less, because it omits references to marked objects.

const (
	// The limit of the references in memory is a constant plus an amount per object.
	referenceBytes, referenceBytesPerObject = 8 << 20, 16
	// bytesPerRandomRead is the size of log that justifies one random read before the first pass. The
	// allowance grows by randomReadGrowth with each pass, which keeps their number small.
	bytesPerRandomRead, randomReadGrowth = 1 << 20, 8
	// traceSpan is the size of the window of a pack that follows references. Its tracers share those bytes.
	traceSpan = 1 << 20
)

// search is the state of markReachable between its calls.
type search struct {
	refs        oidindex.References // of the objects that were not marked when the last pass met them
	allowed     int64               // random reads between two passes; 0 until it is computed
	randomReads int64               // since the last pass
	noPass      bool                // commits may be blocked, and must not wait for a pass
}

// tracer follows references on behalf of one goroutine.
type tracer struct {
	*oidindex.Marker
	p *packer

	scan      pickleref.Scanner
	refs      []storage.OID
	collected []collected
	buf       []byte // holds a range of the file
	long      []byte // holds a record that does not fit in buf
}

// collected is a record with the number of its references, which are consecutive in tracer.refs.
type collected struct {
	oidindex.Entry
	refs int
}

// markReachable follows references until all reachable objects are marked.
func (p *packer) markReachable() error {
	s, marker := &p.search, p.marks.Marker()
	s.allowed = cmp.Or(s.allowed, 1+p.packPos/bytesPerRandomRead)
	var batch []oidindex.Entry
	for p.marks.Pending() {
		if err := p.interrupted(); err != nil {
			return err
		}
		batch = slices.DeleteFunc(p.marks.Next(batch[:0], p.cur), func(e oidindex.Entry) bool { return s.refs.Mark(e, marker) })
		p.marks.Merge(marker)
		if s.randomReads += int64(len(batch)); s.randomReads <= s.allowed || s.noPass {
			if err := p.trace(batch); err != nil {
				return err
			}
			continue
		}
		for _, e := range batch {
			p.marks.Unfollow(e.OID)
		}
		*s = search{allowed: s.allowed * randomReadGrowth}
		if err := p.collectReferences(marker); err != nil {
			return err
		}
	}
	return nil
}

// collectReferences makes a pass over the current records whose references have not been followed.
// It follows those of marked objects, and adds the others to p.search.refs.
func (p *packer) collectReferences(marker *oidindex.Marker) error {
	limit := cmp.Or(p.referenceLimit, referenceBytes+referenceBytesPerObject*int64(p.cur.Len()))
	var batch []oidindex.Entry
	flush := func() error {
		tracers, err := p.runTracers(batch, (*tracer).collect)
		if err != nil {
			return err
		}
		for _, v := range tracers {
			refs := v.refs
			for _, c := range v.collected {
				switch {
				case c.refs == 0 || p.marks.Has(c.OID):
					p.marks.SetFollowed(c.OID)
					for _, oid := range refs[:c.refs] {
						marker.Mark(oid)
					}
				case p.search.refs.Size() < limit:
					p.search.refs.Add(c.Entry, refs[:c.refs])
				}
				refs = refs[c.refs:]
			}
		}
		batch = batch[:0]
		return nil
	}
	err := p.passToPackTime(func(h datafs.TxnHeader) error {
		return p.passRecords(h, func(rec datafs.RecordHeader) error {
			if p.cur.Get(rec.OID) == rec.Pos && !p.marks.Followed(rec.OID) {
				batch = append(batch, oidindex.Entry{OID: rec.OID, Pos: rec.Pos})
			}
			if len(batch) == 0 || p.staysInWindow(&rec) && rec.Pos-batch[0].Pos < traceSpan {
				return nil
			}
			return flush()
		})
	})
	if err == nil {
		err = flush()
	}
	p.marks.Merge(marker)
	return err
}

// staysInWindow reports whether the record after rec can probably be read without moving p.w. Otherwise the tracers
// should run now, or they must read their records again.
func (p *packer) staysInWindow(rec *datafs.RecordHeader) bool {
	return p.w.Holds(rec.Pos, min(rec.Next()+recordGuess, p.end))
}

// trace marks the objects that the records in batch refer to. It sorts batch.
func (p *packer) trace(batch []oidindex.Entry) error {
	slices.SortFunc(batch, func(a, b oidindex.Entry) int { return cmp.Compare(a.Pos, b.Pos) })
	tracers, err := p.runTracers(batch, (*tracer).mark)
	for _, v := range tracers {
		p.marks.Merge(v.Marker)
	}
	return err
}

// runTracers calls visit for each record in batch, on several goroutines. batch is sorted by
// position, so that the file is read in long ranges. The result has consecutive parts of batch.
func (p *packer) runTracers(batch []oidindex.Entry, visit visitRecord) ([]*tracer, error) {
	const worthwhile = 256 // records that justify another goroutine
	if len(batch) == 0 {
		return nil, nil
	}
	n := max(1, min(runtime.GOMAXPROCS(0), maxTracers, len(batch)/worthwhile))
	for len(p.tracers) < n {
		p.tracers = append(p.tracers, &tracer{Marker: p.marks.Marker(), p: p})
	}
	errs := make([]error, n)
	var wg sync.WaitGroup
	for i := range n {
		part := batch[i*len(batch)/n : (i+1)*len(batch)/n]
		errs[i] = errTracerExited // stays if Options.References calls runtime.Goexit, as testing.T.Fatal does
		work := func() { errs[i] = p.tracers[i].run(part, visit) }
		if i == n-1 {
			work()
		} else {
			wg.Go(work)
		}
	}
	wg.Wait()
	return p.tracers[:n], errors.Join(errs...)
}

var errTracerExited = errors.New("cannot collect garbage: the References function did not return")

// visitRecord handles the record at e. b holds the start of the record.
type visitRecord func(v *tracer, e oidindex.Entry, b []byte) error

const (
	maxTracers = 8
	// recordGuess is the number of bytes read for a record of unknown length.
	recordGuess = 4 << 10
	// maxGap is the largest gap that is read instead of issuing another system call.
	maxGap = 16 << 10
)

// run reads the records in batch, which is sorted by position.
func (v *tracer) run(batch []oidindex.Entry, visit visitRecord) error {
	v.refs, v.collected = v.refs[:0], v.collected[:0]
	if v.buf == nil {
		v.buf = make([]byte, packBuffer)
	}
	for len(batch) > 0 {
		if err := v.p.interrupted(); err != nil {
			return err
		}
		b, n, err := v.readRange(batch)
		if err != nil {
			return v.p.s.ioError("read", err)
		}
		start := batch[0].Pos
		for _, e := range batch[:n] {
			if err := visit(v, e, b[e.Pos-start:]); err != nil {
				return err
			}
		}
		batch = batch[n:]
	}
	return nil
}

// readRange returns the bytes from the first record of batch on, which hold the starts of n records.
func (v *tracer) readRange(batch []oidindex.Entry) (b []byte, n int, err error) {
	w, start, end := &v.p.w, batch[0].Pos, batch[0].Pos
	inWindow := func(e oidindex.Entry) bool { return w.Holds(e.Pos, e.Pos+datafs.MaxRecordHeaderLen) }
	for n < len(batch) && inWindow(batch[n]) {
		n++
	}
	if n > 0 {
		return w.Buffered(start), n, nil
	}
	for ; n < len(batch) && !inWindow(batch[n]); n++ {
		if pos := batch[n].Pos; pos-end > maxGap || pos+recordGuess-start > packBuffer {
			break
		}
		end = batch[n].Pos + recordGuess
	}
	b = v.buf[:min(end, v.p.end)-start]
	return b, n, osfile.ReadFull(v.p.f, b, start)
}

// mark marks the objects that the record at e refers to.
func (v *tracer) mark(e oidindex.Entry, b []byte) error {
	v.refs = v.refs[:0]
	if err := v.references(e, b); err != nil {
		return err
	}
	for _, oid := range v.refs {
		v.Mark(oid)
	}
	return nil
}

// collect adds the record at e to v.collected, and its references to unmarked objects to v.refs. It
// omits a record that it cannot read or parse, which is an error only if the object is reachable.
func (v *tracer) collect(e oidindex.Entry, b []byte) error {
	n := len(v.refs)
	if v.references(e, b) != nil {
		v.refs = v.refs[:n]
		return nil
	}
	refs := v.refs[n:]
	if len(refs) > 0 {
		refs = slices.DeleteFunc(refs, func(oid storage.OID) bool { return !v.p.marks.Lacks(oid) })
		slices.Sort(refs)
		refs = slices.Compact(refs)
	}
	v.refs, v.collected = v.refs[:n+len(refs)], append(v.collected, collected{e, len(refs)})
	return nil
}

// references appends the references of the record at e to v.refs. b holds the start of the record.
func (v *tracer) references(e oidindex.Entry, b []byte) error {
	var rec datafs.RecordHeader
	bad := rec.Parse(b, e.Pos, v.p.end)
	if bad == nil && rec.OID != e.OID {
		bad = &datafs.Defect{Pos: e.Pos, OID: e.OID, TID: rec.TID, Reason: "expected a record of this object, found a record of another object"}
	}
	if bad != nil {
		return v.p.s.corrupt(bad)
	}
	data, err := v.data(&rec, b)
	if data == nil || err != nil {
		return err
	}
	cause := storage.CorruptError{Storage: v.p.s.path, Offset: e.Pos, OID: rec.OID, TID: rec.TID}
	if finder := v.p.s.packs.references; finder != nil {
		refs, err := finder.Find(data)
		if err != nil {
			cause.Reason = "cannot read the record's references: " + err.Error()
			return &pickleref.OpaqueError{Cause: cause, Finder: err}
		}
		v.refs = append(v.refs, refs...)
		return nil
	}
	v.refs, err = v.scan.StrictReferences(v.refs, data)
	if pickleref.Encoded(data) || err != nil && pickleref.Opaque(data) {
		cause.Reason = "the record is not a pickle"
		return &pickleref.OpaqueError{Cause: cause}
	}
	if err != nil {
		return v.p.s.corrupt(&datafs.Defect{Pos: e.Pos, OID: rec.OID, TID: rec.TID, Reason: "cannot read the record's references: " + err.Error()})
	}
	return nil
}

// data returns the data of rec, or nil for a deletion. b holds the start of the record.
func (v *tracer) data(rec *datafs.RecordHeader, b []byte) ([]byte, error) {
	if rec.Size > 0 && int64(len(b)) >= datafs.RecordHeaderLen+rec.Size {
		return b[datafs.RecordHeaderLen:][:rec.Size], nil
	}
	source, err := v.p.dataSource(*rec)
	if err != nil || source.Size == 0 {
		return nil, err
	}
	data, err := v.read(source)
	return data, v.p.s.readError(nil, err)
}

// read reads the data of a record that is not in v.buf. The result is valid until the next call.
func (v *tracer) read(rec datafs.RecordHeader) ([]byte, error) {
	const keep = 1 << 20 // longer buffers are not retained
	if b := v.p.sources.data(&rec); b != nil {
		return b, nil
	}
	b := v.long
	if int64(cap(b)) < rec.Size {
		b = make([]byte, rec.Size)
		if rec.Size <= keep {
			v.long = b
		}
	}
	b = b[:rec.Size]
	return b, osfile.ReadFull(v.p.f, b, rec.Data())
}
