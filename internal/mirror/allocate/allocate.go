// Package allocate allocates the tids and oids of a mirror. Both come from ranges reserved in the membership
// store, so no id repeats after a restart, a failover or a step of the clock (rules C2 and C9).
//
// In a cluster (see [Config.Term]), commits continue while the store is unavailable (rule H15). A tid
// carries the leader's term in its lowest bits, so two leaders cannot allocate the same one. The
// reservation then only shows the next leader where to start, and which tids were never
// acknowledged (rule V12), so it runs in the background. Oids have no spare bits. They are reserved
// ahead, in ranges that grow with the rate of use.
package allocate

import (
	"context"
	"log/slog"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/storage"
)

// Marks are the high-water marks in the membership store. They convert to raidstorage.Marks.
type Marks struct {
	TID storage.TID
	OID storage.OID
}

// Config is what [TIDs] and [OIDs] need from their mirror.
type Config struct {
	// Reserve calls the method of the membership store, with a timeout. It raises the marks to floor and then
	// by step, and returns the start of that range.
	Reserve func(ctx context.Context, floor, step Marks) (Marks, error)
	// Exclusive means that only this mirror reserves in the store (rule F1). A gap before a new range is
	// then a reservation of its own, which it abandoned while the disk stalled.
	Exclusive bool
	// Term returns the leader's term. It is nil outside a cluster.
	Term func() uint64
	// IsFenced reports whether an error of Reserve is due to a later term.
	IsFenced func(error) bool

	// Headroom is how many tids the prepared transactions may need, all attempts included (rule A6).
	Headroom int
	Clock    func() time.Time
	Logger   *slog.Logger
	Retry    backoff.Backoff // between the attempts to reach a store that has failed

	// Start starts background work, and returns false if it is too late for that. Context ends the work.
	Start   func(func()) bool
	Context context.Context
}

const (
	// reserveTimeout is how long a commit waits for a membership store that was responsive so far.
	reserveTimeout = time.Second
	// reserveRetryInterval is the delay after a failed reservation.
	reserveRetryInterval = time.Second
)
