package autopack

import (
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// clockLog protects the retention from a clock that jumps forward (rule K12). It compares the wall
// clock with the time that servers have measured while they ran. Any difference is a jump; that
// includes downtime, which is indistinguishable from a clock that was wrong at boot.
//
// A jump is subtracted from the pack time until the retention has passed in measured time. By then all
// history from before the jump has expired, and later transactions are dated by the new clock.
type clockLog struct {
	Seen   time.Time     `json:"seen"`      // the last reading of the wall clock
	Uptime time.Duration `json:"uptime_ns"` // measured time, summed over all servers
	Jumps  []jump        `json:"jumps,omitempty"`
	// Marks date the history while tids are ahead of the clock, and so do not show its age. Oldest first.
	Marks []mark `json:"marks,omitempty"`
}

// mark is a transaction that had been committed at a measured time.
type mark struct {
	Uptime time.Duration `json:"uptime_ns"`
	TID    storage.TID   `json:"tid"`
}

type jump struct {
	Uptime  time.Duration `json:"uptime_ns"` // when it happened
	Seconds int64         `json:"seconds"`   // negative for a jump back; a Duration could overflow
}

// maxJumps bounds clockLog.Jumps, by merging those that are close together.
const maxJumps = 32

// observe records that the wall clock shows now, elapsed after its last reading. It returns the jump.
func (c *clockLog) observe(now time.Time, elapsed, retention time.Duration) (seconds int64) {
	seconds = (now.UnixMilli() - c.Seen.Add(elapsed).UnixMilli()) / 1000
	c.Seen, c.Uptime = now, c.Uptime+elapsed
	c.Jumps = slices.DeleteFunc(c.Jumps, func(j jump) bool { return c.Uptime-j.Uptime >= retention })
	period := retention / maxJumps
	switch last := len(c.Jumps) - 1; {
	case seconds == 0:
	case last >= 0 && c.Jumps[last].Uptime/period == c.Uptime/period:
		c.Jumps[last] = jump{c.Uptime, c.Jumps[last].Seconds + seconds}
	default:
		c.Jumps = append(c.Jumps, jump{c.Uptime, seconds})
	}
	return seconds
}

// mark records that last has been committed. It keeps about maxJumps marks, of which one has expired.
func (c *clockLog) mark(last storage.TID, retention time.Duration) {
	if n := len(c.Marks); n == 0 || c.Uptime-c.Marks[n-1].Uptime >= retention/maxJumps {
		c.Marks = append(c.Marks, mark{c.Uptime, last})
	}
	for len(c.Marks) > 1 && c.Uptime-c.Marks[1].Uptime >= retention {
		c.Marks = c.Marks[1:]
	}
}

// expired returns a marked transaction that is older than the retention, or 0.
func (c *clockLog) expired(retention time.Duration) storage.TID {
	if len(c.Marks) == 0 || c.Uptime-c.Marks[0].Uptime < retention {
		return 0
	}
	return c.Marks[0].TID
}

// discount returns t less the jumps that have not expired. The result is never later than t.
func (c *clockLog) discount(t time.Time) time.Time {
	var sum int64
	for _, j := range c.Jumps {
		sum = max(0, sum+j.Seconds) // a jump back only cancels an earlier jump forward
	}
	return time.Unix(t.Unix()-sum, 0).UTC()
}
