package verify

import (
	"context"
	"runtime"

	"github.com/zeoraid/raidstorage/storage"
)

// graphFeed carries copies of records from the goroutine that hashes a log to the one that owns the graph.
// Finding their references takes as long as all other work on that log. The copies also keep a call that was
// abandoned away from the graph.
type graphFeed struct {
	full, free chan *recordChunk // each has room for all chunks
	filling    *recordChunk      // used by the sender
}

const (
	feedChunks     = 4
	feedChunkBytes = 64 << 10
)

type recordChunk struct {
	oids []storage.OID
	ends []int // of each record in data
	data []byte
}

func newGraphFeed() *graphFeed {
	f := &graphFeed{full: make(chan *recordChunk, feedChunks), free: make(chan *recordChunk, feedChunks)}
	for range feedChunks {
		f.free <- new(recordChunk)
	}
	return f
}

// add sends a record. It may drop it once ctx is done.
func (f *graphFeed) add(ctx context.Context, oid storage.OID, data []byte) {
	if f.filling == nil {
		select {
		case f.filling = <-f.free:
		case <-ctx.Done():
			return
		}
	}
	c := f.filling
	c.data = append(c.data, data...)
	c.oids, c.ends = append(c.oids, oid), append(c.ends, len(c.data))
	if len(c.data)+len(c.oids)*recordOverhead >= feedChunkBytes {
		f.flush()
	}
}

func (f *graphFeed) flush() {
	if f.filling != nil {
		f.full <- f.filling
		f.filling = nil
	}
}

// receive passes the records to visit until sent is closed.
func (f *graphFeed) receive(sent <-chan struct{}, visit func(storage.OID, []byte)) {
	for {
		select {
		case c := <-f.full:
			f.free <- c.drain(visit)
			runtime.Gosched() // or sender and receiver pass the processor to each other, ahead of loads and commits
		case <-sent:
			for range len(f.full) {
				f.free <- (<-f.full).drain(visit)
			}
			return
		}
	}
}

// drain passes the records to visit, and returns an empty chunk.
func (c *recordChunk) drain(visit func(storage.OID, []byte)) *recordChunk {
	start := 0
	for i, end := range c.ends {
		var data []byte // nil for a deletion
		if end > start {
			data = c.data[start:end]
		}
		visit(c.oids[i], data)
		start = end
	}
	if cap(c.data) > 4*feedChunkBytes { // it held a large record
		return new(recordChunk)
	}
	c.oids, c.ends, c.data = c.oids[:0], c.ends[:0], c.data[:0]
	return c
}
