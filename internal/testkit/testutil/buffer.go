package testutil

import (
	"bytes"
	"sync"
)

// Buffer collects a log or the output of a process. It is safe for concurrent use, and its zero
// value is empty.
type Buffer struct {
	// Limit, if positive, is the size beyond which a write first discards the oldest Limit/2 bytes.
	Limit int

	mu   sync.Mutex // guards text
	text bytes.Buffer
}

// Write appends p. It never fails.
func (b *Buffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.Limit > 0 && b.text.Len() > b.Limit {
		b.text.Next(b.Limit / 2)
	}
	return b.text.Write(p)
}

// String returns the contents.
func (b *Buffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}
