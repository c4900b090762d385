// Package past gives access to an earlier state of a storage. A [View] reads that state, and
// [Rewind] makes it current again.
//
// Its tests need a mirror or a server, and are in tests/mirrortests/rewind_test.go and zeoserver/view_test.go.
package past

import (
	"context"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/replica/packtime"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/storage"
)

// Mirror is what a mirror offers to the server and the admin API beyond its public API.
type Mirror interface {
	// PackHorizon returns the latest pack time. It is raised before any backend is packed.
	PackHorizon() storage.TID
	// Rewind runs [Rewind] while no pack can start. It returns a [*storage.BusyError] during a pack.
	Rewind(ctx context.Context, opts RewindOptions) (Report, error)
	// SpansRewind reports whether a rewind may have restored the object of a conflict since the
	// revision that the client read. Such a conflict must not be resolved (rule E5).
	SpansRewind(ctx context.Context, conflict *storage.ConflictError) (bool, error)
}

// MirrorOf returns the mirror that s is or wraps, or nil if s is another storage.
func MirrorOf(s storage.Storage) Mirror {
	m, _ := health.Of(s).(Mirror)
	return m
}

// moment is a state of a storage.
type moment struct {
	base   storage.Storage
	mirror Mirror      // nil if base is another storage
	op     string      // names the operation in errors
	tid    storage.TID // the last transaction of the state
	end    storage.TID // the state is known to have lasted until just before this tid
}

// locate returns the state of s at a time. It returns a [*storage.InvalidError] if the time is in
// the future, before the first transaction, in history that a pack has removed, or just before
// transactions that are dated in the future, which may have been committed by then.
func locate(ctx context.Context, op string, s storage.Storage, at storage.TID, now time.Time) (moment, error) {
	m := moment{base: s, mirror: MirrorOf(s), op: op, tid: at}
	last, err := s.LastTID(ctx)
	if err != nil {
		return m, err
	}
	if at > max(last, storage.TIDFromTime(now)) {
		return m, m.refuse("%s is in the future; the server's time is %s",
			describe(at), pointintime.Format(storage.TIDFromTime(now), time.UTC))
	}
	// A commit in progress may have a tid before at, and must not appear later (rule E1).
	m.tid = min(at, last)
	next, _, err := compare.FirstFrom(ctx, s, m.tid+1, last)
	if err != nil {
		return m, err
	}
	m.end = max(next, m.tid+1)
	tid, err := lastThrough(ctx, s, m.tid)
	if err == nil {
		err = m.probe(ctx)
	}
	if err == nil && tid == 0 {
		err = m.refuse("%s is before the first transaction", describe(at))
	}
	if warning := packtime.TimeWarning(at, last, now); err == nil && warning != "" && tid != at && packtime.Ahead(next, now) {
		err = m.refuse("the state at %s is unknown, because %s", describe(at), warning)
	}
	m.tid = tid
	return m, err
}

// lastThrough returns the last transaction that is not after at, or 0. A log can only be read
// forwards, so it scans windows of growing length that end at at.
func lastThrough(ctx context.Context, s storage.Storage, at storage.TID) (found storage.TID, err error) {
	const firstWindow, growth = storage.TID(1 << 21), 8 // 30 ms at first, and at most 1<<63
	for window := firstWindow; ; window *= growth {
		from := at - min(at, window)
		for txn, err := range s.Iterate(ctx, from, at) {
			if err != nil {
				return 0, err
			}
			found = txn.TID
		}
		if found != 0 || from == 0 {
			return found, nil
		}
	}
}

// checkHorizon returns an error if a mirror has recorded a pack that passes the state. It does no
// I/O.
func (m moment) checkHorizon() error {
	if m.mirror == nil || m.mirror.PackHorizon() < m.end {
		return nil
	}
	return m.packed(m.mirror.PackHorizon())
}

// probe returns an error if any pack has passed the state. It reads the log, because a pack outside
// a mirror shows only in the status of the transactions.
func (m moment) probe(ctx context.Context) error {
	_, packed, err := compare.FirstFrom(ctx, m.base, m.tid+1, storage.MaxTID)
	if recorded := m.checkHorizon(); recorded != nil {
		return recorded
	}
	if err != nil || !packed {
		return err
	}
	horizon, err := compare.PackHorizon(ctx, m.base)
	if err != nil {
		return err
	}
	return m.packed(horizon)
}

// PackedText is in the error for a state that a pack has removed. Clients of a server recognize it.
const PackedText = "is no longer available, because the database was packed"

func (m moment) packed(horizon storage.TID) error {
	return m.refuse("the state at %s "+PackedText+" to %s; "+
		"choose a later time, or restore a backup", describe(m.tid), describe(horizon))
}

func (m moment) refuse(format string, args ...any) error {
	return &storage.InvalidError{Op: m.op, Reason: fmt.Sprintf(format, args...)}
}

func describe(tid storage.TID) string { return pointintime.Describe(tid, time.UTC) }
