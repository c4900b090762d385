package raidstorage

import (
	"context"
	"errors"
	"io"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/state/damage"
	"github.com/zeoraid/raidstorage/storage"
)

// A blob is read from any backend that has it (rule V9). A backend that hangs is faulted as in any read. One that
// returns an error is faulted only if another backend has the blob, and a quorum remains: the blobs can become
// unreadable everywhere, as during a change of their owner, and commits without blobs must then continue.

// OpenBlob implements [BlobLoader]. If a backend fails or lacks the blob, even in the middle of it, another one
// continues. [Timeouts.Read] applies to the opening and to each read. A blob whose file no reachable backend has is
// downloaded from [Config.Archives], and still counts as lost. If a blob fails its checksum and no copy is intact, the
// opening or a read returns an [*UnavailableError], until a repair or [VerifyOptions.AcceptDamage].
func (m *Mirror) OpenBlob(ctx context.Context, oid OID, serial TID) (io.ReadCloser, error) {
	v := m.view.Load()
	if serial > v.last {
		return nil, &NotFoundError{OID: oid, Serial: serial}
	}
	if err := supports[BlobLoader](m); err != nil {
		return nil, err
	}
	if r := loadhint.ReplicaOf(ctx); r != nil && len(v.sessions) > 0 {
		r.Count = len(v.sessions)
		s := v.sessions[r.Index%r.Count]
		r.Unchecked = !s.replica.KeepsSums()
		return s.storage.OpenBlob(loadhint.WithReplica(ctx, nil), oid, serial)
	}
	search := &blobSearch{m: m, purpose: guard.Serve, id: compare.BlobID{OID: oid, TID: serial}}
	if blob := search.openBest(ctx, v.sessions); blob != nil {
		return search.found(ctx, blob), nil
	}
	if heal.IsCopying(ctx) {
		if blob := search.openWithSums(ctx, v.sessions); blob != nil {
			return search.found(ctx, blob), nil
		}
	}
	blob, err := read(ctx, m, v, guard.OpBlob, func(s *session, st *guard.Storage) (io.ReadCloser, error) {
		if search.refusal != nil {
			return nil, search.refusal
		}
		blob, err := st.OpenBlob(ctx, oid, serial)
		search.note(ctx, s, err)
		return blob, err
	})
	switch {
	case err == nil:
		return search.found(ctx, blob), nil
	case !errtype.Is[*NotFoundError](err) || search.lacking == nil:
		return nil, err
	}
	record := search.record(ctx)
	search.expected = compare.IsBlobRecord(record)
	if blob, err = search.open(ctx); err == nil || search.refusal != nil {
		return blob, err
	}
	if ctx.Err() == nil && !m.closing() && (search.expected || m.hiddenBlobs.Class(record) != nil) {
		blob = m.archived.OpenBlob(ctx, search.id)
	}
	if (search.expected || blob != nil) && errtype.Is[*NotFoundError](err) {
		m.noteUnreadBlob(search.id)
	} else if blob != nil {
		m.verifier.SuspectBlob(search.id)
	}
	if blob != nil {
		return blob, nil
	}
	return nil, err
}

// withBlobFallback returns r, a record of s, with a blob that is read from another backend if s lacks it or fails. If no
// backend has it, opening calls lost, unless that is nil.
func (s *session) withBlobFallback(purpose guard.Purpose, r Record, lost func(compare.BlobID)) Record {
	open, id := r.OpenBlob, compare.BlobID{OID: r.OID, TID: r.TID} // capturing r would allocate for each record
	if open == nil {
		return r
	}
	r.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) {
		search := &blobSearch{m: s.m, purpose: purpose, id: id, expected: true, source: s, openSource: open}
		blob, err := search.open(ctx)
		if errtype.Is[*NotFoundError](err) {
			s.m.verifier.SuspectBlob(id)
			if lost != nil {
				lost(id)
			}
		}
		return blob, err
	}
	return r
}

// blobSearch is the reading of one blob. It asks each backend at most once.
type blobSearch struct {
	m        *Mirror
	purpose  guard.Purpose
	id       compare.BlobID
	expected bool // the record is known to have a blob

	// The backend that has supplied the record, if any, and the record's own function.
	source     *session
	openSource func(context.Context) (io.ReadCloser, error)

	asked   []*session // the last one supplies the blob, if any does
	lacking *session   // a backend that has answered that it has no such blob
	decayed *session   // see reopenDecayed
	refusal error      // see noteRefusal
	failed  []blobFailure
}

type blobFailure struct {
	s   *session
	err error
}

// note records the result of opening the blob on s.
func (q *blobSearch) note(ctx context.Context, s *session, err error) {
	q.asked = append(q.asked, s)
	q.noteRefusal(ctx, s, err)
	switch {
	case errtype.Is[*NotFoundError](err):
		q.lacking = s
	case err != nil && !errors.Is(err, errors.ErrUnsupported):
		q.failed = append(q.failed, blobFailure{s, err})
	}
}

// record returns the data of the blob's record, or nil if there is none, as after a pack.
func (q *blobSearch) record(ctx context.Context) []byte {
	sessions := promptFirst(q.m.view.Load().sessions, guard.OpLoad)
	for i, s := range sessions {
		rev, err := s.serving(i == len(sessions)-1).LoadBefore(ctx, q.id.OID, q.id.TID+1)
		if err == nil && rev.Serial == q.id.TID {
			return rev.Data
		}
		if err == nil || Classify(err) == ClassAnswer {
			break
		}
	}
	return nil
}

// open returns the blob from a backend that has not been asked yet. If none has it, the error is a *NotFoundError, unless
// one that may have it has failed.
func (q *blobSearch) open(ctx context.Context) (io.ReadCloser, error) {
	if blob := q.next(ctx); blob != nil {
		return q.found(ctx, blob), nil
	}
	switch {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case q.m.closing():
		return nil, ErrClosed
	case q.refusal != nil:
		return nil, q.refusal
	case q.lacking == nil && len(q.failed) == 0:
		return nil, &UnavailableError{Need: 1}
	}
	for _, f := range q.failed {
		if q.lacking == nil || q.mayBeLost() || readers.IsLocal(f.err) {
			return nil, &BackendError{Backend: f.s.b.cfg.Name, Op: guard.OpBlob.String(), Err: f.err}
		}
	}
	return nil, &NotFoundError{OID: q.id.OID, Serial: q.id.TID} // the answer of an in-sync backend stands
}

// mayBeLost reports whether there is a reason to doubt the backend that has no such blob.
func (q *blobSearch) mayBeLost() bool {
	partial := q.m.verifier.PartialBlobs()
	knownPartial := partial != nil && slices.Contains(partial.First, q.id)
	return q.expected || knownPartial || q.lacking.b.entry().BlobPlace == roster.PartialBlobs
}

// next opens the blob on another backend, or returns nil.
func (q *blobSearch) next(ctx context.Context) io.ReadCloser {
	sessions := q.m.view.Load().sessions
	switch {
	case q.source == nil:
	case q.source.dead.Load(): // it may still have the only copy
		sessions = append(slices.Clone(sessions), q.source)
	default:
		others := slices.DeleteFunc(slices.Clone(sessions), func(s *session) bool { return s == q.source })
		sessions = append([]*session{q.source}, others...)
	}
	if len(q.asked) == 0 {
		if blob := q.openBest(ctx, sessions); blob != nil {
			return blob
		}
	}
	return q.openAmong(ctx, sessions)
}

// openAmong opens the blob on the most suitable of sessions that has not been asked, or returns nil.
func (q *blobSearch) openAmong(ctx context.Context, sessions []*session) io.ReadCloser {
	if heal.IsCopying(ctx) {
		verified := q.m.withoutOldBlobs(sessions) // the others may have the blob from before a restore
		if blob := q.openWithSums(ctx, verified); blob != nil {
			return blob
		}
		if blob := q.openFirst(ctx, promptFirst(verified, guard.OpBlob)); blob != nil {
			return blob
		}
	}
	return q.openFirst(ctx, promptFirst(sessions, guard.OpBlob))
}

// openWithSums opens the blob of a copy on a backend that knows more about its damage than others do, because one
// without sums would pass it on as intact (rule V16). It returns nil if there is none.
func (q *blobSearch) openWithSums(ctx context.Context, sessions []*session) io.ReadCloser {
	var knowing, checking []*session
	for _, s := range sessions {
		e, _ := q.m.damage.Get(s.b.cfg.Name, damage.Place{Kind: damage.Blob, OID: q.id.OID, TID: q.id.TID})
		switch {
		case s.dead.Load() || s.replica.Hangs(guard.OpBlob):
		case e.Fault.Outcome == heal.Lost && !e.Fault.ReadError:
			knowing = append(knowing, s)
		case s.replica.KeepsSums():
			checking = append(checking, s)
		}
	}
	if len(checking) == len(sessions) {
		return nil
	}
	return q.openFirst(ctx, append(knowing, checking...))
}

// openFirst opens the blob on the first of sessions that has it and has not been asked, or returns nil.
func (q *blobSearch) openFirst(ctx context.Context, sessions []*session) io.ReadCloser {
	for _, s := range sessions {
		if slices.Contains(q.asked, s) || q.refusal != nil || ctx.Err() != nil {
			continue
		}
		blob, err := q.openOn(ctx, s)
		q.note(ctx, s, err)
		if err == nil {
			return blob
		}
	}
	return nil
}

func (q *blobSearch) openOn(ctx context.Context, s *session) (io.ReadCloser, error) {
	if s == q.source {
		return q.openSource(ctx)
	}
	return s.replica.For(q.purpose).OpenBlob(ctx, q.id.OID, q.id.TID)
}

// sumStart returns the sum of enough of the blob to show whether a wrapper changes it.
func (q *blobSearch) sumStart(ctx context.Context, layer heal.Source) (BlobSum, error) {
	blob, err := layer.OpenBlob(ctx, q.id.OID, q.id.TID)
	if err != nil {
		return BlobSum{}, err
	}
	defer blob.Close()
	return SumBlob(ctx, io.LimitReader(blob, 64<<10))
}

// found returns a reader of blob, which the backend that was asked last has opened.
func (q *blobSearch) found(ctx context.Context, blob io.ReadCloser) io.ReadCloser {
	if q.lacking != nil {
		q.m.verifier.SuspectBlob(q.id)
		// Blobs are rarely lost alone. A running pack explains the loss, and a ZEO server cannot get them back.
		if _, err := Can[storage.Mender](q.lacking.storage); err == nil && q.m.packProgress() == nil {
			q.m.scrubbing.scheduleEarly()
		}
	}
	q.blame(ctx)
	q.expected = true
	return guard.Resuming(q.failOnDecay(ctx, blob), func(failure error) io.ReadCloser {
		if ctx.Err() != nil {
			return nil
		}
		from := q.asked[len(q.asked)-1]
		q.noteRefusal(ctx, from, failure)
		if q.refusal != nil {
			return nil
		}
		from.b.loadErrors.Add(1)
		q.m.cfg.Logger.Warn("blob read failed midway", "backend", from.b.cfg.Name, "oid", q.id.OID, "tid", q.id.TID, "err", failure)
		if next := q.next(ctx); next != nil {
			return q.failOnDecay(ctx, next)
		}
		return q.reopenDecayed(ctx)
	})
}

// blame faults the backends that have returned an error for a blob that another has opened, as far as commits
// can do without them.
func (q *blobSearch) blame(ctx context.Context) {
	for _, f := range q.failed {
		dispensable := len(q.m.view.Load().sessions) > q.m.commitQuorum()
		if dispensable && guard.IsFailure(ctx, f.err) && !isTimeout(f.err) && !f.s.dead.Load() {
			f.s.replica.For(q.purpose).Blame(guard.OpBlob, f.err)
		}
	}
}

// listsBlob implements txlink.BlobList, for a mirror that has no blobs because a backend lacks its blob directory.
func (m *Mirror) listsBlob(ctx context.Context, oid, tid uint64) (bool, error) {
	for _, s := range m.view.Load().sessions {
		list := s.replica.BlobList()
		if list == nil {
			continue
		}
		lookUp := func(ctx context.Context) (bool, error) { return list(ctx, oid, tid) }
		listed, err := deadline.Call(ctx, m.detached(m.readTimeout()), lookUp)
		if listed || err != nil {
			return listed, err
		}
	}
	return false, nil
}
