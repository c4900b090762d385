package raidstorage

import (
	"context"
	"errors"
	"iter"

	"github.com/zeoraid/raidstorage/internal/deadline"
)

// serialsAt returns the serial of each session's revision of oid before a tid, 0
// where there is none.
func serialsAt(ctx context.Context, m *Mirror, sessions []*session, oid OID, before TID) ([]TID, error) {
	serials := make([]TID, len(sessions))
	for i, s := range sessions {
		rev, err := deadline.Call(ctx, m.detached(m.readTimeout()), func(ctx context.Context) (Revision, error) {
			return s.storage.LoadBefore(ctx, oid, before)
		})
		if err != nil && !isA[*NotFoundError](err) {
			return nil, &BackendError{Backend: s.b.cfg.Name, Op: "load", Err: err}
		}
		serials[i] = rev.Serial
	}
	return serials, nil
}

// errLeft ends a walk that was left to itself.
var errLeft = errors.New("call abandoned")

// walkCurrent walks the current records of all sessions side by side, in oid order.
// visit gets one record of each, nil for who has none of that oid; they are valid
// until it returns. A backend whose next record does not come in time is named in a
// *BackendError; visit is not called any more when walkCurrent has returned.
func walkCurrent(ctx context.Context, m *Mirror, sessions []*session, visit func(oid OID, records []*Record) error) error {
	return walkCurrentFrom(ctx, m, sessions, 0, visit)
}

// walkCurrentFrom is walkCurrent, from an oid on.
func walkCurrentFrom(ctx context.Context, m *Mirror, sessions []*session, from OID, visit func(oid OID, records []*Record) error) error {
	// Backends that obey their context fail at the first read timeout.
	limit := 2 * m.readTimeout()
	hung, watchdog := deadline.NewWatchdog(context.WithoutCancel(ctx), limit)
	defer watchdog.Stop()
	w := &currentWalk{m: m, sessions: sessions, watchdog: watchdog}
	done := make(chan error, 1)
	if !m.run(func() {
		if err := w.walk(ctx, from, visit); !watchdog.Expired() {
			done <- err
		}
	}) {
		return ErrClosed
	}
	select {
	case err := <-done:
		return err
	case <-hung.Done():
		return &BackendError{Backend: sessions[w.stepping].b.cfg.Name, Op: "compare", Err: &deadline.AbandonedError{After: limit}}
	}
}

// currentWalk is one run of walkCurrent. It belongs to a goroutine of its own, which is abandoned
// if a backend hangs.
type currentWalk struct {
	m        *Mirror
	sessions []*session
	sides    []currentSide
	watchdog *deadline.Watchdog
	stepping int // the side of the latest step; constant once the watchdog has expired
}

// step runs f, a call to side i, and reports whether the walk is still awaited.
func (w *currentWalk) step(i int, f func()) bool {
	if !w.watchdog.Expired() {
		w.stepping = i
		w.watchdog.Arm()
	}
	f()
	w.watchdog.Disarm()
	return !w.watchdog.Expired()
}

// currentSide is one backend of a walk.
type currentSide struct {
	next func() (Record, error, bool)
	rec  Record
	more bool
}

// advance goes to the next record of a side.
func (w *currentWalk) advance(i int) error {
	s := &w.sides[i]
	var err error
	if !w.step(i, func() { s.rec, err, s.more = s.next() }) {
		return errLeft
	}
	if s.more && err != nil {
		return &BackendError{Backend: w.sessions[i].b.cfg.Name, Op: "compare", Err: err}
	}
	return nil
}

func (w *currentWalk) walk(ctx context.Context, from OID, visit func(oid OID, records []*Record) error) error {
	w.sides = make([]currentSide, len(w.sessions))
	for i, s := range w.sessions {
		ri, err := Can[RecordIterator](s.storage)
		if err != nil {
			return err
		}
		next, stop := iter.Pull2(deadline.Iterate(ctx, deadline.ReadPolicy(w.m.readTimeout(), nil), func(ctx context.Context) iter.Seq2[Record, error] {
			return ri.CurrentRecords(ctx, from)
		}))
		defer w.step(i, stop)
		w.sides[i].next = next
		if err := w.advance(i); err != nil {
			return err
		}
	}
	records := make([]*Record, len(w.sides))
	for {
		least, found := w.least()
		if !found {
			return ctx.Err()
		}
		for i := range w.sides {
			records[i] = nil
			if s := &w.sides[i]; s.more && s.rec.OID == least {
				records[i] = &s.rec
			}
		}
		if err := visit(least, records); err != nil {
			return err
		}
		for i := range w.sides {
			if records[i] == nil {
				continue
			}
			if err := w.advance(i); err != nil {
				return err
			}
		}
	}
}

// least returns the lowest oid that a side is at.
func (w *currentWalk) least() (oid OID, found bool) {
	for i := range w.sides {
		if s := &w.sides[i]; s.more && (!found || s.rec.OID < oid) {
			oid, found = s.rec.OID, true
		}
	}
	return oid, found
}

func sameSerials(records []*Record) bool {
	for _, r := range records {
		if r == nil || r.TID != records[0].TID {
			return false
		}
	}
	return true
}
