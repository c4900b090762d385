package config

import (
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/cluster"
)

// usualTimeout is the longest of raidstorage.Timeouts by default, but for that of packs.
const usualTimeout = 30 * time.Second

// hungAfter is how long a start, and a host that takes over, wait for directories.
const hungAfter = 5 * time.Second

// hurry has the seat left to others if dirs do not answer before done is called. Where a disk hangs a
// question to it returns when the disk does, and nobody can end it. To leave it behind, and ask again at each
// attempt to lead, would cost a thread each time.
func hurry(term Term, dirs []string) (done func() bool) {
	return time.AfterFunc(hungAfter, func() {
		_ = term.Notice(&cluster.StalledError{Reason: "no response from the disk that holds " + strings.Join(dirs, " or ")})
	}).Stop
}

// TakeOverPatience returns the takeover timeout for [cluster.Config.Patience]. A start may wait twice for
// absent backends, and each time first for a hung one, so the timeout grows with the longest configured
// backend timeout.
func (c *Config) TakeOverPatience() time.Duration {
	longest := usualTimeout
	for _, v := range c.Storages {
		if m, ok := v.Kind.(*Mirror); ok {
			longest = max(longest, m.Timeouts.Open, m.Timeouts.Vote, m.Timeouts.Finish, m.Timeouts.Read)
		}
	}
	return time.Minute + 4*longest
}
