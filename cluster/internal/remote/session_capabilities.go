package remote

import (
	"context"
	"io"
	"iter"
	"reflect"
	"time"

	"github.com/zeoraid/raidstorage"
)

// What a member may be able to do beyond raidstorage.Storage; packs are in view_pack.go.

var (
	_ raidstorage.Wrapper        = (*view)(nil)
	_ raidstorage.Undoer         = (*view)(nil)
	_ raidstorage.Historian      = (*view)(nil)
	_ raidstorage.BlobLoader     = (*view)(nil)
	_ raidstorage.BlobTaker      = (*view)(nil)
	_ raidstorage.BlobsBeside    = (*view)(nil)
	_ raidstorage.RecordIterator = (*view)(nil)
	_ raidstorage.Referrer       = (*view)(nil)
	_ raidstorage.Notifier       = (*view)(nil)
	_ raidstorage.Truncater      = (*view)(nil)
	_ raidstorage.Flusher        = (*view)(nil)
	_ raidstorage.Sizer          = (*view)(nil)
	_ raidstorage.RoomTeller     = (*view)(nil)
	_ raidstorage.Remote         = (*view)(nil)
	_ raidstorage.Mender         = (*view)(nil)
	_ raidstorage.Prover         = (*view)(nil)
	_ raidstorage.Python2Holder  = (*view)(nil)
	_ raidstorage.LoadStarter    = (*startingView)(nil)
)

// Supports implements raidstorage.Wrapper: it is what the member can do.
func (v *view) Supports(capability reflect.Type) bool {
	return raidstorage.Supports(v.storage, capability)
}

// asks is ask for an optional interface of the member.
func asks[C, T any](ctx context.Context, v *view, call func(context.Context, C) (T, error)) (T, error) {
	return ask(ctx, v, func(ctx context.Context) (answer T, err error) {
		c, err := raidstorage.Can[C](v.storage)
		if err == nil {
			answer, err = call(ctx, c)
		}
		return answer, err
	})
}

// changes is change for an optional interface of the member.
func changes[C, T any](ctx context.Context, v *view, call func(context.Context, C) (T, error)) (T, error) {
	return change(ctx, v, func(ctx context.Context) (answer T, err error) {
		c, err := raidstorage.Can[C](v.storage)
		if err == nil {
			answer, err = call(ctx, c)
		}
		return answer, err
	})
}

// nothing is the answer of calls that have none.
type nothing = struct{}

// UndoLog implements raidstorage.Undoer.
func (v *view) UndoLog(ctx context.Context, skip, limit int, match func(raidstorage.TxnInfo) bool) ([]raidstorage.TxnInfo, error) {
	return asks(ctx, v, func(ctx context.Context, u raidstorage.Undoer) ([]raidstorage.TxnInfo, error) {
		return u.UndoLog(ctx, skip, limit, match)
	})
}

// History implements raidstorage.Historian.
func (v *view) History(ctx context.Context, oid raidstorage.OID, limit int) ([]raidstorage.TxnInfo, error) {
	return asks(ctx, v, func(ctx context.Context, h raidstorage.Historian) ([]raidstorage.TxnInfo, error) {
		return h.History(ctx, oid, limit)
	})
}

// OpenBlob implements raidstorage.BlobLoader. The blob is read under ctx, also when the view has
// ended: it does not change.
func (v *view) OpenBlob(ctx context.Context, oid raidstorage.OID, serial raidstorage.TID) (io.ReadCloser, error) {
	if err := v.refusal(); err != nil {
		return nil, err
	}
	b, err := raidstorage.Can[raidstorage.BlobLoader](v.storage)
	if err != nil {
		return nil, err
	}
	blob, err := b.OpenBlob(ctx, oid, serial)
	return blob, v.explain(ctx, err)
}

// TakeBlobs implements raidstorage.BlobTaker. What was taken ends with the view.
func (v *view) TakeBlobs(ctx context.Context, blobs []raidstorage.NewBlob) ([]raidstorage.TakenBlob, error) {
	all, err := asks(ctx, v, func(ctx context.Context, t raidstorage.BlobTaker) ([]raidstorage.TakenBlob, error) {
		return t.TakeBlobs(ctx, blobs)
	})
	for i, taken := range all {
		if taken == nil {
			continue
		}
		done, held := v.hold(func(context.Context) error {
			taken.Release()
			return nil
		})
		if held {
			all[i] = &takenBlob{taken, done}
		} else {
			taken.Release()
			all[i], err = nil, v.refusal()
		}
	}
	return all, err
}

// takenBlob is a blob that a view has taken.
type takenBlob struct {
	raidstorage.TakenBlob
	done func(context.Context) error
}

// Release implements raidstorage.TakenBlob.
func (b *takenBlob) Release() { _ = b.done(context.Background()) }

// BlobPlace implements raidstorage.BlobsBeside.
func (v *view) BlobPlace() (p raidstorage.BlobPlace) {
	if b, err := raidstorage.Can[raidstorage.BlobsBeside](v.storage); err == nil {
		p = b.BlobPlace()
	}
	return p
}

// CurrentRecords implements raidstorage.RecordIterator.
func (v *view) CurrentRecords(ctx context.Context, from raidstorage.OID) iter.Seq2[raidstorage.Record, error] {
	return sequence(ctx, v, func(ctx context.Context) iter.Seq2[raidstorage.Record, error] {
		r, err := raidstorage.Can[raidstorage.RecordIterator](v.storage)
		if err != nil {
			return func(yield func(raidstorage.Record, error) bool) { yield(raidstorage.Record{}, err) }
		}
		return r.CurrentRecords(ctx, from)
	})
}

// Subscribe implements raidstorage.Notifier. What the leaders before have committed is not told:
// it had ended when the view began.
func (v *view) Subscribe(notify func(raidstorage.Invalidation)) (cancel func()) {
	n, err := raidstorage.Can[raidstorage.Notifier](v.storage)
	if err != nil {
		return func() {}
	}
	unsubscribe := n.Subscribe(func(inv raidstorage.Invalidation) {
		if v.refusal() == nil {
			notify(inv)
		}
	})
	done, held := v.hold(func(context.Context) error {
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
func (v *view) TruncateAfter(ctx context.Context, tid, last raidstorage.TID) error {
	_, err := changes(ctx, v, func(ctx context.Context, t raidstorage.Truncater) (nothing, error) {
		return nothing{}, t.TruncateAfter(ctx, tid, last)
	})
	return err
}

// Flush implements raidstorage.Flusher.
func (v *view) Flush(ctx context.Context) error {
	_, err := changes(ctx, v, func(ctx context.Context, f raidstorage.Flusher) (nothing, error) {
		return nothing{}, f.Flush(ctx)
	})
	return err
}

// Size implements raidstorage.Sizer.
func (v *view) Size(ctx context.Context) (objects, bytes int64, err error) {
	size, err := asks(ctx, v, func(ctx context.Context, s raidstorage.Sizer) ([2]int64, error) {
		objects, bytes, err := s.Size(ctx)
		return [2]int64{objects, bytes}, err
	})
	return size[0], size[1], err
}

// Room implements raidstorage.RoomTeller.
func (v *view) Room(ctx context.Context, countBlobs bool) (raidstorage.Room, error) {
	return asks(ctx, v, func(ctx context.Context, r raidstorage.RoomTeller) (raidstorage.Room, error) {
		return r.Room(ctx, countBlobs)
	})
}

// Check implements raidstorage.Checker.
func (v *view) Check(ctx context.Context) error {
	_, err := asks(ctx, v, func(ctx context.Context, c raidstorage.Checker) (nothing, error) {
		return nothing{}, c.Check(ctx)
	})
	return err
}

// Server implements raidstorage.Remote.
func (v *view) Server() string {
	if r, err := raidstorage.Can[raidstorage.Remote](v.storage); err == nil {
		return r.Server()
	}
	return ""
}

// Heard implements raidstorage.Remote.
func (v *view) Heard() time.Time {
	if r, err := raidstorage.Can[raidstorage.Remote](v.storage); err == nil {
		return r.Heard()
	}
	return time.Time{}
}

// Python2 implements raidstorage.Python2Holder.
func (v *view) Python2() bool { return raidstorage.HoldsPython2(v.storage) }

// RefersTo implements raidstorage.Referrer.
func (v *view) RefersTo(data []byte) ([]raidstorage.OID, error) {
	r, err := raidstorage.Can[raidstorage.Referrer](v.storage)
	if err != nil {
		return nil, err
	}
	return r.RefersTo(data)
}

// CheckRecord implements raidstorage.Mender.
func (v *view) CheckRecord(data []byte) (whole bool, err error) {
	m, err := raidstorage.Can[raidstorage.Mender](v.storage)
	if err != nil {
		return false, err
	}
	return m.CheckRecord(data)
}

// MendRecord implements raidstorage.Mender.
func (v *view) MendRecord(ctx context.Context, oid raidstorage.OID, tid raidstorage.TID, damaged, good []byte) (kept string, err error) {
	return changes(ctx, v, func(ctx context.Context, m raidstorage.Mender) (string, error) {
		return m.MendRecord(ctx, oid, tid, damaged, good)
	})
}

// Prove implements raidstorage.Prover. A storage that is none has no checksums.
func (v *view) Prove(ctx context.Context, tid raidstorage.TID, with *raidstorage.Record) (raidstorage.Proof, error) {
	if _, err := raidstorage.Can[raidstorage.Prover](v.storage); err != nil {
		return raidstorage.ProofNone, nil
	}
	return asks(ctx, v, func(ctx context.Context, p raidstorage.Prover) (raidstorage.Proof, error) {
		return p.Prove(ctx, tid, with)
	})
}

// BlobStamp implements raidstorage.Mender.
func (v *view) BlobStamp(ctx context.Context, oid raidstorage.OID, tid raidstorage.TID) (string, error) {
	return asks(ctx, v, func(ctx context.Context, m raidstorage.Mender) (string, error) { return m.BlobStamp(ctx, oid, tid) })
}

// StageBlob implements raidstorage.Mender.
func (v *view) StageBlob(ctx context.Context, oid raidstorage.OID, tid raidstorage.TID, good raidstorage.BlobSum, blob io.Reader) (raidstorage.BlobMend, error) {
	staged, err := asks(ctx, v, func(ctx context.Context, m raidstorage.Mender) (raidstorage.BlobMend, error) {
		return m.StageBlob(ctx, oid, tid, good, blob)
	})
	if err != nil {
		return nil, err
	}
	done, held := v.hold(func(context.Context) error {
		staged.Discard()
		return nil
	})
	if !held {
		staged.Discard()
		return nil, v.refusal()
	}
	return &blobMend{v, staged, done}, nil
}

// blobMend is a copy of a blob that a view has staged.
type blobMend struct {
	v     *view
	inner raidstorage.BlobMend
	done  func(context.Context) error
}

// Place implements raidstorage.BlobMend.
func (m *blobMend) Place(ctx context.Context, damaged string) (kept string, err error) {
	return change(ctx, m.v, func(ctx context.Context) (string, error) { return m.inner.Place(ctx, damaged) })
}

// Discard implements raidstorage.BlobMend.
func (m *blobMend) Discard() { _ = m.done(context.Background()) }

// startingView is the view of a member that starts loads.
type startingView struct {
	*view
	starter raidstorage.LoadStarter
}

// StartLoad implements raidstorage.LoadStarter. A load that was started is answered also when
// the view has ended.
func (v *startingView) StartLoad(oid raidstorage.OID, before raidstorage.TID, to raidstorage.LoadAnswer) (raidstorage.LoadSender, bool) {
	if v.refusal() != nil {
		return nil, false
	}
	return v.starter.StartLoad(oid, before, to)
}

var (
	_ raidstorage.KeptFinder    = (*view)(nil)
	_ raidstorage.StagedPacker  = (*view)(nil)
	_ raidstorage.PackEstimator = (*view)(nil)
)

// Pack implements raidstorage.Packer. If the view ends the pack does, unless it switches files.
func (v *view) Pack(ctx context.Context, opts raidstorage.PackOptions) error {
	_, err := changes(ctx, v, func(ctx context.Context, p raidstorage.Packer) (nothing, error) {
		return nothing{}, p.Pack(ctx, opts)
	})
	return err
}

// FindGarbage implements raidstorage.GarbageFinder.
func (v *view) FindGarbage(ctx context.Context, through raidstorage.TID, decide func(context.Context) error) ([]raidstorage.OID, error) {
	return asks(ctx, v, func(ctx context.Context, g raidstorage.GarbageFinder) ([]raidstorage.OID, error) {
		return g.FindGarbage(ctx, through, decide)
	})
}

// FindKept implements raidstorage.KeptFinder.
func (v *view) FindKept(ctx context.Context, through raidstorage.TID, decide func(context.Context) error) (garbage, kept []raidstorage.OID, err error) {
	found, err := asks(ctx, v, func(ctx context.Context, k raidstorage.KeptFinder) (found [2][]raidstorage.OID, err error) {
		found[0], found[1], err = k.FindKept(ctx, through, decide)
		return found, err
	})
	return found[0], found[1], err
}

// EstimatePack implements raidstorage.PackEstimator.
func (v *view) EstimatePack(ctx context.Context, opts raidstorage.PackOptions) (raidstorage.PackEstimate, error) {
	return asks(ctx, v, func(ctx context.Context, p raidstorage.PackEstimator) (raidstorage.PackEstimate, error) {
		return p.EstimatePack(ctx, opts)
	})
}

// StagePack implements raidstorage.StagedPacker. What is staged ends with the view.
func (v *view) StagePack(ctx context.Context, opts raidstorage.PackOptions) (raidstorage.StagedPack, error) {
	inner, err := asks(ctx, v, func(ctx context.Context, p raidstorage.StagedPacker) (raidstorage.StagedPack, error) {
		return p.StagePack(ctx, opts)
	})
	if err != nil {
		return nil, err
	}
	end, held := v.hold(inner.End)
	if !held {
		_ = inner.End(context.WithoutCancel(ctx)) // nothing has changed
		return nil, v.refusal()
	}
	return &stagedPack{v, inner, end}, nil
}

// stagedPack is a staged pack of a view.
type stagedPack struct {
	v     *view
	inner raidstorage.StagedPack
	end   func(context.Context) error
}

// Relinked implements raidstorage.StagedPack. It changes nothing, but is to be over before the
// pack ends.
func (s *stagedPack) Relinked(ctx context.Context, after raidstorage.TID, decide func(context.Context) error) ([]raidstorage.OID, error) {
	return change(ctx, s.v, func(ctx context.Context) ([]raidstorage.OID, error) { return s.inner.Relinked(ctx, after, decide) })
}

// CatchUp implements raidstorage.StagedPack.
func (s *stagedPack) CatchUp(ctx context.Context) error {
	_, err := change(ctx, s.v, func(ctx context.Context) (nothing, error) { return nothing{}, s.inner.CatchUp(ctx) })
	return err
}

// Switch implements raidstorage.StagedPack.
func (s *stagedPack) Switch(ctx context.Context) error {
	_, err := change(ctx, s.v, func(ctx context.Context) (nothing, error) { return nothing{}, s.inner.Switch(ctx) })
	return err
}

// End implements raidstorage.StagedPack.
func (s *stagedPack) End(ctx context.Context) error { return s.end(ctx) }

// Foretell implements raidstorage.Foreteller.
func (v *view) Foretell(voter raidstorage.Storage, plans []raidstorage.Plan, size int64) bool {
	return voter == raidstorage.Storage(v) && v.foretells(plans, size)
}

// Foretell implements raidstorage.Foreteller.
func (v *startingView) Foretell(voter raidstorage.Storage, plans []raidstorage.Plan, size int64) bool {
	return voter == raidstorage.Storage(v) && v.foretells(plans, size)
}

func (v *view) foretells(plans []raidstorage.Plan, size int64) bool {
	f, ok := v.storage.(raidstorage.Foreteller)
	return ok && v.refusal() == nil && f.Foretell(v.storage, plans, size)
}

// Packs implements raidstorage.Foreteller.
func (v *view) Packs() uint64 {
	if f, ok := v.storage.(raidstorage.Foreteller); ok {
		return f.Packs()
	}
	return 0
}
