package filestorage

import (
	"cmp"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/internal/oidindex"
	"github.com/zeoraid/raidstorage/internal/osfile"
	"github.com/zeoraid/raidstorage/internal/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// tracer follows references for one goroutine.
type tracer struct {
	*oidindex.Marker
	p *packer

	scan pickleref.Scanner
	refs []storage.OID
	buf  []byte // of a stretch of the file
	long []byte // of a record that exceeds it
}

// markReachable follows references until there are no more.
func (p *packer) markReachable() error {
	batch := make([]oidindex.Entry, 0, oidindex.MarkBatch)
	for {
		batch = p.marks.Next(batch[:0], p.cur)
		if len(batch) == 0 {
			if !p.marks.Pending() {
				return nil
			}
			continue
		}
		if err := p.trace(batch); err != nil {
			return err
		}
	}
}

// trace marks what the records at the places of batch refer to. It puts batch in
// the order of the file, which is read in long stretches, on all processors.
func (p *packer) trace(batch []oidindex.Entry) error {
	const worthwhile = 512 // records for a goroutine of their own
	slices.SortFunc(batch, func(a, b oidindex.Entry) int { return cmp.Compare(a.Pos, b.Pos) })
	n := max(1, min(runtime.GOMAXPROCS(0), maxTracers, len(batch)/worthwhile))
	for len(p.tracers) < n {
		p.tracers = append(p.tracers, &tracer{Marker: p.marks.Marker(), p: p})
	}
	errs := make([]error, n)
	var wg sync.WaitGroup
	for i := range n {
		part := batch[i*len(batch)/n : (i+1)*len(batch)/n]
		work := func() { errs[i] = p.tracers[i].trace(part) }
		if i == n-1 {
			work()
		} else {
			wg.Go(work)
		}
	}
	wg.Wait()
	for _, v := range p.tracers[:n] {
		p.marks.Merge(v.Marker)
	}
	return errors.Join(errs...)
}

const (
	maxTracers = 8
	// recordGuess is how much is read of a record whose length is not known yet.
	recordGuess = 4 << 10
	// maxGap is what is read for nothing rather than by another call.
	maxGap = 16 << 10
)

// trace marks what the records refer to; they are in the order of the file.
func (v *tracer) trace(batch []oidindex.Entry) error {
	if v.buf == nil {
		v.buf = make([]byte, packBuffer)
	}
	for len(batch) > 0 {
		if err := v.p.interrupted(); err != nil {
			return err
		}
		start, end, n := batch[0].Pos, batch[0].Pos, 0
		for n < len(batch) && batch[n].Pos-end <= maxGap && batch[n].Pos+recordGuess-start <= packBuffer {
			end = batch[n].Pos + recordGuess
			n++
		}
		b := v.buf[:min(end, v.p.end)-start]
		if err := osfile.ReadFull(v.p.f, b, start); err != nil {
			return v.p.s.ioError("read", err)
		}
		for _, e := range batch[:n] {
			if err := v.references(e, b[e.Pos-start:]); err != nil {
				return err
			}
		}
		batch = batch[n:]
	}
	return nil
}

// references marks what the record at e, which begins with b, refers to.
func (v *tracer) references(e oidindex.Entry, b []byte) error {
	rec, bad := parseRecordHeader(b, e.Pos, v.p.end)
	if bad == nil && rec.oid != e.OID {
		bad = &defect{pos: e.Pos, oid: e.OID, tid: rec.tid, reason: "expected a record of this object, found a record of another object"}
	}
	if bad != nil {
		return v.p.s.corrupt(bad)
	}
	source, err := v.p.dataSource(rec)
	if err != nil || source.size == 0 {
		return err
	}
	var data []byte
	if source.pos == rec.pos && int64(len(b)) >= recordHeaderLen+rec.size {
		data = b[recordHeaderLen:][:rec.size]
	} else if data, err = v.read(source); err != nil {
		return v.p.s.ioError("read", err)
	}
	if pickleref.Encoded(data) {
		return &encodedError{storage.CorruptError{Storage: v.p.s.path, Offset: e.Pos, OID: rec.oid, TID: rec.tid, Reason: "the record is encrypted or encoded"}}
	}
	if v.refs, err = v.scan.References(v.refs[:0], data); err != nil {
		return v.p.s.corrupt(&defect{pos: e.Pos, oid: rec.oid, tid: rec.tid, reason: "cannot read the record's references: " + err.Error()})
	}
	for _, oid := range v.refs {
		v.Mark(oid)
	}
	return nil
}

// encodedError reports a record that the client has encrypted. It wraps the error that
// storage.Packer specifies for unreadable references, without calling the storage damaged.
type encodedError struct{ cause storage.CorruptError }

func (e *encodedError) Error() string {
	return fmt.Sprintf("storage %s: cannot collect garbage: the client has encrypted or encoded the record of object %v; "+
		"set pack-gc false to pack without garbage collection", e.cause.Storage, e.cause.OID)
}

func (e *encodedError) Unwrap() error { return &e.cause }

// read reads the data of a record that is not in the stretch at hand. The result is
// valid until the next call.
func (v *tracer) read(rec recordHeader) ([]byte, error) {
	const keep = 1 << 20 // a longer buffer is for one record
	b := v.long
	if int64(cap(b)) < rec.size {
		b = make([]byte, rec.size)
		if rec.size <= keep {
			v.long = b
		}
	}
	b = b[:rec.size]
	return b, osfile.ReadFull(v.p.f, b, rec.data())
}
