package filestorage

import (
	"context"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/storage"
)

var _ storage.Reserver = (*Storage)(nil)

// Reserve validates plans and allocates size bytes after the last transaction. It implements
// [storage.Reserver], on Linux with ext4, XFS or tmpfs.
func (s *Storage) Reserve(ctx context.Context, voter storage.Storage, plans []storage.Plan, size int64) (storage.Reservation, error) {
	var none storage.Reservation
	if voter != storage.Storage(s) {
		return none, &storage.UnsupportedError{Storage: voter.Name(), Capability: "Reserver"}
	}
	if err := s.enter(); err != nil {
		return none, err
	}
	defer s.calls.Done()
	if err := s.queue.Lock(ctx); err != nil {
		return none, err
	}
	defer s.queue.Unlock()
	if err := s.writable(); err != nil {
		return none, err
	}
	if err := s.checkFileIntact(); err != nil {
		return none, err
	}
	if err := s.completePostponed(); err != nil {
		return none, err
	}
	s.forgetHeaders(ctx, true)
	var rejected []storage.OID
	known := s.readSerials(ctx, len(plans), func(i int) (storage.OID, bool) { return plans[i].OID, true })
	for i, p := range plans {
		cur, err := s.revisionWith(ctx, p.OID, known.at(i))
		if err != nil {
			return none, err
		}
		deadline.Report(ctx)
		c := change{kind: kindStore, oid: p.OID, tid: p.Serial}
		if p.Check {
			c.kind = kindCheck
		}
		if c.validate(cur) != nil || !p.Check && storage.CheckStoredOID(p.OID, p.Serial) != nil {
			rejected = append(rejected, p.OID)
		}
	}
	last := s.queue.Tail().TID
	release, err := s.queue.Reserve(size)
	if err != nil {
		return none, err
	}
	return storage.Reservation{Rejected: rejected, Last: last, Release: release}, nil
}

// pathCheckValidity is how long votes rely on an earlier checkPath.
// It is about one fsync, during which the file can be removed unnoticed in any case.
const pathCheckValidity = time.Millisecond

// checkBeforeVote is checkFileIntact, except that votes in quick succession share a recent check of the
// path: those of deferred transactions, and those of prepared ones, which follow their Reserve. The
// caller holds the commit lock.
func (s *Storage) checkBeforeVote(deferred bool) error {
	if (deferred || s.queue.HasReservations()) && time.Since(s.voter.pathChecked) < pathCheckValidity {
		return s.checkTail()
	}
	return s.checkFileIntact()
}
