package vfs

import (
	"log/slog"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/replica/heal"
)

// maxLogged, per logInterval, keeps a disk that fails all the time from flooding the log.
const (
	maxLogged   = 10
	logInterval = 10 * time.Minute
)

// ReadErrors logs and counts the reads that a disk has failed, whether or not a retry succeeds (rule Q16). It is safe
// for concurrent use.
type ReadErrors struct {
	Log   *slog.Logger
	Peers heal.Peers // may be nil

	mu     sync.Mutex
	total  int64
	logged int // since the time below
	since  time.Time
}

// Add records a failed read of the file at path. e may be nil.
func (e *ReadErrors) Add(path string, off int64, length int) {
	if e == nil {
		return
	}
	heal.CountReadErrors(e.Peers, 1)
	e.mu.Lock()
	if time.Since(e.since) >= logInterval {
		e.logged, e.since = 0, time.Now()
	}
	e.total, e.logged = e.total+1, e.logged+1
	total, logs := e.total, e.logged <= maxLogged
	e.mu.Unlock()
	if logs {
		e.Log.Warn("the disk has failed a read", "path", path, "offset", off, "bytes", length, "total", total, "hint", "check the disk")
	}
}
