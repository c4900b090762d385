package raidstorage

import (
	"context"
	"io"
	"iter"

	"github.com/zeoraid/raidstorage/internal/deadline"
	"github.com/zeoraid/raidstorage/internal/logcopy"
	"github.com/zeoraid/raidstorage/internal/spoolio"
)

// spooled is a transaction on its way to a backend that follows: it was read as a whole,
// so that a target that is slow or hangs keeps no source waiting.
type spooled struct {
	meta   Meta
	log    opLog
	weight int64 // as the catch-up counts
}

// spool reads txn. What does not fit into room bytes of memory waits in a temporary file,
// and blobs always do.
func (s *session) spool(ctx context.Context, txn *Transaction, room int64) (*spooled, error) {
	one := &spooled{meta: txn.Meta}
	one.log.cfg, one.log.limit = &s.m.cfg, min(room, s.m.cfg.SpoolBytes)
	one.log.users.Store(1)
	one.weight = logcopy.MetaWeight(txn.Meta)
	for rec, err := range txn.Records {
		if err == nil {
			err = one.add(ctx, s.anyBlob(rec, nil))
		}
		if err != nil {
			one.log.release()
			return nil, err
		}
	}
	return one, nil
}

func (one *spooled) add(ctx context.Context, rec Record) error {
	one.weight += logcopy.RecordWeight(len(rec.Data), rec.DataTID)
	o := op{kind: opRestore, oid: rec.OID, serial: rec.TID, dataTID: rec.DataTID, data: rec.Data}
	var blob io.ReadCloser
	var err error
	if rec.OpenBlob != nil {
		blob, err = rec.OpenBlob(ctx)
	}
	if rec.OpenBlob == nil || isA[*NotFoundError](err) { // a blob that every backend has lost is left out
		if err := one.log.add(o); err != nil {
			return &spoolio.Error{Err: err}
		}
		return nil
	}
	if err != nil {
		return err
	}
	defer blob.Close()
	source := &noting{Reader: blob}
	if err := one.log.addBlob(ctx, o, source); err != nil {
		if source.err != nil {
			return source.err
		}
		return &spoolio.Error{Err: err} // says nothing against the source
	}
	one.weight += one.log.ops[len(one.log.ops)-1].blob.bytes.Size()
	return nil
}

// noting is a reader that remembers its error.
type noting struct {
	io.Reader
	err error
}

// Read implements io.Reader.
func (r *noting) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if err != nil && err != io.EOF {
		r.err = err
	}
	return n, err
}

// records yields what was spooled, at a pace. Whoever reads a blob reads it at that pace.
func (one *spooled) records(ctx context.Context, p *deadline.Limiter) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		for i := range one.log.ops {
			o := &one.log.ops[i]
			rec := Record{OID: o.oid, TID: one.meta.TID, DataTID: o.dataTID}
			err := p.Wait(ctx, logcopy.RecordWeight(o.size, o.dataTID))
			if err == nil {
				rec.Data, err = one.log.read(o)
			}
			if o.blob != nil {
				rec.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) {
					blob, err := o.blob.openFor(ctx, nil)
					if err != nil {
						return nil, err
					}
					return &slowBlob{blob, ctx, p}, nil
				}
			}
			if !yield(rec, err) || err != nil {
				return
			}
		}
	}
}

func releaseAll(batch []*spooled) {
	for _, one := range batch {
		one.log.release()
	}
}

// slowBlob is a blob that is read at a pace.
type slowBlob struct {
	io.ReadCloser
	ctx context.Context // of whoever opened it
	p   *deadline.Limiter
}

// Read implements io.Reader.
func (b *slowBlob) Read(buf []byte) (int, error) {
	n, err := b.ReadCloser.Read(buf)
	if paced := b.p.Wait(b.ctx, int64(n)); paced != nil {
		return n, paced
	}
	return n, err
}
