package remote

import (
	"context"
	"io"
	"iter"
	"reflect"
	"time"

	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// A session forwards every optional interface of its backend.

var (
	_ storage.Wrapper        = (*session)(nil)
	_ storage.Undoer         = (*session)(nil)
	_ storage.Historian      = (*session)(nil)
	_ storage.BlobLoader     = (*session)(nil)
	_ storage.BlobTaker      = (*session)(nil)
	_ storage.BlobsBeside    = (*session)(nil)
	_ storage.RecordIterator = (*session)(nil)
	_ storage.Referrer       = (*session)(nil)
	_ storage.Notifier       = (*session)(nil)
	_ storage.Truncater      = (*session)(nil)
	_ storage.Flusher        = (*session)(nil)
	_ storage.Sizer          = (*session)(nil)
	_ storage.RoomTeller     = (*session)(nil)
	_ storage.Remote         = (*session)(nil)
	_ storage.Mender         = (*session)(nil)
	_ storage.Prover         = (*session)(nil)
	_ storage.Python2Holder  = (*session)(nil)
	_ storage.KeptFinder     = (*session)(nil)
	_ storage.StagedPacker   = (*session)(nil)
	_ storage.PackEstimator  = (*session)(nil)
	_ storage.Reserver       = (*session)(nil)
	_ storage.LoadStarter    = (*loadStarterSession)(nil)
)

// Supports implements storage.Wrapper.
func (s *session) Supports(capability reflect.Type) bool {
	return s.pipelined && capability == reflect.TypeFor[storage.Notifier]() || storage.Supports(s.storage, capability)
}

// readAs is read for the optional interface C of the backend.
func readAs[C, T any](ctx context.Context, s *session, call func(context.Context, C) (T, error)) (T, error) {
	return read(ctx, s, func(ctx context.Context) (result T, err error) {
		c, err := storage.Can[C](s.storage)
		if err == nil {
			result, err = call(ctx, c)
		}
		return result, err
	})
}

// writeAs is write for the optional interface C of the backend.
func writeAs[C, T any](ctx context.Context, s *session, call func(context.Context, C) (T, error)) (T, error) {
	return write(ctx, s, func(ctx context.Context) (result T, err error) {
		c, err := storage.Can[C](s.storage)
		if err == nil {
			result, err = call(ctx, c)
		}
		return result, err
	})
}

// nothing is the result of a call that returns only an error.
type nothing = struct{}

// UndoLog implements storage.Undoer.
func (s *session) UndoLog(ctx context.Context, skip, limit int, match func(storage.TxnInfo) bool) ([]storage.TxnInfo, error) {
	return readAs(ctx, s, func(ctx context.Context, u storage.Undoer) ([]storage.TxnInfo, error) {
		return u.UndoLog(ctx, skip, limit, match)
	})
}

// History implements storage.Historian.
func (s *session) History(ctx context.Context, oid storage.OID, limit int) ([]storage.TxnInfo, error) {
	return readAs(ctx, s, func(ctx context.Context, h storage.Historian) ([]storage.TxnInfo, error) {
		return h.History(ctx, oid, limit)
	})
}

// OpenBlob implements storage.BlobLoader. A blob is immutable, so it remains readable under ctx
// after the session is revoked.
func (s *session) OpenBlob(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
	if err := s.revoked(); err != nil {
		return nil, err
	}
	b, err := storage.Can[storage.BlobLoader](s.storage)
	if err != nil {
		return nil, err
	}
	blob, err := b.OpenBlob(ctx, oid, serial)
	return blob, s.checkError(ctx, err)
}

// TakeBlobs implements storage.BlobTaker. The blobs are released when the session ends.
func (s *session) TakeBlobs(ctx context.Context, blobs []storage.NewBlob) ([]storage.TakenBlob, error) {
	all, err := readAs(ctx, s, func(ctx context.Context, t storage.BlobTaker) ([]storage.TakenBlob, error) {
		return t.TakeBlobs(ctx, blobs)
	})
	for i, taken := range all {
		if taken == nil {
			continue
		}
		if release, revoked := s.trackFunc(taken.Release); revoked == nil {
			all[i] = &takenBlob{taken, release}
		} else {
			all[i], err = nil, revoked
		}
	}
	return all, err
}

// takenBlob is a blob that a session tracks.
type takenBlob struct {
	storage.TakenBlob
	release func()
}

// Release implements storage.TakenBlob.
func (b *takenBlob) Release() { b.release() }

// BlobPlace implements storage.BlobsBeside.
func (s *session) BlobPlace() (p storage.BlobPlace) {
	if b, err := storage.Can[storage.BlobsBeside](s.storage); err == nil {
		p = b.BlobPlace()
	}
	return p
}

// CurrentRecords implements storage.RecordIterator.
func (s *session) CurrentRecords(ctx context.Context, from storage.OID) iter.Seq2[storage.Record, error] {
	return iterate(ctx, s, func(ctx context.Context) iter.Seq2[storage.Record, error] {
		r, err := storage.Can[storage.RecordIterator](s.storage)
		if err != nil {
			return func(yield func(storage.Record, error) bool) { yield(storage.Record{}, err) }
		}
		return r.CurrentRecords(ctx, from)
	})
}

// Subscribe implements storage.Notifier. Commits of earlier leaders are not reported, because
// they were complete when the session began.
func (s *session) Subscribe(notify func(storage.Invalidation)) (cancel func()) {
	if s.pipelined {
		return s.subscribeStreamed(notify)
	}
	n, err := storage.Can[storage.Notifier](s.storage)
	if err != nil {
		return func() {}
	}
	unsubscribe := n.Subscribe(func(inv storage.Invalidation) {
		if s.revoked() == nil {
			notify(inv)
		}
	})
	if cancel, err = s.trackFunc(unsubscribe); err != nil {
		return func() {}
	}
	return cancel
}

// TruncateAfter implements storage.Truncater.
func (s *session) TruncateAfter(ctx context.Context, tid, last storage.TID) error {
	_, err := writeAs(ctx, s, func(ctx context.Context, t storage.Truncater) (nothing, error) {
		defer s.rewrites.begin()()
		return nothing{}, t.TruncateAfter(ctx, tid, last)
	})
	return err
}

// Flush implements storage.Flusher.
func (s *session) Flush(ctx context.Context) error {
	_, err := writeAs(ctx, s, func(ctx context.Context, f storage.Flusher) (nothing, error) {
		return nothing{}, f.Flush(ctx)
	})
	return err
}

// Size implements storage.Sizer.
func (s *session) Size(ctx context.Context) (objects, bytes int64, err error) {
	size, err := readAs(ctx, s, func(ctx context.Context, sizer storage.Sizer) ([2]int64, error) {
		objects, bytes, err := sizer.Size(ctx)
		return [2]int64{objects, bytes}, err
	})
	return size[0], size[1], err
}

// Room implements storage.RoomTeller.
func (s *session) Room(ctx context.Context, countBlobs bool) (storage.Room, error) {
	return readAs(ctx, s, func(ctx context.Context, r storage.RoomTeller) (storage.Room, error) {
		return r.Room(ctx, countBlobs)
	})
}

// Check implements storage.Checker.
func (s *session) Check(ctx context.Context) error {
	_, err := readAs(ctx, s, func(ctx context.Context, c storage.Checker) (nothing, error) {
		return nothing{}, c.Check(ctx)
	})
	return err
}

// Server implements storage.Remote.
func (s *session) Server() string {
	if r, err := storage.Can[storage.Remote](s.storage); err == nil {
		return r.Server()
	}
	return ""
}

// Heard implements storage.Remote.
func (s *session) Heard() time.Time {
	if r, err := storage.Can[storage.Remote](s.storage); err == nil {
		return r.Heard()
	}
	return time.Time{}
}

// Python2 implements storage.Python2Holder.
func (s *session) Python2() bool { return storage.HoldsPython2(s.storage) }

// RefersTo implements storage.Referrer.
func (s *session) RefersTo(data []byte) ([]storage.OID, error) {
	r, err := storage.Can[storage.Referrer](s.storage)
	if err != nil {
		return nil, err
	}
	return r.RefersTo(data)
}

// CheckRecord implements storage.Mender.
func (s *session) CheckRecord(data []byte) (whole bool, err error) {
	m, err := storage.Can[storage.Mender](s.storage)
	if err != nil {
		return false, err
	}
	return m.CheckRecord(data)
}

// MendRecord implements storage.Mender.
func (s *session) MendRecord(ctx context.Context, oid storage.OID, tid storage.TID, damaged, good []byte) (kept string, err error) {
	return writeAs(ctx, s, func(ctx context.Context, m storage.Mender) (string, error) {
		return m.MendRecord(ctx, oid, tid, damaged, good)
	})
}

// Prove implements storage.Prover. A backend that is not a Prover has no checksums.
func (s *session) Prove(ctx context.Context, tid storage.TID, with *storage.Record) (storage.Proof, error) {
	if _, err := storage.Can[storage.Prover](s.storage); err != nil {
		return storage.ProofNone, nil
	}
	return readAs(ctx, s, func(ctx context.Context, p storage.Prover) (storage.Proof, error) {
		return p.Prove(ctx, tid, with)
	})
}

// BlobStamp implements storage.Mender.
func (s *session) BlobStamp(ctx context.Context, oid storage.OID, tid storage.TID) (string, error) {
	return readAs(ctx, s, func(ctx context.Context, m storage.Mender) (string, error) { return m.BlobStamp(ctx, oid, tid) })
}

// StageBlob implements storage.Mender.
func (s *session) StageBlob(ctx context.Context, oid storage.OID, tid storage.TID, good storage.BlobSum, blob io.Reader) (storage.BlobMend, error) {
	staged, err := readAs(ctx, s, func(ctx context.Context, m storage.Mender) (storage.BlobMend, error) {
		if err := heal.CheckWrapper(ctx, s.storage); err != nil {
			return nil, err
		}
		return m.StageBlob(ctx, oid, tid, good, blob)
	})
	if err != nil {
		return nil, err
	}
	discard, err := s.trackFunc(staged.Discard)
	if err != nil {
		return nil, err
	}
	return &blobRepair{s, staged, discard}, nil
}

// blobRepair is a staged blob that a session tracks.
type blobRepair struct {
	session *session
	inner   storage.BlobMend
	discard func()
}

// Place implements storage.BlobMend.
func (m *blobRepair) Place(ctx context.Context, damaged string) (kept string, err error) {
	return write(ctx, m.session, func(ctx context.Context) (string, error) { return m.inner.Place(ctx, damaged) })
}

// Discard implements storage.BlobMend.
func (m *blobRepair) Discard() { m.discard() }

// loadStarterSession is a session on a backend that is a LoadStarter.
type loadStarterSession struct {
	*session
	starter storage.LoadStarter
}

// StartLoad implements storage.LoadStarter. A started load is answered even if the session is
// revoked meanwhile.
func (s *loadStarterSession) StartLoad(oid storage.OID, before storage.TID, to storage.LoadAnswer) (storage.LoadSender, bool) {
	if s.revoked() != nil {
		return nil, false
	}
	return s.starter.StartLoad(oid, before, to)
}

// Pack implements storage.Packer. Revoking the session cancels the pack, unless it is switching
// files.
func (s *session) Pack(ctx context.Context, opts storage.PackOptions) error {
	_, err := writeAs(ctx, s, func(ctx context.Context, p storage.Packer) (nothing, error) {
		defer s.rewrites.begin()()
		return nothing{}, p.Pack(ctx, opts)
	})
	return err
}

// FindGarbage implements storage.GarbageFinder.
func (s *session) FindGarbage(ctx context.Context, through storage.TID, decide func(context.Context) error) ([]storage.OID, error) {
	return readAs(ctx, s, func(ctx context.Context, g storage.GarbageFinder) ([]storage.OID, error) {
		return g.FindGarbage(ctx, through, decide)
	})
}

// FindKept implements storage.KeptFinder.
func (s *session) FindKept(ctx context.Context, through storage.TID, decide func(context.Context) error) (garbage, kept []storage.OID, err error) {
	found, err := readAs(ctx, s, func(ctx context.Context, k storage.KeptFinder) (found [2][]storage.OID, err error) {
		found[0], found[1], err = k.FindKept(ctx, through, decide)
		return found, err
	})
	return found[0], found[1], err
}

// EstimatePack implements storage.PackEstimator.
func (s *session) EstimatePack(ctx context.Context, opts storage.PackOptions) (storage.PackEstimate, error) {
	return readAs(ctx, s, func(ctx context.Context, p storage.PackEstimator) (storage.PackEstimate, error) {
		return p.EstimatePack(ctx, opts)
	})
}

// StagePack implements storage.StagedPacker. The staged pack ends with the session.
func (s *session) StagePack(ctx context.Context, opts storage.PackOptions) (storage.StagedPack, error) {
	inner, err := readAs(ctx, s, func(ctx context.Context, p storage.StagedPacker) (storage.StagedPack, error) {
		return p.StagePack(ctx, opts)
	})
	if err != nil {
		return nil, err
	}
	end, err := s.track(inner.End)
	if err != nil {
		return nil, err
	}
	return &stagedPack{s, inner, end}, nil
}

// stagedPack is a staged pack that a session tracks.
type stagedPack struct {
	session *session
	inner   storage.StagedPack
	end     func(context.Context) error
}

// Relinked implements storage.StagedPack. It modifies nothing, but counts as a write because it
// must return before the pack is ended.
func (s *stagedPack) Relinked(ctx context.Context, after storage.TID, decide func(context.Context) error) ([]storage.OID, error) {
	return write(ctx, s.session, func(ctx context.Context) ([]storage.OID, error) { return s.inner.Relinked(ctx, after, decide) })
}

// CatchUp implements storage.StagedPack.
func (s *stagedPack) CatchUp(ctx context.Context) error {
	_, err := write(ctx, s.session, func(ctx context.Context) (nothing, error) { return nothing{}, s.inner.CatchUp(ctx) })
	return err
}

// Switch implements storage.StagedPack.
func (s *stagedPack) Switch(ctx context.Context) error {
	_, err := write(ctx, s.session, func(ctx context.Context) (nothing, error) {
		defer s.session.rewrites.begin()()
		return nothing{}, s.inner.Switch(ctx)
	})
	return err
}

// End implements storage.StagedPack.
func (s *stagedPack) End(ctx context.Context) error { return s.end(ctx) }
