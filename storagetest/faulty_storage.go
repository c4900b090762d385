package storagetest

import (
	"context"
	"errors"
	"io"
	"iter"
	"slices"

	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// Name returns the wrapped storage's name.
func (f *FaultyStorage) Name() string { return f.inner.Name() }

// Unwrap returns the wrapped storage, like [storage.Forwarder.Unwrap].
func (f *FaultyStorage) Unwrap() storage.Storage { return f.inner }

// LoadBefore calls the wrapped storage, subject to faults for [CallLoad].
func (f *FaultyStorage) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	return do(ctx, f.enter(CallLoad, oid, before, nil), func(ctx context.Context) (storage.Revision, error) {
		return f.inner.LoadBefore(ctx, oid, before)
	}, func(rev storage.Revision) storage.Revision {
		rev.Data = flip(rev.Data)
		return rev
	})
}

// LastTID calls the wrapped storage, subject to faults for [CallLastTID].
func (f *FaultyStorage) LastTID(ctx context.Context) (storage.TID, error) {
	return do(ctx, f.enter(CallLastTID, 0, 0, nil), f.inner.LastTID, nextTID)
}

// NewOIDs calls the wrapped storage, subject to faults for [CallNewOIDs].
func (f *FaultyStorage) NewOIDs(ctx context.Context, n int) ([]storage.OID, error) {
	return do(ctx, f.enter(CallNewOIDs, 0, 0, nil), func(ctx context.Context) ([]storage.OID, error) {
		return f.inner.NewOIDs(ctx, n)
	}, nil)
}

// Iterate calls the wrapped storage, subject to faults for [CallIterate] and,
// before each transaction, [CallNext]. A CallNext fault ends the iteration
// unless it only corrupts or delays.
func (f *FaultyStorage) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		c := f.enter(CallIterate, 0, from, nil)
		sequence(ctx, c, func(ctx context.Context) iter.Seq2[*storage.Transaction, error] {
			return f.inner.Iterate(ctx, from, through)
		}, step[*storage.Transaction]{
			id:      func(t *storage.Transaction) (storage.OID, storage.TID) { return 0, t.TID },
			corrupt: corruptTransaction,
		}, yield)
	}
}

// CurrentRecords calls the wrapped storage, subject to faults for
// [CallCurrentRecords] and, before each record, [CallNext].
func (f *FaultyStorage) CurrentRecords(ctx context.Context, from storage.OID) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		c := f.enter(CallCurrentRecords, from, 0, nil)
		sequence(ctx, c, func(ctx context.Context) iter.Seq2[storage.Record, error] {
			inner, err := storage.Can[storage.RecordIterator](f.inner)
			if err != nil {
				return func(yield func(storage.Record, error) bool) { yield(storage.Record{}, err) }
			}
			return inner.CurrentRecords(ctx, from)
		}, step[storage.Record]{
			id:      func(r storage.Record) (storage.OID, storage.TID) { return r.OID, r.TID },
			corrupt: corruptRecord,
		}, yield)
	}
}

// step describes the elements that sequence yields.
type step[T any] struct {
	id      func(T) (storage.OID, storage.TID)
	corrupt func(T) T
}

// sequence passes on an iteration of the wrapped storage, with faults.
func sequence[T any](ctx context.Context, c *call, inner func(context.Context) iter.Seq2[T, error], s step[T], yield func(T, error) bool) {
	var none T
	if err := c.before(ctx, true); err != nil {
		c.leave(0, err)
		yield(none, err)
		return
	}
	inside, end := c.bounded(ctx)
	defer end()
	for item, err := range inner(inside) {
		if err != nil {
			err = c.after(err)
			c.leave(0, err)
			yield(none, err)
			return
		}
		oid, tid := s.id(item)
		next := c.f.enter(CallNext, oid, tid, c.cut)
		item, err = invoke(ctx, next, func(context.Context) (T, error) { return item, nil }, s.corrupt)
		next.leave(0, err)
		if err == nil && c.kind() == Corrupt {
			item = s.corrupt(item)
		}
		if err != nil {
			c.leave(0, err)
			yield(none, err)
			return
		}
		if !yield(item, nil) {
			c.leave(0, nil)
			return
		}
	}
	err := c.after(nil) // LoseReply loses the end of the iteration
	c.leave(0, err)
	if err != nil {
		yield(none, err)
	}
}

// Close closes the wrapped storage, even if a fault for [CallClose] makes it
// return an error.
func (f *FaultyStorage) Close() error {
	c := f.enter(CallClose, 0, 0, context.Background())
	err := c.before(context.Background(), false)
	inner := f.inner.Close()
	if err == nil {
		err = c.after(inner)
	}
	c.leave(0, err)
	return err
}

// UndoLog calls the wrapped storage, subject to faults for [CallUndoLog].
func (f *FaultyStorage) UndoLog(ctx context.Context, skip, limit int, match func(storage.TxnInfo) bool) ([]storage.TxnInfo, error) {
	return doOptional(ctx, f, f.enter(CallUndoLog, 0, 0, nil), func(ctx context.Context, u storage.Undoer) ([]storage.TxnInfo, error) {
		return u.UndoLog(ctx, skip, limit, match)
	})
}

// History calls the wrapped storage, subject to faults for [CallHistory].
func (f *FaultyStorage) History(ctx context.Context, oid storage.OID, limit int) ([]storage.TxnInfo, error) {
	return doOptional(ctx, f, f.enter(CallHistory, oid, 0, nil), func(ctx context.Context, h storage.Historian) ([]storage.TxnInfo, error) {
		return h.History(ctx, oid, limit)
	})
}

// Pack calls the wrapped storage, subject to faults for [CallPack].
func (f *FaultyStorage) Pack(ctx context.Context, opts storage.PackOptions) error {
	_, err := doOptional(ctx, f, f.enter(CallPack, 0, opts.Through, nil), func(ctx context.Context, p storage.Packer) (struct{}, error) {
		return struct{}{}, p.Pack(ctx, opts)
	})
	return err
}

// FindGarbage calls the wrapped storage, subject to faults for
// [CallFindGarbage].
func (f *FaultyStorage) FindGarbage(ctx context.Context, through storage.TID, decide func(context.Context) error) ([]storage.OID, error) {
	return doOptional(ctx, f, f.enter(CallFindGarbage, 0, through, nil), func(ctx context.Context, g storage.GarbageFinder) ([]storage.OID, error) {
		return g.FindGarbage(ctx, through, decide)
	})
}

// FindKept calls the wrapped storage, subject to faults for [CallFindGarbage].
func (f *FaultyStorage) FindKept(ctx context.Context, through storage.TID, decide func(context.Context) error) (garbage, kept []storage.OID, err error) {
	found, err := doOptional(ctx, f, f.enter(CallFindGarbage, 0, through, nil), func(ctx context.Context, k storage.KeptFinder) (found [2][]storage.OID, err error) {
		found[0], found[1], err = k.FindKept(ctx, through, decide)
		return found, err
	})
	return found[0], found[1], err
}

// EstimatePack calls the wrapped storage, subject to faults for
// [CallEstimatePack].
func (f *FaultyStorage) EstimatePack(ctx context.Context, opts storage.PackOptions) (storage.PackEstimate, error) {
	return doOptional(ctx, f, f.enter(CallEstimatePack, 0, opts.Through, nil), func(ctx context.Context, p storage.PackEstimator) (storage.PackEstimate, error) {
		return p.EstimatePack(ctx, opts)
	})
}

// TruncateAfter calls the wrapped storage, subject to faults for
// [CallTruncate].
func (f *FaultyStorage) TruncateAfter(ctx context.Context, tid, last storage.TID) error {
	_, err := doOptional(ctx, f, f.enter(CallTruncate, 0, tid, nil), func(ctx context.Context, t storage.Truncater) (struct{}, error) {
		return struct{}{}, t.TruncateAfter(ctx, tid, last)
	})
	return err
}

// Size calls the wrapped storage, subject to faults for [CallSize].
func (f *FaultyStorage) Size(ctx context.Context) (objects, bytes int64, err error) {
	size, err := doOptional(ctx, f, f.enter(CallSize, 0, 0, nil), func(ctx context.Context, s storage.Sizer) ([2]int64, error) {
		objects, bytes, err := s.Size(ctx)
		return [2]int64{objects, bytes}, err
	})
	return size[0], size[1], err
}

// Room calls the wrapped storage, subject to faults for [CallRoom].
func (f *FaultyStorage) Room(ctx context.Context, countBlobs bool) (storage.Room, error) {
	return doOptional(ctx, f, f.enter(CallRoom, 0, 0, nil), func(ctx context.Context, t storage.RoomTeller) (storage.Room, error) {
		return t.Room(ctx, countBlobs)
	})
}

// RefersTo delegates to the wrapped storage.
func (f *FaultyStorage) RefersTo(data []byte) ([]storage.OID, error) {
	r, err := storage.Can[storage.Referrer](f.inner)
	if err != nil {
		return nil, err
	}
	return r.RefersTo(data)
}

// CheckRecord delegates to the wrapped storage. If that is not a
// [storage.Mender], CheckRecord reports that it cannot check the record.
func (f *FaultyStorage) CheckRecord(data []byte) (bool, error) {
	m, err := storage.Can[storage.Mender](f.inner)
	if err != nil {
		return false, nil
	}
	return m.CheckRecord(data)
}

// MendRecord calls the wrapped storage, subject to faults for [CallMend].
func (f *FaultyStorage) MendRecord(ctx context.Context, oid storage.OID, tid storage.TID, damaged, good []byte) (string, error) {
	return doOptional(ctx, f, f.enter(CallMend, oid, tid, nil), func(ctx context.Context, m storage.Mender) (string, error) {
		return m.MendRecord(ctx, oid, tid, damaged, good)
	})
}

// Prove delegates checksum verification to the wrapped storage. If that is not
// a [storage.Prover], Prove reports that there is no checksum.
func (f *FaultyStorage) Prove(ctx context.Context, tid storage.TID, with *storage.Record) (storage.Proof, error) {
	p, err := storage.Can[storage.Prover](f.inner)
	if err != nil {
		return storage.ProofNone, nil
	}
	return p.Prove(ctx, tid, with)
}

// BlobStamp delegates to the wrapped storage.
func (f *FaultyStorage) BlobStamp(ctx context.Context, oid storage.OID, tid storage.TID) (string, error) {
	m, err := storage.Can[storage.Mender](f.inner)
	if err != nil {
		return "", err
	}
	return m.BlobStamp(ctx, oid, tid)
}

// StageBlob calls the wrapped storage, subject to faults for [CallStageBlob].
func (f *FaultyStorage) StageBlob(ctx context.Context, oid storage.OID, tid storage.TID, good storage.BlobSum, blob io.Reader) (storage.BlobMend, error) {
	if tid == heal.SampleTID { // faults are meant for the repair that follows
		return storage.Forwarder{Inner: f.inner}.StageBlob(ctx, oid, tid, good, blob)
	}
	staged, err := doOptional(ctx, f, f.enter(CallStageBlob, oid, tid, nil), func(ctx context.Context, m storage.Mender) (storage.BlobMend, error) {
		return m.StageBlob(ctx, oid, tid, good, blob)
	})
	if err != nil {
		return nil, err
	}
	return faultyRepair{staged, f, oid, tid}, nil
}

// faultyRepair subjects Place to faults for CallMend.
type faultyRepair struct {
	storage.BlobMend
	f   *FaultyStorage
	oid storage.OID
	tid storage.TID
}

// Place implements storage.BlobMend.
func (m faultyRepair) Place(ctx context.Context, damaged string) (string, error) {
	return do(ctx, m.f.enter(CallMend, m.oid, m.tid, nil), func(ctx context.Context) (string, error) {
		return m.BlobMend.Place(ctx, damaged)
	}, nil)
}

// TakeBlobs calls the wrapped storage, subject to faults for [CallTakeBlobs].
func (f *FaultyStorage) TakeBlobs(ctx context.Context, blobs []storage.NewBlob) ([]storage.TakenBlob, error) {
	return doOptional(ctx, f, f.enter(CallTakeBlobs, 0, 0, nil), func(ctx context.Context, t storage.BlobTaker) ([]storage.TakenBlob, error) {
		return t.TakeBlobs(ctx, blobs)
	})
}

// doOptional calls a method of an optional interface of the wrapped storage.
func doOptional[C, T any](ctx context.Context, f *FaultyStorage, c *call, inner func(context.Context, C) (T, error)) (T, error) {
	return do(ctx, c, func(ctx context.Context) (T, error) {
		capability, err := storage.Can[C](f.inner)
		if err != nil {
			var none T
			return none, err
		}
		return inner(ctx, capability)
	}, nil)
}

// OpenBlob calls the wrapped storage, subject to faults for [CallOpenBlob].
// Corrupt flips the first byte of the blob.
func (f *FaultyStorage) OpenBlob(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
	if serial == heal.SampleTID { // see StageBlob
		return storage.Forwarder{Inner: f.inner}.OpenBlob(ctx, oid, serial)
	}
	c := f.enter(CallOpenBlob, oid, serial, nil)
	// do would cancel the context on return, but the blob is read under it afterwards.
	blob, err := func() (io.ReadCloser, error) {
		if err := c.before(ctx, true); err != nil {
			return nil, err
		}
		loader, err := storage.Can[storage.BlobLoader](f.inner)
		if err != nil {
			return nil, err
		}
		inside, end := c.bounded(ctx)
		inner, err := loader.OpenBlob(inside, oid, serial)
		if lost := c.after(err); lost != nil {
			if err == nil {
				lost = errors.Join(lost, inner.Close())
			}
			end()
			return nil, lost
		}
		return &faultyBlob{ReadCloser: inner, end: end, flip: c.kind() == Corrupt}, nil
	}()
	c.leave(0, err)
	return blob, err
}

// faultyBlob releases a call's context when the blob is closed.
type faultyBlob struct {
	io.ReadCloser
	end  func()
	flip bool // whether to corrupt the next byte
}

// Read implements [io.Reader].
func (b *faultyBlob) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if n > 0 && b.flip {
		p[0] ^= 0x10
		b.flip = false
	}
	return n, err
}

// Close implements [io.Closer].
func (b *faultyBlob) Close() error {
	defer b.end()
	return b.ReadCloser.Close()
}

// Python2 delegates to the wrapped storage.
func (f *FaultyStorage) Python2() bool { return storage.HoldsPython2(f.inner) }

// BlobPlace delegates to the wrapped storage.
func (f *FaultyStorage) BlobPlace() (p storage.BlobPlace) {
	if s, err := storage.Can[storage.BlobsBeside](f.inner); err == nil {
		p = s.BlobPlace()
	}
	return p
}

// Check calls the wrapped storage, subject to faults for [CallCheck].
func (f *FaultyStorage) Check(ctx context.Context) error {
	_, err := doOptional(ctx, f, f.enter(CallCheck, 0, 0, nil), func(ctx context.Context, c storage.Checker) (struct{}, error) {
		return struct{}{}, c.Check(ctx)
	})
	return err
}

// Subscribe forwards invalidations, subject to faults for [CallNotify], unless
// the connection is cut off. If the wrapped storage is not a
// [storage.Notifier], notify is never called.
func (f *FaultyStorage) Subscribe(notify func(storage.Invalidation)) (cancel func()) {
	inner, err := storage.Can[storage.Notifier](f.inner)
	if err != nil {
		return func() {}
	}
	return inner.Subscribe(func(inv storage.Invalidation) {
		c := f.enter(CallNotify, 0, inv.TID, nil)
		if c.fault != nil && c.fault.Hook != nil {
			c.fault.Hook()
		}
		err := c.cutErr()
		if err == nil && c.kind() == Fail {
			err = c.err
		}
		c.leave(0, err)
		if err == nil {
			notify(inv)
		}
	})
}

// flip returns a copy of data with one bit flipped.
func flip(data []byte) []byte {
	if len(data) == 0 {
		return data
	}
	data = slices.Clone(data)
	data[len(data)/2] ^= 0x10
	return data
}

func nextTID(tid storage.TID) storage.TID { return tid + 1 }

func corruptRecord(rec storage.Record) storage.Record {
	rec.Data = flip(rec.Data)
	return rec
}

// corruptTransaction returns a transaction with a bit flipped in each record.
func corruptTransaction(t *storage.Transaction) *storage.Transaction {
	corrupted := *t
	corrupted.Records = func(yield func(storage.Record, error) bool) {
		for rec, err := range t.Records {
			if !yield(corruptRecord(rec), err) {
				return
			}
		}
	}
	return &corrupted
}

// StagePack calls the wrapped storage, subject to faults for [CallStagePack].
// If it fails, nothing remains staged.
func (f *FaultyStorage) StagePack(ctx context.Context, opts storage.PackOptions) (storage.StagedPack, error) {
	var staged storage.StagedPack
	_, err := doOptional(ctx, f, f.enter(CallStagePack, 0, opts.Through, nil), func(ctx context.Context, p storage.StagedPacker) (_ struct{}, err error) {
		staged, err = p.StagePack(ctx, opts)
		return struct{}{}, err
	})
	if err != nil {
		if staged != nil {
			_ = staged.End(context.WithoutCancel(ctx)) // the injected error takes precedence
		}
		return nil, err
	}
	return &faultyStaged{f, staged}, nil
}

// faultyStaged is a staged pack of a FaultyStorage.
type faultyStaged struct {
	f     *FaultyStorage
	inner storage.StagedPack
}

// Relinked is subject to faults for CallRelinked.
func (s *faultyStaged) Relinked(ctx context.Context, after storage.TID, decide func(context.Context) error) ([]storage.OID, error) {
	return do(ctx, s.f.enter(CallRelinked, 0, after, nil), func(ctx context.Context) ([]storage.OID, error) {
		return s.inner.Relinked(ctx, after, decide)
	}, nil)
}

// CatchUp is subject to faults for CallCatchUp.
func (s *faultyStaged) CatchUp(ctx context.Context) error {
	return s.do(ctx, CallCatchUp, s.inner.CatchUp)
}

// Switch is subject to faults for CallSwitch.
func (s *faultyStaged) Switch(ctx context.Context) error {
	return s.do(ctx, CallSwitch, s.inner.Switch)
}

func (s *faultyStaged) do(ctx context.Context, what Call, call func(context.Context) error) error {
	_, err := do(ctx, s.f.enter(what, 0, 0, nil), func(ctx context.Context) (struct{}, error) {
		return struct{}{}, call(ctx)
	}, nil)
	return err
}

// End is subject to faults for CallEndPack.
func (s *faultyStaged) End(ctx context.Context) error {
	c := s.f.enter(CallEndPack, 0, 0, nil)
	err := c.before(ctx, false)
	inner := s.inner.End(ctx)
	if err == nil {
		err = c.after(inner)
	}
	c.leave(0, err)
	return err
}
