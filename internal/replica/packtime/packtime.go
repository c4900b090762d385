// Package packtime judges the pack time that an operator or a client has asked for. A pack cannot be
// undone, so a wrong clock or a forgotten flag must not remove history unnoticed. It also warns the
// other users of a time if transactions are dated in the future.
//
// A local pack time that occurs twice, as at the end of daylight saving, means the earlier one, which keeps
// more history. Once the clock has caught up with misdated transactions, nothing warns of them any more.
//
// Its tests are those of its users, mainly admin/pack_test.go, zeoserver/pack_test.go and cmd/zeoraid/clock_test.go.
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

// MisdatedHint is the advice for [Misdated].
const MisdatedHint = `if the clock is right, find the transaction with "zeoraid log", and give its id instead of a time`

// Misdated returns a warning if the last transaction of a database is [Ahead], and otherwise "". Tids never
// go back, so one commit with a wrong clock dates all later ones in the future too.
func Misdated(last storage.TID, now time.Time) string {
	if !Ahead(last, now) {
		return ""
	}
	return "transactions are dated in the future, up to " + last.Time().UTC().Format(time.DateTime) +
		" UTC: every commit since a clock was ahead counts as later than any past time"
}

// TimeWarning returns [Misdated] with its advice, for a command that was given a time. It returns "" if
// at is 0, or is ahead too, and so was taken from a transaction.
func TimeWarning(at, last storage.TID, now time.Time) string {
	if at == 0 || Ahead(at, now) || !Ahead(last, now) {
		return ""
	}
	return Misdated(last, now) + "; " + MisdatedHint
}
