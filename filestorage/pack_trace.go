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

// packSearch marks the objects that are reachable from the marked ones.
type packSearch struct {
	in      *packInput
	scan    *packScan
	marks   *oidindex.Marks
	tracers []*tracer

	refs        oidindex.References // of the objects that were not marked when the last pass met them
	allowed     int64               // random reads between two passes; 0 until it is computed
	randomReads int64               // since the last pass
	noPass      bool                // commits may be blocked, and must not wait for a pass

	hasPassed  bool
	nonPickles []storage.OID // of the last pass; see pack_nonpickles.go
}

// tracer follows references on behalf of one goroutine.
type tracer struct {
	*oidindex.Marker
	in    *packInput
	marks *oidindex.Marks

	scan       pickleref.Scanner
	refs       []storage.OID
	collected  []collected
	nonPickles []storage.OID
	buf        []byte // holds a range of the file
	long       []byte // holds a record that does not fit in buf
}

// collected is a record with the number of its references, which are consecutive in tracer.refs.
type collected struct {
	oidindex.Entry
	refs int
}

// markReachable follows references until all reachable objects are marked.
func (ps *packSearch) markReachable() error {
	marker := ps.marks.Marker()
	ps.allowed = cmp.Or(ps.allowed, 1+ps.scan.packPos/bytesPerRandomRead)
	var batch []oidindex.Entry
	for ps.marks.Pending() {
		if err := ps.in.interrupted(); err != nil {
			return err
		}
		batch = slices.DeleteFunc(ps.marks.Next(batch[:0], ps.scan.cur), func(e oidindex.Entry) bool { return ps.refs.Mark(e, marker) })
		ps.marks.Merge(marker)
		if ps.randomReads += int64(len(batch)); ps.randomReads <= ps.allowed || ps.noPass {
			if err := ps.trace(batch); err != nil {
				return err
			}
			continue
		}
		for _, e := range batch {
			ps.marks.Unfollow(e.OID)
		}
		ps.refs, ps.allowed, ps.randomReads = oidindex.References{}, ps.allowed*randomReadGrowth, 0
		if err := ps.collectReferences(marker); err != nil {
			return err
		}
	}
	return nil
}

// freeReferences releases the references in memory. A later markReachable starts with random reads again.
func (ps *packSearch) freeReferences() {
	ps.refs, ps.allowed, ps.randomReads = oidindex.References{}, 0, 0
}

// replaceMarks continues the search with other marks.
func (ps *packSearch) replaceMarks(marks *oidindex.Marks) {
	ps.marks, ps.tracers = marks, nil
	ps.refs = oidindex.References{} // they omit objects that only the replaced marks have
}

// collectReferences makes a pass over the current records whose references have not been followed.
// It follows those of marked objects, and adds the others to ps.refs.
func (ps *packSearch) collectReferences(marker *oidindex.Marker) error {
	limit := cmp.Or(ps.in.req.referenceLimit, referenceBytes+referenceBytesPerObject*int64(ps.scan.cur.Len()))
	ps.hasPassed, ps.nonPickles = true, nil
	var batch []oidindex.Entry
	flush := func() error {
		tracers, err := ps.runTracers(batch, (*tracer).collect)
		if err != nil {
			return err
		}
		for _, v := range tracers {
			ps.nonPickles = append(ps.nonPickles, v.nonPickles...)
			refs := v.refs
			for _, c := range v.collected {
				switch {
				case c.refs == 0 || ps.marks.Has(c.OID):
					ps.marks.SetFollowed(c.OID)
					for _, oid := range refs[:c.refs] {
						marker.Mark(oid)
					}
				case ps.refs.Size() < limit:
					ps.refs.Add(c.Entry, refs[:c.refs])
				}
				refs = refs[c.refs:]
			}
		}
		batch = batch[:0]
		return nil
	}
	err := ps.scan.pass(ps.in, ps.marks, func(h datafs.TxnHeader) error {
		return ps.in.sources.passRecords(h, nil, func(rec datafs.RecordHeader) error {
			if ps.scan.cur.Get(rec.OID) == rec.Pos && !ps.marks.Followed(rec.OID) {
				batch = append(batch, oidindex.Entry{OID: rec.OID, Pos: rec.Pos})
			}
			if len(batch) == 0 || ps.staysInWindow(&rec) && rec.Pos-batch[0].Pos < traceSpan {
				return nil
			}
			return flush()
		})
	})
	if err == nil {
		err = flush()
	}
	ps.marks.Merge(marker)
	return err
}

// staysInWindow reports whether the record after rec can probably be read without moving the reader's window. Otherwise the tracers
// should run now, or they must read their records again.
func (ps *packSearch) staysInWindow(rec *datafs.RecordHeader) bool {
	return ps.in.w.Holds(rec.Pos, min(rec.Next()+recordGuess, ps.in.end))
}

// trace marks the objects that the records in batch refer to. It sorts batch.
func (ps *packSearch) trace(batch []oidindex.Entry) error {
	slices.SortFunc(batch, func(a, b oidindex.Entry) int { return cmp.Compare(a.Pos, b.Pos) })
	tracers, err := ps.runTracers(batch, (*tracer).mark)
	for _, v := range tracers {
		ps.marks.Merge(v.Marker)
	}
	return err
}

// runTracers calls visit for each record in batch, on several goroutines. batch is sorted by
// position, so that the file is read in long ranges. The result has consecutive parts of batch.
func (ps *packSearch) runTracers(batch []oidindex.Entry, visit visitRecord) ([]*tracer, error) {
	const worthwhile = 256 // records that justify another goroutine
	if len(batch) == 0 {
		return nil, nil
	}
	n := max(1, min(runtime.GOMAXPROCS(0), maxTracers, len(batch)/worthwhile))
	for len(ps.tracers) < n {
		ps.tracers = append(ps.tracers, &tracer{Marker: ps.marks.Marker(), in: ps.in, marks: ps.marks})
	}
	errs := make([]error, n)
	var wg sync.WaitGroup
	for i := range n {
		part := batch[i*len(batch)/n : (i+1)*len(batch)/n]
		errs[i] = errTracerExited // stays if Options.References calls runtime.Goexit, as testing.T.Fatal does
		work := func() { errs[i] = ps.tracers[i].run(part, visit) }
		if i == n-1 {
			work()
		} else {
			wg.Go(work)
		}
	}
	wg.Wait()
	return ps.tracers[:n], errors.Join(errs...)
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
	v.refs, v.collected, v.nonPickles = v.refs[:0], v.collected[:0], v.nonPickles[:0]
	if v.buf == nil {
		v.buf = make([]byte, packBuffer)
	}
	for len(batch) > 0 {
		if err := v.in.interrupted(); err != nil {
			return err
		}
		b, n, err := v.readRange(batch)
		if err != nil {
			return v.in.s.ioError("read", err)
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
	w, start, end := &v.in.w, batch[0].Pos, batch[0].Pos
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
	b = v.buf[:min(end, v.in.end)-start]
	return b, n, osfile.ReadFull(v.in.f, b, start)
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
		return v.noteNonPickle(e, b)
	}
	refs := v.refs[n:]
	if len(refs) > 0 {
		refs = slices.DeleteFunc(refs, func(oid storage.OID) bool { return !v.marks.Lacks(oid) })
		slices.Sort(refs)
		refs = slices.Compact(refs)
	}
	v.refs, v.collected = v.refs[:n+len(refs)], append(v.collected, collected{e, len(refs)})
	return nil
}

// codecLink is embedded in Storage under this name to keep the field unexported.
type codecLink = pickleref.CodecLink

// decode returns the record at e with its data before any codec, which is nil for a deletion. b holds the start of the record.
func (v *tracer) decode(e oidindex.Entry, b []byte) (rec datafs.RecordHeader, data []byte, err error) {
	bad := rec.Parse(b, e.Pos, v.in.end)
	if bad == nil && rec.OID != e.OID {
		bad = &datafs.Defect{
			Pos:    e.Pos,
			OID:    e.OID,
			TID:    rec.TID,
			Reason: "expected a record of this object, found a record of another object",
		}
	}
	if bad != nil {
		return rec, nil, v.in.s.corrupt(bad)
	}
	if data, err = v.data(&rec, b); data == nil || err != nil {
		return rec, nil, err
	}
	if data, err = pickleref.Decode(&v.in.s.codecLink, data); err != nil {
		cause := storage.CorruptError{Storage: v.in.s.path, Offset: e.Pos, OID: rec.OID, TID: rec.TID, Reason: err.Error()}
		return rec, nil, &pickleref.OpaqueError{Cause: cause, Codec: err}
	}
	return rec, data, nil
}

// references appends the references of the record at e to v.refs. b holds the start of the record.
func (v *tracer) references(e oidindex.Entry, b []byte) error {
	rec, data, err := v.decode(e, b)
	if data == nil || err != nil {
		return err
	}
	cause := storage.CorruptError{Storage: v.in.s.path, Offset: e.Pos, OID: rec.OID, TID: rec.TID}
	if finder := v.in.s.packs.references; finder != nil {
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
		return v.in.s.corrupt(&datafs.Defect{
			Pos:    e.Pos,
			OID:    rec.OID,
			TID:    rec.TID,
			Reason: "cannot read the record's references: " + err.Error(),
		})
	}
	return nil
}

// data returns the data of rec, or nil for a deletion. b holds the start of the record.
func (v *tracer) data(rec *datafs.RecordHeader, b []byte) ([]byte, error) {
	if rec.Size > 0 && int64(len(b)) >= datafs.RecordHeaderLen+rec.Size {
		return b[datafs.RecordHeaderLen:][:rec.Size], nil
	}
	source, err := v.in.sources.dataSource(*rec)
	if err != nil || source.Size == 0 {
		return nil, err
	}
	data, err := v.read(source)
	return data, v.in.s.readError(nil, err)
}

// read reads the data of a record that is not in v.buf. The result is valid until the next call.
func (v *tracer) read(rec datafs.RecordHeader) ([]byte, error) {
	const keep = 1 << 20 // longer buffers are not retained
	if b := v.in.sources.data(&rec); b != nil {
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
	return b, osfile.ReadFull(v.in.f, b, rec.Data())
}
