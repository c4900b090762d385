package storage

import (
	"sync/atomic"
	"time"
)

// recentTimes holds the latest results of [TIDFromTime], for programs that predate [FollowSince] and pass
// such a result to [Follow].
//
// A feed that starts at a tid which the log lacks must continue if the tid is a time, and fail if it is a
// lost transaction. Every tid can be either, and a restored file keeps no trace of what it has lost, so only
// the origin of the value distinguishes them. TIDFromTime has no receiver, hence the package variable.
var recentTimes timeRing

// timeRing is a set of tids that forgets the oldest. It is safe for concurrent use.
type timeRing struct {
	added atomic.Uint64
	tids  [4096]atomic.Uint64
}

func (r *timeRing) add(tid TID) { r.tids[r.added.Add(1)%uint64(len(r.tids))].Store(uint64(tid)) }

// renew reports whether the ring has tid. If so, tid becomes the newest, because a caller may retry with it.
func (r *timeRing) renew(tid TID) bool {
	for i := range r.tids {
		if r.tids[i].Load() == uint64(tid) {
			r.add(tid)
			return true
		}
	}
	return false
}

// isTime reports whether a feed that starts after tid starts at a time, or includes one (rule E7).
func isTime(tid TID) bool {
	known := func(tid TID) bool { return isWholeSecond(tid) || recentTimes.renew(tid) }
	return tid != 0 && (known(tid) || known(tid+1))
}

// isWholeSecond recognizes a time that another process has converted. One commit in 70 million has such a tid.
func isWholeSecond(tid TID) bool { return encodeTime(tid.Time().Round(time.Second)) == tid }
