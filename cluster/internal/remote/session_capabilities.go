package remote

import (
	"context"
	"io"
	"iter"
	"reflect"
	"time"

	"github.com/zeoraid/raidstorage"
)

// A session forwards every optional interface of its backend.

var (
	_ raidstorage.Wrapper        = (*session)(nil)
	_ raidstorage.Undoer         = (*session)(nil)
	_ raidstorage.Historian      = (*session)(nil)
	_ raidstorage.BlobLoader     = (*session)(nil)
	_ raidstorage.BlobTaker      = (*session)(nil)
	_ raidstorage.BlobsBeside    = (*session)(nil)
	_ raidstorage.RecordIterator = (*session)(nil)
	_ raidstorage.Referrer       = (*session)(nil)
	_ raidstorage.Notifier       = (*session)(nil)
	_ raidstorage.Truncater      = (*session)(nil)
	_ raidstorage.Flusher        = (*session)(nil)
	_ raidstorage.Sizer          = (*session)(nil)
	_ raidstorage.RoomTeller     = (*session)(nil)
	_ raidstorage.Remote         = (*session)(nil)
	_ raidstorage.Mender         = (*session)(nil)
	_ raidstorage.Prover         = (*session)(nil)
	_ raidstorage.Python2Holder  = (*session)(nil)
	_ raidstorage.LoadStarter    = (*loadStarterSession)(nil)
)

// Supports implements raidstorage.Wrapper.
func (v *session) Supports(capability reflect.Type) bool {
	return raidstorage.Supports(v.storage, capability)
}

// readAs is read for the optional interface C of the backend.
func readAs[C, T any](ctx context.Context, v *session, call func(context.Context, C) (T, error)) (T, error) {
	return read(ctx, v, func(ctx context.Context) (answer T, err error) {
		c, err := raidstorage.Can[C](v.storage)
		if err == nil {
			answer, err = call(ctx, c)
		}
		return answer, err
	})
}

// writeAs is write for the optional interface C of the backend.
func writeAs[C, T any](ctx context.Context, v *session, call func(context.Context, C) (T, error)) (T, error) {
	return write(ctx, v, func(ctx context.Context) (answer T, err error) {
		c, err := raidstorage.Can[C](v.storage)
		if err == nil {
			answer, err = call(ctx, c)
		}
		return answer, err
	})
}

// nothing is the result of a call that returns only an error.
type nothing = struct{}

// UndoLog implements raidstorage.Undoer.
func (v *session) UndoLog(ctx context.Context, skip, limit int, match func(raidstorage.TxnInfo) bool) ([]raidstorage.TxnInfo, error) {
	return readAs(ctx, v, func(ctx context.Context, u raidstorage.Undoer) ([]raidstorage.TxnInfo, error) {
		return u.UndoLog(ctx, skip, limit, match)
	})
}

// History implements raidstorage.Historian.
func (v *session) History(ctx context.Context, oid raidstorage.OID, limit int) ([]raidstorage.TxnInfo, error) {
	return readAs(ctx, v, func(ctx context.Context, h raidstorage.Historian) ([]raidstorage.TxnInfo, error) {
		return h.History(ctx, oid, limit)
	})
}

// OpenBlob implements raidstorage.BlobLoader. A blob is immutable, so it remains readable under ctx
// after the session is revoked.
func (v *session) OpenBlob(ctx context.Context, oid raidstorage.OID, serial raidstorage.TID) (io.ReadCloser, error) {
	if err := v.revoked(); err != nil {
		return nil, err
	}
	b, err := raidstorage.Can[raidstorage.BlobLoader](v.storage)
	if err != nil {
		return nil, err
	}
	blob, err := b.OpenBlob(ctx, oid, serial)
	return blob, v.checkError(ctx, err)
}

// TakeBlobs implements raidstorage.BlobTaker. The blobs are released when the session ends.
func (v *session) TakeBlobs(ctx context.Context, blobs []raidstorage.NewBlob) ([]raidstorage.TakenBlob, error) {
	all, err := readAs(ctx, v, func(ctx context.Context, t raidstorage.BlobTaker) ([]raidstorage.TakenBlob, error) {
		return t.TakeBlobs(ctx, blobs)
	})
	for i, taken := range all {
		if taken == nil {
			continue
		}
		done, held := v.track(func(context.Context) error {
			taken.Release()
			return nil
		})
		if held {
			all[i] = &takenBlob{taken, done}
		} else {
			taken.Release()
			all[i], err = nil, v.revoked()
		}
	}
	return all, err
}

// takenBlob is a blob that a session tracks.
type takenBlob struct {
	raidstorage.TakenBlob
	release func(context.Context) error
}

// Release implements raidstorage.TakenBlob.
func (b *takenBlob) Release() { _ = b.release(context.Background()) }

// BlobPlace implements raidstorage.BlobsBeside.
func (v *session) BlobPlace() (p raidstorage.BlobPlace) {
	if b, err := raidstorage.Can[raidstorage.BlobsBeside](v.storage); err == nil {
		p = b.BlobPlace()
	}
	return p
}

// CurrentRecords implements raidstorage.RecordIterator.
func (v *session) CurrentRecords(ctx context.Context, from raidstorage.OID) iter.Seq2[raidstorage.Record, error] {
	return iterate(ctx, v, func(ctx context.Context) iter.Seq2[raidstorage.Record, error] {
		r, err := raidstorage.Can[raidstorage.RecordIterator](v.storage)
		if err != nil {
			return func(yield func(raidstorage.Record, error) bool) { yield(raidstorage.Record{}, err) }
		}
		return r.CurrentRecords(ctx, from)
	})
}

// Subscribe implements raidstorage.Notifier. Commits of earlier leaders are not reported, because
// they were complete when the session began.
func (v *session) Subscribe(notify func(raidstorage.Invalidation)) (cancel func()) {
	n, err := raidstorage.Can[raidstorage.Notifier](v.storage)
	if err != nil {
		return func() {}
	}
	unsubscribe := n.Subscribe(func(inv raidstorage.Invalidation) {
		if v.revoked() == nil {
			notify(inv)
		}
	})
	done, held := v.track(func(context.Context) error {
		unsubscribe()
		return nil
	})
	if !held {
		unsubscribe()
		return func() {}
	}
	return func() { _ = done(context.Background()) }
}

// TruncateAfter implements raidstorage.Truncater.
func (v *session) TruncateAfter(ctx context.Context, tid, last raidstorage.TID) error {
	_, err := writeAs(ctx, v, func(ctx context.Context, t raidstorage.Truncater) (nothing, error) {
		return nothing{}, t.TruncateAfter(ctx, tid, last)
	})
	return err
}

// Flush implements raidstorage.Flusher.
func (v *session) Flush(ctx context.Context) error {
	_, err := writeAs(ctx, v, func(ctx context.Context, f raidstorage.Flusher) (nothing, error) {
		return nothing{}, f.Flush(ctx)
	})
	return err
}

// Size implements raidstorage.Sizer.
func (v *session) Size(ctx context.Context) (objects, bytes int64, err error) {
	size, err := readAs(ctx, v, func(ctx context.Context, s raidstorage.Sizer) ([2]int64, error) {
		objects, bytes, err := s.Size(ctx)
		return [2]int64{objects, bytes}, err
	})
	return size[0], size[1], err
}

// Room implements raidstorage.RoomTeller.
func (v *session) Room(ctx context.Context, countBlobs bool) (raidstorage.Room, error) {
	return readAs(ctx, v, func(ctx context.Context, r raidstorage.RoomTeller) (raidstorage.Room, error) {
		return r.Room(ctx, countBlobs)
	})
}

// Check implements raidstorage.Checker.
func (v *session) Check(ctx context.Context) error {
	_, err := readAs(ctx, v, func(ctx context.Context, c raidstorage.Checker) (nothing, error) {
		return nothing{}, c.Check(ctx)
	})
	return err
}

// Server implements raidstorage.Remote.
func (v *session) Server() string {
	if r, err := raidstorage.Can[raidstorage.Remote](v.storage); err == nil {
		return r.Server()
	}
	return ""
}

// Heard implements raidstorage.Remote.
func (v *session) Heard() time.Time {
	if r, err := raidstorage.Can[raidstorage.Remote](v.storage); err == nil {
		return r.Heard()
	}
	return time.Time{}
}

// Python2 implements raidstorage.Python2Holder.
func (v *session) Python2() bool { return raidstorage.HoldsPython2(v.storage) }

// RefersTo implements raidstorage.Referrer.
func (v *session) RefersTo(data []byte) ([]raidstorage.OID, error) {
	r, err := raidstorage.Can[raidstorage.Referrer](v.storage)
	if err != nil {
		return nil, err
	}
	return r.RefersTo(data)
}

// CheckRecord implements raidstorage.Mender.
func (v *session) CheckRecord(data []byte) (whole bool, err error) {
	m, err := raidstorage.Can[raidstorage.Mender](v.storage)
	if err != nil {
		return false, err
	}
	return m.CheckRecord(data)
}

// MendRecord implements raidstorage.Mender.
func (v *session) MendRecord(ctx context.Context, oid raidstorage.OID, tid raidstorage.TID, damaged, good []byte) (kept string, err error) {
	return writeAs(ctx, v, func(ctx context.Context, m raidstorage.Mender) (string, error) {
		return m.MendRecord(ctx, oid, tid, damaged, good)
	})
}

// Prove implements raidstorage.Prover. A backend that is not a Prover has no checksums.
func (v *session) Prove(ctx context.Context, tid raidstorage.TID, with *raidstorage.Record) (raidstorage.Proof, error) {
	if _, err := raidstorage.Can[raidstorage.Prover](v.storage); err != nil {
		return raidstorage.ProofNone, nil
	}
	return readAs(ctx, v, func(ctx context.Context, p raidstorage.Prover) (raidstorage.Proof, error) {
		return p.Prove(ctx, tid, with)
	})
}

// BlobStamp implements raidstorage.Mender.
func (v *session) BlobStamp(ctx context.Context, oid raidstorage.OID, tid raidstorage.TID) (string, error) {
	return readAs(ctx, v, func(ctx context.Context, m raidstorage.Mender) (string, error) { return m.BlobStamp(ctx, oid, tid) })
}

// StageBlob implements raidstorage.Mender.
func (v *session) StageBlob(ctx context.Context, oid raidstorage.OID, tid raidstorage.TID, good raidstorage.BlobSum, blob io.Reader) (raidstorage.BlobMend, error) {
	staged, err := readAs(ctx, v, func(ctx context.Context, m raidstorage.Mender) (raidstorage.BlobMend, error) {
		return m.StageBlob(ctx, oid, tid, good, blob)
	})
	if err != nil {
		return nil, err
	}
	done, held := v.track(func(context.Context) error {
		staged.Discard()
		return nil
	})
	if !held {
		staged.Discard()
		return nil, v.revoked()
	}
	return &blobRepair{v, staged, done}, nil
}

// blobRepair is a staged blob that a session tracks.
type blobRepair struct {
	session *session
	inner   raidstorage.BlobMend
	discard func(context.Context) error
}

// Place implements raidstorage.BlobMend.
func (m *blobRepair) Place(ctx context.Context, damaged string) (kept string, err error) {
	return write(ctx, m.session, func(ctx context.Context) (string, error) { return m.inner.Place(ctx, damaged) })
}

// Discard implements raidstorage.BlobMend.
func (m *blobRepair) Discard() { _ = m.discard(context.Background()) }

// loadStarterSession is a session on a backend that is a LoadStarter.
type loadStarterSession struct {
	*session
	starter raidstorage.LoadStarter
}

// StartLoad implements raidstorage.LoadStarter. A started load is answered even if the session is
// revoked meanwhile.
func (v *loadStarterSession) StartLoad(oid raidstorage.OID, before raidstorage.TID, to raidstorage.LoadAnswer) (raidstorage.LoadSender, bool) {
	if v.revoked() != nil {
		return nil, false
	}
	return v.starter.StartLoad(oid, before, to)
}

var (
	_ raidstorage.KeptFinder    = (*session)(nil)
	_ raidstorage.StagedPacker  = (*session)(nil)
	_ raidstorage.PackEstimator = (*session)(nil)
)

// Pack implements raidstorage.Packer. Revoking the session cancels the pack, unless it is switching
// files.
func (v *session) Pack(ctx context.Context, opts raidstorage.PackOptions) error {
	_, err := writeAs(ctx, v, func(ctx context.Context, p raidstorage.Packer) (nothing, error) {
		return nothing{}, p.Pack(ctx, opts)
	})
	return err
}

// FindGarbage implements raidstorage.GarbageFinder.
func (v *session) FindGarbage(ctx context.Context, through raidstorage.TID, decide func(context.Context) error) ([]raidstorage.OID, error) {
	return readAs(ctx, v, func(ctx context.Context, g raidstorage.GarbageFinder) ([]raidstorage.OID, error) {
		return g.FindGarbage(ctx, through, decide)
	})
}

// FindKept implements raidstorage.KeptFinder.
func (v *session) FindKept(ctx context.Context, through raidstorage.TID, decide func(context.Context) error) (garbage, kept []raidstorage.OID, err error) {
	found, err := readAs(ctx, v, func(ctx context.Context, k raidstorage.KeptFinder) (found [2][]raidstorage.OID, err error) {
		found[0], found[1], err = k.FindKept(ctx, through, decide)
		return found, err
	})
	return found[0], found[1], err
}

// EstimatePack implements raidstorage.PackEstimator.
func (v *session) EstimatePack(ctx context.Context, opts raidstorage.PackOptions) (raidstorage.PackEstimate, error) {
	return readAs(ctx, v, func(ctx context.Context, p raidstorage.PackEstimator) (raidstorage.PackEstimate, error) {
		return p.EstimatePack(ctx, opts)
	})
}

// StagePack implements raidstorage.StagedPacker. The staged pack ends with the session.
func (v *session) StagePack(ctx context.Context, opts raidstorage.PackOptions) (raidstorage.StagedPack, error) {
	inner, err := readAs(ctx, v, func(ctx context.Context, p raidstorage.StagedPacker) (raidstorage.StagedPack, error) {
		return p.StagePack(ctx, opts)
	})
	if err != nil {
		return nil, err
	}
	end, held := v.track(inner.End)
	if !held {
		_ = inner.End(context.WithoutCancel(ctx))
		return nil, v.revoked()
	}
	return &stagedPack{v, inner, end}, nil
}

// stagedPack is a staged pack that a session tracks.
type stagedPack struct {
	session *session
	inner   raidstorage.StagedPack
	end     func(context.Context) error
}

// Relinked implements raidstorage.StagedPack. It modifies nothing, but counts as a write because it
// must return before the pack is ended.
func (s *stagedPack) Relinked(ctx context.Context, after raidstorage.TID, decide func(context.Context) error) ([]raidstorage.OID, error) {
	return write(ctx, s.session, func(ctx context.Context) ([]raidstorage.OID, error) { return s.inner.Relinked(ctx, after, decide) })
}

// CatchUp implements raidstorage.StagedPack.
func (s *stagedPack) CatchUp(ctx context.Context) error {
	_, err := write(ctx, s.session, func(ctx context.Context) (nothing, error) { return nothing{}, s.inner.CatchUp(ctx) })
	return err
}

// Switch implements raidstorage.StagedPack.
func (s *stagedPack) Switch(ctx context.Context) error {
	_, err := write(ctx, s.session, func(ctx context.Context) (nothing, error) { return nothing{}, s.inner.Switch(ctx) })
	return err
}

// End implements raidstorage.StagedPack.
func (s *stagedPack) End(ctx context.Context) error { return s.end(ctx) }

// Foretell implements raidstorage.Foreteller.
func (v *session) Foretell(voter raidstorage.Storage, plans []raidstorage.Plan, size int64) bool {
	return voter == raidstorage.Storage(v) && v.prevalidate(plans, size)
}

// Foretell implements raidstorage.Foreteller.
func (v *loadStarterSession) Foretell(voter raidstorage.Storage, plans []raidstorage.Plan, size int64) bool {
	return voter == raidstorage.Storage(v) && v.prevalidate(plans, size)
}

func (v *session) prevalidate(plans []raidstorage.Plan, size int64) bool {
	f, ok := v.storage.(raidstorage.Foreteller)
	return ok && v.revoked() == nil && f.Foretell(v.storage, plans, size)
}

// Packs implements raidstorage.Foreteller.
func (v *session) Packs() uint64 {
	if f, ok := v.storage.(raidstorage.Foreteller); ok {
		return f.Packs()
	}
	return 0
}
