package guard

import (
	"cmp"
	"context"
	"io"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// Not every timeout is a fault, and a backend whose log is intact returns soon after one. This file keeps callers
// from waiting for the same backend again and again.

// History is what is known about the reads of a backend. It outlasts a reopening. The zero value is ready to use.
type History struct {
	timedOut [ops]atomic.Pointer[timeout] // nil if a read has succeeded since
	hung     [ops]atomic.Pointer[request] // see Recheck
}

func (h *History) succeeded(op Op) {
	if h.timedOut[op].Load() != nil {
		h.timedOut[op].Store(nil)
	}
}

type timeout struct {
	at time.Time
	r  *Replica
}

// request is a load, or the opening of a blob.
type request struct {
	oid storage.OID
	tid storage.TID
	// viaRecord means that an iteration has supplied the blob. A backend may reach it in another way then.
	viaRecord bool
}

// stallTimeouts is for how many read timeouts a backend is stalled.
const stallTimeouts = 6

// HasTimedOut reports whether a read of this kind has timed out, and none has succeeded since.
func (r *Replica) HasTimedOut(op Op) bool { return r.history.timedOut[op].Load() != nil }

// Stalled reports whether the latest read of this kind has timed out, and not long ago. A caller with a choice
// asks another backend first. It is no reason not to ask at all.
func (r *Replica) Stalled(op Op) bool {
	t := r.history.timedOut[op].Load()
	return t != nil && time.Since(t.at) < stallTimeouts*r.owner.Timeouts().Read
}

// Hangs reports whether a read of this kind has timed out within the last read timeout, and since the storage was
// opened. A caller that would ignore its failure may skip the read.
func (r *Replica) Hangs(op Op) bool {
	t := r.history.timedOut[op].Load()
	return t != nil && t.r == r && time.Since(t.at) < r.owner.Timeouts().Read
}

// judgeRequest is judge for a read that Recheck can repeat.
func (s *Storage) judgeRequest(ctx context.Context, op Op, req request, err error) error {
	if IsFailure(ctx, err) && IsTimeout(err) {
		s.r.history.hung[op].Store(new(req)) // before the fault, which starts the resync
	}
	return s.judge(ctx, op, err)
}

// Recheck repeats the latest load and the latest opening of a blob that have timed out, and returns an error if
// one still does. Every in-sync backend is asked before anything counts as missing, so one that hangs in these must
// not rejoin.
func (r *Replica) Recheck(ctx context.Context) error {
	for _, op := range []Op{OpLoad, OpBlob} {
		hung := r.history.hung[op].Load()
		if hung == nil {
			continue
		}
		if err := r.For(Confirm).repeat(ctx, op, *hung); IsTimeout(err) || ctx.Err() != nil {
			return r.named(op.String(), cmp.Or(ctx.Err(), err))
		}
		r.history.hung[op].CompareAndSwap(hung, nil)
	}
	return nil
}

func (s *Storage) repeat(ctx context.Context, op Op, req request) error {
	if op == OpLoad {
		_, err := s.LoadBefore(ctx, req.oid, req.tid)
		return err
	}
	if !req.viaRecord {
		return closeBlob(s.OpenBlob(ctx, req.oid, req.tid))
	}
	for txn, err := range s.Iterate(ctx, req.tid, req.tid) {
		if err != nil {
			return err
		}
		for r, err := range txn.Records {
			if err != nil {
				return err
			}
			if r.OID == req.oid && r.OpenBlob != nil {
				return closeBlob(r.OpenBlob(ctx))
			}
		}
	}
	return nil
}

func closeBlob(blob io.Closer, err error) error {
	if err != nil {
		return err
	}
	return blob.Close()
}
