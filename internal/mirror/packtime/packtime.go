// Package packtime judges the pack time that an operator or a client has asked for. A pack cannot be
// undone, so a wrong clock or a forgotten flag must not remove history unnoticed.
package packtime

import (
	"time"

	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
)

// skew is how far a time may be ahead of the clock in normal operation: tids are reserved in advance, and
// the clocks of hosts differ.
const skew = 5 * time.Minute

// Ahead reports whether tid is later than now by more than ordinary skew.
func Ahead(tid storage.TID, now time.Time) bool { return tid.Time().After(now.Add(skew)) }

// Refused reports whether a pack time must be refused. A time in the future is most likely a mistake that
// would remove all history, unless the last transaction is dated in the future too.
func Refused(through, last storage.TID, now time.Time) bool {
	return Ahead(through, now) && !Ahead(last, now)
}

// BeyondRetention returns a warning if a pack keeps less history than retention, by more than ordinary skew.
// Otherwise, or if retention is 0, it returns "". through must not be later than the last transaction.
func BeyondRetention(through storage.TID, now time.Time, retention time.Duration) string {
	if retention <= 0 || !Ahead(through, now.Add(-retention)) {
		return ""
	}
	return "the pack goes beyond pack-retention: it removes history from within the last " + present.Duration(retention)
}
