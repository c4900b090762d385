package compare

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"slices"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/storage"
)

// Row is one object on all replicas of a walk.
type Row struct {
	OID     storage.OID
	Objects []*Object // for each replica; nil if it lacks the object

	// changed is, for each replica, the tid of the object's last record, which may be a deletion. It
	// is 0 if there is no record, and storage.MaxTID unless an inventory shows it.
	changed []storage.TID
}

// SameSerials reports whether all replicas have the object, from the same transaction.
func (r Row) SameSerials() bool {
	return !slices.ContainsFunc(r.Objects, func(o *Object) bool { return o == nil || o.TID != r.Objects[0].TID })
}

// Same reports whether all replicas have the object, with the same serial and data.
func (r Row) Same() bool {
	data := r.Data()
	return r.SameSerials() && !slices.ContainsFunc(r.Objects, func(o *Object) bool {
		return o.Sum != r.Objects[0].Sum || o.Data != nil && !bytes.Equal(o.Data, data)
	})
}

// Data returns the data of the first replica that has loaded the object, or nil.
func (r Row) Data() []byte {
	for _, o := range r.Objects {
		if o != nil && o.Data != nil {
			return o.Data
		}
	}
	return nil
}

// Read returns the most bytes that any replica has read to list the object.
func (r Row) Read() (most int64) {
	for _, o := range r.Objects {
		if o != nil {
			most = max(most, int64(o.Read))
		}
	}
	return most
}

// SerialBefore returns the serial of the object on replica i before a tid, or 0 if it did not exist.
// known is false if that takes a load.
func (r Row) SerialBefore(i int, before storage.TID) (serial storage.TID, known bool) {
	if known = i < len(r.changed) && r.changed[i] < min(before, storage.MaxTID); known && r.Objects[i] != nil {
		serial = r.changed[i]
	}
	return serial, known
}

// walk merges the objects of sides; see [Survey.Walk].
func walk(ctx context.Context, env Env, sides []*walkSide, visit func(Row) error) error {
	// Twice the timeout, so that only a replica that ignores cancellation is abandoned.
	limit := 2 * env.ReadTimeout()
	hung, watchdog := deadline.NewWatchdog(context.WithoutCancel(ctx), limit)
	defer watchdog.Stop()
	ctx = deadline.Observe(ctx, func() { deadline.Report(hung) })
	w := &walker{env: env, sides: sides, watchdog: watchdog}
	done := make(chan error, 1)
	if !env.Detached(limit).Start(func() {
		if err := w.run(ctx, visit); !watchdog.Expired() {
			done <- err
		}
	}) {
		return storage.ErrClosed
	}
	select {
	case err := <-done:
		return err
	case <-hung.Done():
		return failure(w.stepping.name, &deadline.AbandonedError{After: limit})
	}
}

// errAbandoned stops a walk whose caller has given up on it.
var errAbandoned = errors.New("call abandoned")

// walker is the state of one walk. It runs in its own goroutine, which is abandoned if a replica hangs.
type walker struct {
	env      Env
	sides    []*walkSide
	watchdog *deadline.Watchdog
	stepping *walkSide // the side of the latest step; constant once the watchdog has expired
}

// walkSide is the position of one replica in a walk.
type walkSide struct {
	name     string
	listsAll bool // it also lists deleted objects
	batches  func(context.Context) iter.Seq2[[]Object, error]
	next     func() ([]Object, error, bool)
	batch    []Object // starts with the current object; empty at the end
}

func failure(backend string, err error) error {
	return &storage.BackendError{Backend: backend, Op: "compare", Err: err}
}

func (w *walker) run(ctx context.Context, visit func(Row) error) error {
	for _, s := range w.sides {
		var stop func()
		s.next, stop = iter.Pull2(deadline.Iterate(ctx, deadline.ReadPolicy(w.env.ReadTimeout(), nil), s.batches))
		defer w.step(s, stop)
		if err := w.refill(s); err != nil {
			return err
		}
	}
	row := Row{Objects: make([]*Object, len(w.sides)), changed: make([]storage.TID, len(w.sides))}
	for {
		var found, exists bool
		if row.OID, found = w.lowestOID(); !found {
			return ctx.Err()
		}
		for i, s := range w.sides {
			row.Objects[i], row.changed[i] = nil, 0
			if s.at(row.OID) {
				row.changed[i] = s.batch[0].TID
				if !s.batch[0].Deleted {
					row.Objects[i], exists = &s.batch[0], true
				}
			}
			if !s.listsAll {
				row.changed[i] = storage.MaxTID
			}
		}
		if exists {
			if err := visit(row); err != nil {
				return err
			}
		}
		for _, s := range w.sides {
			if !s.at(row.OID) {
				continue
			}
			if s.batch = s.batch[1:]; len(s.batch) == 0 {
				if err := w.refill(s); err != nil {
					return err
				}
			}
		}
	}
}

func (s *walkSide) at(oid storage.OID) bool { return len(s.batch) > 0 && s.batch[0].OID == oid }

// refill reads the next batch of s.
func (w *walker) refill(s *walkSide) error {
	var err error
	if !w.step(s, func() { s.batch, err, _ = s.next() }) {
		return errAbandoned
	}
	if err != nil {
		return failure(s.name, err)
	}
	return nil
}

// step runs f, a call to the storage of s, and reports whether the caller still awaits the walk.
func (w *walker) step(s *walkSide, f func()) bool {
	if !w.watchdog.Expired() {
		w.stepping = s
		w.watchdog.Arm()
	}
	f()
	w.watchdog.Disarm()
	return !w.watchdog.Expired()
}

// lowestOID returns the lowest oid at which any side is positioned.
func (w *walker) lowestOID() (oid storage.OID, found bool) {
	for _, s := range w.sides {
		if len(s.batch) > 0 && (!found || s.batch[0].OID < oid) {
			oid, found = s.batch[0].OID, true
		}
	}
	return oid, found
}
