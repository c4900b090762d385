package archive

import (
	"io"
	"sync"
)

const chunkBytes = 256 << 10

type chunk [chunkBytes]byte

// take returns a value from a pool of *T, or a new one.
func take[T any](pool *sync.Pool) *T {
	if v, ok := pool.Get().(*T); ok {
		return v
	}
	return new(T)
}

// backlog is a writer that passes its data to another writer in a goroutine of its own. It buffers
// up to one segment, so the caller can fill the next segment while this one is compressed.
type backlog struct {
	chunks  *sync.Pool // of *chunk
	current []byte
	queue   chan []byte // nil after close
	done    sync.WaitGroup
	err     error // of the other writer; valid after done
}

// newBacklog returns a backlog for w. The caller must close it.
func newBacklog(w io.Writer, chunks *sync.Pool) *backlog {
	queue := make(chan []byte, segmentBytes/chunkBytes)
	b := &backlog{chunks: chunks, queue: queue}
	b.done.Go(func() {
		for data := range queue {
			if b.err == nil {
				_, b.err = w.Write(data)
			}
			chunks.Put((*chunk)(data[:chunkBytes]))
		}
	})
	return b
}

// Write never fails; close returns the error of the other writer.
func (b *backlog) Write(p []byte) (int, error) {
	for rest := p; len(rest) > 0; {
		if b.current == nil {
			b.current = take[chunk](b.chunks)[:0]
		}
		n := min(len(rest), chunkBytes-len(b.current))
		if b.current, rest = append(b.current, rest[:n]...), rest[n:]; len(b.current) == chunkBytes {
			b.queue <- b.current
			b.current = nil
		}
	}
	return len(p), nil
}

// close waits until all data has been passed on. It may be called again, and on a nil backlog.
func (b *backlog) close() error {
	if b == nil {
		return nil
	}
	if b.queue != nil {
		if b.current != nil {
			b.queue <- b.current
		}
		close(b.queue)
		b.queue, b.current = nil, nil
	}
	b.done.Wait()
	return b.err
}
