// Package landmark validates that a backend is a complete replica (rule S8). A name in the membership
// record proves nothing about the storage behind it, whose disk may be unmounted, new or restored
// from a backup. The record therefore also keeps fingerprints of two transactions: the first, and
// the last acknowledged one that was checkpointed. A backend that lacks them is incomplete, even if
// it is listed as in sync.
//
// A pack may remove either transaction, including a pack of a single backend while the mirror was
// down. It leaves evidence: packed transactions have a different status, and an object whose last
// revision was removed is gone.
package landmark

import (
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/storage"
)

// History is what the membership record knows about the past of the database.
type History struct {
	First       storage.TID // its first transaction, or 0 if that is unknown
	PackHorizon storage.TID // the time of the mirror's last pack
	GivenUp     roster.Tail // what the last forced start has discarded, or zero
}

// Of returns the landmark of transaction tid, or nil if f is nil.
func Of(tid storage.TID, f *compare.Fingerprint) *roster.Landmark {
	if f == nil {
		return nil
	}
	return &roster.Landmark{TID: tid, Digest: hex.EncodeToString(f.Anonymous[:]), OIDs: slices.Clone(f.OIDs)}
}

// At returns the fingerprint of transaction tid, or nil if s does not have it.
func At(ctx context.Context, s storage.Storage, tid storage.TID) (*roster.Landmark, error) {
	if tid == 0 {
		return nil, nil
	}
	f, err := compare.FingerprintAt(ctx, s, tid)
	return Of(tid, f), err
}

// Lacks returns why s is incomplete, given that l belongs to the log. The reason is empty if s
// holds l, or if a pack explains its absence.
func (h History) Lacks(ctx context.Context, s storage.Storage, l *roster.Landmark) (reason string, err error) {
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
	own, err := At(ctx, s, l.TID)
	if err != nil || own != nil && (own.Digest == l.Digest || l.TID <= h.PackHorizon) {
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
		if reason, err := h.CheckSameDatabase(ctx, s, end); reason != "" || err != nil {
			return reason, err
		}
		if reason, err := h.checkDiscarded(ctx, s, l); reason != "" || err != nil {
			return reason, err
		}
		older, err := holdsOlder(ctx, s, l)
		if !older || err != nil {
			return "", err
		}
		return fmt.Sprintf("backend was packed and is missing data written by the transaction from %s", formatTime(l.TID)), nil
	}
	if dropped, err := h.droppedAsGarbage(ctx, s, l, horizon); dropped || err != nil {
		return "", err
	}
	return fmt.Sprintf("backend is missing the transaction from %s and ends with the transaction from %s", formatTime(l.TID), formatTime(end)), nil
}

// EndsEarly returns why s is incomplete if end, its last transaction, is before closedAt, the end of the log at a
// clean shutdown. The last landmark alone does not show that, because large transactions, undos
// and resolved conflicts are not noted there.
func (h History) EndsEarly(ctx context.Context, s storage.Storage, end, closedAt storage.TID) (reason string, err error) {
	if end >= closedAt || closedAt <= h.PackHorizon { // a later pack may remove what an earlier one emptied
		return "", nil
	}
	horizon, err := compare.PackHorizon(ctx, s)
	if err != nil || !roster.IsRewound(end, horizon, h.PackHorizon, closedAt) {
		return "", err
	}
	return fmt.Sprintf("backend is missing the transaction from %s and ends with the transaction from %s", formatTime(closedAt), formatTime(end)), nil
}

// holdsOlder reports whether the current revision of an object that l wrote is older than l. A pack
// cannot cause that, because it keeps current revisions.
func holdsOlder(ctx context.Context, s storage.Storage, l *roster.Landmark) (bool, error) {
	for _, oid := range l.OIDs {
		rev, err := s.LoadBefore(ctx, oid, storage.MaxTID)
		switch {
		case errtype.Is[*storage.NotFoundError](err): // garbage or deleted
		case err != nil:
			return false, err
		case rev.Serial < l.TID:
			return true, nil
		}
	}
	return false, nil
}

// CheckSameDatabase returns a reason if s begins before this database did. A pack can only make a
// log begin later.
func (h History) CheckSameDatabase(ctx context.Context, s storage.Storage, end storage.TID) (reason string, err error) {
	first, _, err := compare.FirstFrom(ctx, s, 1, end)
	if err == nil && first < h.First {
		return fmt.Sprintf("storage holds a different database, which begins on %s", formatTime(first)), nil
	}
	return "", err
}

// checkDiscarded returns a reason if s holds a log that a forced start discarded: it lacks l, the end of the
// chosen log, but has later transactions from before the forced start. A pack cannot explain that
// (rule S13).
func (h History) checkDiscarded(ctx context.Context, s storage.Storage, l *roster.Landmark) (reason string, err error) {
	if h.GivenUp == (roster.Tail{}) || h.GivenUp.After != l.TID {
		return "", nil
	}
	tid, _, err := compare.FirstFrom(ctx, s, l.TID+1, h.GivenUp.Through)
	if tid == 0 || err != nil {
		return "", err
	}
	return fmt.Sprintf("backend is missing the transaction from %s and holds the transaction from %s, which a forced start discarded", formatTime(l.TID), formatTime(tid)), nil
}

// droppedAsGarbage reports whether a pack outside the mirror may have removed all of l, although l
// is later than the last packed transaction of s. (The mirror's own packs stop at the recorded
// horizon and keep the last transaction.) The predecessor of l must then be the last packed
// transaction, and no revision that l replaced may remain.
func (h History) droppedAsGarbage(ctx context.Context, s storage.Storage, l *roster.Landmark, horizon storage.TID) (bool, error) {
	if horizon <= h.PackHorizon || horizon != l.Before {
		return false, nil
	}
	for _, oid := range l.OIDs {
		switch _, err := s.LoadBefore(ctx, oid, l.TID+1); {
		case err == nil:
			return false, nil
		case !errtype.Is[*storage.NotFoundError](err):
			return false, err
		}
	}
	return true, nil
}

// formatTime formats the time of a transaction for display.
func formatTime(tid storage.TID) string { return pointintime.Format(tid, time.UTC) }
