package guard

import (
	"context"
	"reflect"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/storage"
)

// Purpose says why a backend is read, and thereby what follows from a failure.
type Purpose int

const (
	// Serve is for a caller's read that another backend can take over. A failure is a fault.
	Serve Purpose = iota
	// ServeLast is for a caller's read without an alternative, or one that is optional. A failure only goes to
	// the caller.
	ServeLast
	// Confirm is for a caller's read that checks another backend's answer. That one may be the damaged one, so only
	// a timeout is a fault.
	Confirm
	// Maintain is for the mirror's own work, and for backups. It bypasses the record cache (rule R8), and waits for
	// a remote backend that is only busy. A failure goes to the operation, which must not affect commits unless
	// its own rules say so.
	Maintain
	purposes
)

// Storage is a backend with a timeout on each call, and on each step of what a call returns. It supports the
// optional interfaces of the backend that read, pack or repair. Transactions need a [Round].
type Storage struct {
	r       *Replica
	purpose Purpose
}

var (
	_ storage.Storage       = (*Storage)(nil)
	_ storage.Wrapper       = (*Storage)(nil)
	_ storage.Historian     = (*Storage)(nil)
	_ storage.Sizer         = (*Storage)(nil)
	_ storage.RoomTeller    = (*Storage)(nil)
	_ storage.Remote        = (*Storage)(nil)
	_ storage.Referrer      = (*Storage)(nil)
	_ storage.Python2Holder = (*Storage)(nil)
)

// Name implements [storage.Storage]. It is the name of the storage, not that of the backend.
func (s *Storage) Name() string { return s.r.raw.Name() }

// Supports implements [storage.Wrapper].
func (s *Storage) Supports(capability reflect.Type) bool {
	return capability == reflect.TypeFor[storage.Wrapper]() || s.r.Supports(capability)
}

// Begin refuses, because it would not be ordered with the commits.
func (s *Storage) Begin(context.Context, storage.Meta) (storage.Txn, error) {
	return nil, &storage.UnsupportedError{Storage: s.Name(), Capability: "a transaction outside a round"}
}

// Close refuses; see [Replica.Close].
func (s *Storage) Close() error {
	return &storage.UnsupportedError{Storage: s.Name(), Capability: "closing by a reader"}
}

// LoadBefore implements [storage.Storage].
func (s *Storage) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (rev storage.Revision, err error) {
	ctx = s.loading(ctx)
	if s.r.can.Prompt && s.purpose != Maintain { // as in timed, without the allocation of a closure
		limited := s.clientContext(ctx)
		rev, err = s.r.raw.LoadBefore(limited, oid, before)
		limited.Release()
	} else {
		rev, err = timed(ctx, s, OpLoad, func(ctx context.Context) (storage.Revision, error) {
			return s.r.raw.LoadBefore(ctx, oid, before)
		})
	}
	if err := s.judgeRequest(ctx, OpLoad, request{oid: oid, tid: before}, err); err != nil {
		return rev, err
	}
	if err := s.checkMark(ctx, oid, rev.Serial); err != nil {
		return storage.Revision{}, err
	}
	return rev, nil
}

// LastTID implements [storage.Storage].
func (s *Storage) LastTID(ctx context.Context) (storage.TID, error) {
	return read(ctx, s, opInspect, s.r.raw.LastTID)
}

// NewOIDs implements [storage.Storage].
func (s *Storage) NewOIDs(ctx context.Context, n int) ([]storage.OID, error) {
	return read(ctx, s, opInspect, func(ctx context.Context) ([]storage.OID, error) { return s.r.raw.NewOIDs(ctx, n) })
}

// History implements [storage.Historian].
func (s *Storage) History(ctx context.Context, oid storage.OID, limit int) ([]storage.TxnInfo, error) {
	return readAs(ctx, s, OpHistory, func(ctx context.Context, h storage.Historian) ([]storage.TxnInfo, error) {
		return h.History(ctx, oid, limit)
	})
}

// Size implements [storage.Sizer].
func (s *Storage) Size(ctx context.Context) (objects, bytes int64, err error) {
	size, err := readAs(ctx, s, OpSize, func(ctx context.Context, sizer storage.Sizer) (size [2]int64, err error) {
		size[0], size[1], err = sizer.Size(ctx)
		return size, err
	})
	return size[0], size[1], err
}

// Room implements [storage.RoomTeller]. Counting the blobs may take as long as a pack.
func (s *Storage) Room(ctx context.Context, countBlobs bool) (storage.Room, error) {
	room := func(ctx context.Context, t storage.RoomTeller) (storage.Room, error) { return t.Room(ctx, countBlobs) }
	if countBlobs {
		return longAs(ctx, s, s.r.packPolicy(), room)
	}
	return readAs(ctx, s, OpRoom, room)
}

// Accepts reports whether a remote backend can begin a transaction with meta. That sends nothing and takes no lock.
func (s *Storage) Accepts(ctx context.Context, meta storage.Meta) bool {
	_, err := read(ctx, s, opInspect, func(ctx context.Context) (none struct{}, _ error) {
		txn, err := s.r.raw.Begin(ctx, meta)
		if err != nil {
			return none, err
		}
		return none, txn.Abort(ctx)
	})
	return err == nil
}

// Check implements [storage.Checker]. Its failure is never a fault; see [Replica.CheckHealth].
func (s *Storage) Check(ctx context.Context) error {
	checker, err := storage.Can[storage.Checker](s.r.raw)
	if err != nil {
		return err
	}
	return deadline.Do(ctx, deadline.Policy{Timeout: s.r.owner.Timeouts().Check}, func(ctx context.Context) error {
		_, err := await(ctx, s.r, opCheck, func(ctx context.Context) (none struct{}, _ error) { return none, checker.Check(ctx) }, nil)
		return err
	})
}

// The methods below do not wait for a disk or a network, so they have no context to time out.

// Server implements [storage.Remote].
func (s *Storage) Server() string { return storage.Forwarder{Inner: s.r.raw}.Server() }

// Heard implements [storage.Remote].
func (s *Storage) Heard() time.Time { return storage.Forwarder{Inner: s.r.raw}.Heard() }

// Python2 implements [storage.Python2Holder].
func (s *Storage) Python2() bool { return storage.HoldsPython2(s.r.raw) }

// RefersTo implements [storage.Referrer].
func (s *Storage) RefersTo(data []byte) ([]storage.OID, error) {
	return storage.Forwarder{Inner: s.r.raw}.RefersTo(data)
}

// BlobPlace implements [storage.BlobsBeside].
func (s *Storage) BlobPlace() storage.BlobPlace { return storage.Forwarder{Inner: s.r.raw}.BlobPlace() }
