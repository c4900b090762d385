package raidstorage

// Landmarks show that a backend is a complete replica (rule S8). A name in the membership
// record proves nothing about the storage behind it, whose disk may be unmounted, new or restored
// from a backup. The record therefore also keeps fingerprints of two transactions: the first, and
// the last acknowledged one that was checkpointed. A backend that lacks them is incomplete, even if
// it is listed as in sync.
//
// A pack may remove either transaction, including a pack of a single backend while the mirror was
// down. It leaves evidence: packed transactions have a different status, and an object whose last
// revision was removed is gone.

import (
	"context"
	"encoding/hex"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
)

// landmarkOf returns the landmark of transaction tid, or nil if f is nil.
func landmarkOf(tid TID, f *compare.Fingerprint) *Landmark {
	if f == nil {
		return nil
	}
	return &Landmark{TID: tid, Digest: hex.EncodeToString(f.Anonymous[:]), OIDs: slices.Clone(f.OIDs)}
}

// landmarkAt returns the fingerprint of transaction tid, or nil if s does not have it.
func landmarkAt(ctx context.Context, s Storage, tid TID) (*Landmark, error) {
	if tid == 0 {
		return nil, nil
	}
	f, err := compare.FingerprintAt(ctx, s, tid)
	return landmarkOf(tid, f), err
}

// lacks returns why s is incomplete, given that l belongs to the log. The reason is empty if s
// holds l, or if a pack explains its absence.
func (m *membership) lacks(ctx context.Context, s Storage, l *Landmark) (reason string, err error) {
	if l == nil {
		return "", nil
	}
	end, err := s.LastTID(ctx)
	if err != nil {
		return "", err
	}
	if end == 0 {
		return "storage is empty", nil
	}
	own, err := landmarkAt(ctx, s, l.TID)
	if err != nil || own != nil && (own.Digest == l.Digest || l.TID <= m.PackHorizon) {
		return "", err
	}
	horizon, err := compare.PackHorizon(ctx, s)
	if err != nil {
		return "", err
	}
	switch {
	case own != nil && l.TID <= horizon:
		return "", nil // the pack may have removed some of its records
	case own != nil:
		return fmt.Sprintf("transaction %v from %s differs from the recorded transaction", l.TID, formatTime(l.TID)), nil
	case l.TID <= horizon:
		if reason, err := m.checkSameDatabase(ctx, s, end); reason != "" || err != nil {
			return reason, err
		}
		if reason, err := m.checkDiscarded(ctx, s, l); reason != "" || err != nil {
			return reason, err
		}
		older, err := holdsOlder(ctx, s, l)
		if !older || err != nil {
			return "", err
		}
		return fmt.Sprintf("backend was packed and is missing data written by the transaction from %s", formatTime(l.TID)), nil
	}
	if dropped, err := m.droppedAsGarbage(ctx, s, l, horizon); dropped || err != nil {
		return "", err
	}
	return describeEarlyEnd(l.TID, end), nil
}

// endsEarly returns why s is incomplete if end, its last transaction, is before closedAt, the end of the log at a
// clean shutdown. The last landmark alone does not show that, because large transactions, undos
// and resolved conflicts do not update it.
func (m *membership) endsEarly(ctx context.Context, s Storage, end, closedAt TID) (reason string, err error) {
	if end >= closedAt || closedAt <= m.PackHorizon { // a later pack may remove what an earlier one emptied
		return "", nil
	}
	horizon, err := compare.PackHorizon(ctx, s)
	if err != nil || !roster.IsRewound(end, horizon, m.PackHorizon, closedAt) {
		return "", err
	}
	return describeEarlyEnd(closedAt, end), nil
}

// describeEarlyEnd returns the reason for a log that lacks the transaction missing, and ends with end.
func describeEarlyEnd(missing, end TID) string {
	return fmt.Sprintf("backend is missing the transaction from %s and ends with the transaction from %s",
		formatTime(missing), formatTime(end))
}

// holdsOlder reports whether the current revision of an object that l wrote is older than l. A pack
// cannot cause that, because it keeps current revisions.
func holdsOlder(ctx context.Context, s Storage, l *Landmark) (bool, error) {
	for _, oid := range l.OIDs {
		rev, err := s.LoadBefore(ctx, oid, MaxTID)
		switch {
		case errtype.Is[*NotFoundError](err): // garbage or deleted
		case err != nil:
			return false, err
		case rev.Serial < l.TID:
			return true, nil
		}
	}
	return false, nil
}

// checkSameDatabase returns a reason if s begins before this database did. A pack can only make a
// log begin later.
func (m *membership) checkSameDatabase(ctx context.Context, s Storage, end TID) (reason string, err error) {
	first, _, err := compare.FirstFrom(ctx, s, 1, end)
	if err == nil && m.First != nil && first < m.First.TID {
		return fmt.Sprintf("storage holds a different database, which begins on %s", formatTime(first)), nil
	}
	return "", err
}

// checkDiscarded returns a reason if s holds a log that a forced start discarded: it lacks l, the end of the
// chosen log, but has later transactions from before the forced start. A pack cannot explain that
// (rule S13).
func (m *membership) checkDiscarded(ctx context.Context, s Storage, l *Landmark) (reason string, err error) {
	if m.GivenUp == nil || m.GivenUp.After != l.TID {
		return "", nil
	}
	tid, _, err := compare.FirstFrom(ctx, s, l.TID+1, m.GivenUp.Through)
	if tid == 0 || err != nil {
		return "", err
	}
	return fmt.Sprintf("backend is missing the transaction from %s and holds the transaction from %s, which a forced start discarded",
		formatTime(l.TID), formatTime(tid)), nil
}

// droppedAsGarbage reports whether a pack outside the mirror may have removed all of l, although l
// is later than the last packed transaction of s. (The mirror's own packs stop at the recorded
// horizon and keep the last transaction.) The predecessor of l must then be the last packed
// transaction, and no revision that l replaced may remain.
func (m *membership) droppedAsGarbage(ctx context.Context, s Storage, l *Landmark, horizon TID) (bool, error) {
	if horizon <= m.PackHorizon || horizon != l.Before {
		return false, nil
	}
	for _, oid := range l.OIDs {
		switch _, err := s.LoadBefore(ctx, oid, l.TID+1); {
		case err == nil:
			return false, nil
		case !errtype.Is[*NotFoundError](err):
			return false, err
		}
	}
	return true, nil
}
