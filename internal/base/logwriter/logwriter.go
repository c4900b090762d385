// Package logwriter keeps a destination of messages from stopping a server: a log file whose disk hangs, or
// a pipe or socket that is not being read.
package logwriter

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

// Writer writes messages synchronously, so that a crash loses none, until one takes longer than a second.
// It then queues them until the destination has caught up. Each message remains one call of Write. A Writer
// is safe for concurrent use.
type Writer struct {
	to io.Writer

	mu      sync.Mutex    // guards the fields below
	backlog [][]byte      // oldest first
	bytes   int           // the size of backlog
	drained chan struct{} // closed when backlog has been written; nil while no goroutine writes
	stalled bool          // a message has waited for logWait
}

// New returns a Writer for to, or to itself if it is one.
func New(to io.Writer) *Writer {
	if w, ok := to.(*Writer); ok {
		return w
	}
	return &Writer{to: to}
}

// Unwrap returns the destination of w if that is a [Writer], and otherwise w.
func Unwrap(w io.Writer) io.Writer { return New(w).to }

// Write implements io.Writer. It returns no error of the destination, which package slog would ignore.
func (w *Writer) Write(line []byte) (int, error) {
	w.mu.Lock()
	if w.bytes < maxLogBacklog {
		w.backlog, w.bytes = append(w.backlog, append([]byte(nil), line...)), w.bytes+len(line)
	}
	if w.drained == nil {
		w.drained = make(chan struct{})
		go w.drain() // nothing can wait for it, because the destination may never respond
	}
	stalled := w.stalled
	w.mu.Unlock()
	if !stalled {
		w.Flush()
	}
	return len(line), nil
}

// Flush waits for the queued messages, but no longer than a second.
func (w *Writer) Flush() {
	w.mu.Lock()
	drained := w.drained
	w.mu.Unlock()
	if drained == nil {
		return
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
}

func (w *Writer) drain() {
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
