package jobs

import (
	"io"
	"sync"
	"time"
)

const (
	// logWait is how long a message waits for its destination.
	logWait = time.Second
	// maxLogBacklog limits the bytes that wait for a destination. Further messages are dropped.
	maxLogBacklog = 4 << 20
)

// logWriter keeps a destination that hangs from stopping the server: the log often shares a disk with a
// backend. Messages are written synchronously, so that a crash loses none, until one takes longer than
// logWait. They are then queued until the destination has caught up.
type logWriter struct {
	to io.Writer

	mu      sync.Mutex    // guards the fields below
	backlog [][]byte      // oldest first
	bytes   int           // the size of backlog
	drained chan struct{} // closed when backlog has been written; nil while no goroutine writes
	stalled bool          // a message has waited for logWait
}

// NewLogWriter returns a writer that waits only briefly for a destination that hangs.
func NewLogWriter(to io.Writer) io.Writer { return &logWriter{to: to} }

// Write implements io.Writer. It returns no error of the destination, which package slog would ignore.
func (w *logWriter) Write(line []byte) (int, error) {
	w.mu.Lock()
	if w.bytes < maxLogBacklog {
		w.backlog, w.bytes = append(w.backlog, append([]byte(nil), line...)), w.bytes+len(line)
	}
	if w.drained == nil {
		w.drained = make(chan struct{})
		go w.drain() // nothing can wait for it, because the destination may never respond
	}
	drained, stalled := w.drained, w.stalled
	w.mu.Unlock()
	if stalled {
		return len(line), nil
	}
	timer := time.NewTimer(logWait)
	defer timer.Stop()
	select {
	case <-drained:
	case <-timer.C:
		w.mu.Lock()
		w.stalled = w.drained == drained
		w.mu.Unlock()
	}
	return len(line), nil
}

func (w *logWriter) drain() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(w.backlog) > 0 {
		line := w.backlog[0]
		w.backlog, w.bytes = w.backlog[1:], w.bytes-len(line)
		w.mu.Unlock()
		_, _ = w.to.Write(line) // there is nowhere to report it
		w.mu.Lock()
	}
	close(w.drained)
	w.backlog, w.drained, w.stalled = nil, nil, false
}
