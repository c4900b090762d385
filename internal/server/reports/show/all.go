package show

import (
	"cmp"
	"context"
	"errors"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/internal/server/reports/objpath"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zodb"
)

// All prints every object that existed after transaction at. If module is not empty, it prints only the
// objects that mention it.
func (p *Printer) All(ctx context.Context, at storage.TID, module string) error {
	ctx = loadhint.IgnoreBlobs(ctx)
	s := scan{at: at, seen: make(objgraph.Set)}
	s.pipeline = p.newPipeline(func(buf []byte, it *item) []byte { return p.renderObject(buf, it, module) })
	s.total, _, _ = storage.Forwarder{Inner: p.Source}.Size(ctx) // progress does not need it
	if err := cmp.Or(s.run(ctx), s.close(ctx)); err != nil {
		return err
	}
	if module != "" && !p.printed {
		p.Warn("no object mentions " + module)
	}
	return p.checkNotPacked(ctx, at)
}

func (p *Printer) renderObject(buf []byte, it *item, module string) []byte {
	if it.before != 0 {
		it.tid, it.data = it.earlier.Serial, it.earlier.Data
	}
	if it.data == nil && it.err == nil {
		return buf
	}
	l := it.newLine(buf, nil)
	var o *zodb.Object
	if l.err = it.err; l.err == nil {
		o, l.err = p.decode(&l, it.data)
	}
	if l.err != nil {
		return p.finishItem(&l, it)
	}
	if module != "" {
		names := mentions(o, module)
		if len(names) == 0 {
			return l.buf[:len(buf)]
		}
		l.list(`,"mentions":`, names...)
		l.endHeading()
	}
	l.object(o)
	return p.finishItem(&l, it)
}

// scan finds the objects of one state, while commits continue.
type scan struct {
	*pipeline
	at   storage.TID
	seen objgraph.Set
	next storage.OID // the current records before it have been read
}

func (s *scan) run(ctx context.Context) error {
	for {
		unread, err := s.readCurrent(ctx)
		switch {
		case err != nil:
			return err
		case unread == nil:
			return s.readLog(ctx, s.at+1) // for the objects that have been deleted since
		case errors.Is(unread, errors.ErrUnsupported): // as in a historical view
			return s.readLog(ctx, 0)
		}
		if err := s.passDamage(ctx, unread); err != nil {
			return err
		}
	}
}

// readCurrent adds the objects that exist now. unread is the error that has ended the source's iteration.
func (s *scan) readCurrent(ctx context.Context) (unread, _ error) {
	for rec, err := range (storage.Forwarder{Inner: s.Source}).CurrentRecords(ctx, s.next) {
		if err != nil {
			return err, nil
		}
		if err := s.addOnce(ctx, rec, rec.TID <= s.at); err != nil {
			return nil, err
		}
		s.next = rec.OID + 1
	}
	return nil, nil
}

// addOnce adds the object of rec. Unless rec is known to belong to the state, the right revision is loaded.
func (s *scan) addOnce(ctx context.Context, rec storage.Record, inState bool) error {
	if !s.seen.Add(rec.OID) {
		return nil
	}
	it := item{oid: rec.OID, tid: rec.TID, data: rec.Data}
	if !inState {
		it.before = s.at + 1
	}
	return s.add(ctx, it)
}

// maxProbes bounds the search for a damaged record that a server does not name.
const maxProbes = 10_000

// passDamage adds the objects up to the record at which an iteration has failed, so that the next one
// starts after it. It returns cause if it finds no such record.
func (s *scan) passDamage(ctx context.Context, cause error) error {
	_, remote := s.Source.(storage.Remote) // its iteration may have dropped records before the damaged one
	if corrupt, ok := errors.AsType[*storage.CorruptError](cause); ok && !remote {
		if _, err := s.load(ctx, corrupt.OID, storage.MaxTID); err != nil { // or the oid itself is damaged
			s.next = max(s.next, corrupt.OID)
		}
	}
	for range maxProbes {
		oid := s.next
		s.next++
		rev, err := s.load(ctx, oid, storage.MaxTID)
		_, damaged := errors.AsType[*objpath.RecordError](err)
		if err != nil && !damaged || s.next == 0 {
			break
		}
		if damaged || rev.Data != nil {
			if err := s.addOnce(ctx, storage.Record{OID: oid, Data: rev.Data}, false); damaged || err != nil {
				return err
			}
		}
	}
	return cause
}

// readLog adds the objects that were written from a transaction on.
func (s *scan) readLog(ctx context.Context, from storage.TID) error {
	last, err := s.Source.LastTID(ctx)
	if err != nil || last < from {
		return err
	}
	for txn, err := range s.Source.Iterate(ctx, from, last) {
		if err != nil {
			return err
		}
		for rec, err := range txn.Records {
			if err == nil {
				err = s.addOnce(ctx, rec, false)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}
