package admin

import (
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage"
)

// clockSlack is how far tids may be ahead of the clock in normal operation: they are reserved in advance, and
// the clocks of hosts differ.
const clockSlack = 5 * time.Minute

// packTime returns the pack time that a request asks for. last is the mirror's last transaction. A time in the
// future is most likely a typo that would drop all history, and is refused unless the tids are in the future too.
func packTime(r Request, last raidstorage.TID, now time.Time) (raidstorage.TID, *Failure) {
	if r.Through == 0 {
		return raidstorage.TIDFromTime(now.Add(-time.Duration(r.Days) * 24 * time.Hour)), nil
	}
	if horizon := raidstorage.TIDFromTime(now.Add(clockSlack)); raidstorage.TID(r.Through) > horizon && last <= horizon {
		return 0, &Failure{Kind: KindInvalid, Text: fmt.Sprintf("pack time %s is in the future", r.Through.Dated()),
			Hint: "check the date and the time zone; the server's time is " + now.UTC().Format(time.DateTime) + " UTC"}
	}
	return raidstorage.TID(r.Through), nil
}

// futureHint explains why a pack keeps all recent history if the clock was once ahead. Otherwise it returns "".
func futureHint(through, last raidstorage.TID, now time.Time) string {
	if through >= last || last <= raidstorage.TIDFromTime(now.Add(clockSlack)) {
		return ""
	}
	return fmt.Sprintf("the last transaction, %s, is dated in the future: a clock was once ahead, or the server's clock is behind now. "+
		"Transaction ids never go back, so all commits since then count as newer than the pack time and are kept. "+
		"If the clock is right, pack to a transaction id instead. This previews dropping all history: zeoraid pack -to %s -dry-run",
		TID(last).Dated(), last)
}
