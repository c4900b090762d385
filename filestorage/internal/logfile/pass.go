package logfile

import (
	"context"
	"io"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/turns"
)

const (
	// chunkSize is the size of a request. An append waits for the direct reads of its file that are in flight.
	chunkSize   = turns.Piece
	maxInFlight = 2
	// chunksAhead bounds the read-ahead, which keeps the disk busy between the steps of a verification.
	chunksAhead = 16
	// PassMemory is how far behind its newest read a [Pass] still has the bytes.
	PassMemory = 16 << 20
	// minSequentialRead is the size from which a read counts as part of a scan, rather than of a search.
	minSequentialRead = 32 << 10
)

// Pass reads a file past the page cache, for one verification (rule Q12). It does the two things for which a scan
// needs that cache: it reads ahead, and it keeps the latest bytes, because a transaction is read again to be compared
// or adopted. It is safe for concurrent use.
//
// Other jobs use a Pass while they take turns, because nothing limits the size of the kernel's read-ahead; see job.go.
type Pass struct {
	f *File
	// Sums, if it is set before the first read, receives the blocks that have none.
	Sums *Tentative

	mu      sync.Mutex // guards the fields below and the reading of a chunk's data; never held across I/O
	changed uint64     // File.changed when the chunks were requested
	chunks  map[int64]*chunk
	order   []*chunk // oldest first
	queue   []*chunk // for the read-ahead
	readers int      // its goroutines, for which the guard waits
}

// chunk is an aligned part of the file. Its data was committed when it was requested, and is therefore final.
type chunk struct {
	off     int64
	claimed atomic.Bool
	done    chan struct{} // closed once data is valid
	buf     *[]byte
	data    []byte // up to the first error
}

// NewPass returns a pass that has read nothing yet.
func (f *File) NewPass() *Pass { return &Pass{f: f, chunks: make(map[int64]*chunk)} }

// Scanner is [File.Scanner] through p.
func (p *Pass) Scanner(ctx context.Context) io.ReaderAt { return passReader{ctx, p} }

type passReader struct {
	ctx context.Context
	p   *Pass
}

func (r passReader) ReadAt(b []byte, off int64) (int, error) {
	return r.p.f.readChecked(r.ctx, r.p.read, b, off, 0)
}

// Adopt is [File.Adopt] through p.
func (p *Pass) Adopt(ctx context.Context, from, to int64) error {
	return p.f.adopt(ctx, p.read, from, to)
}

// Release frees the memory of p, and ends its read-ahead. p stays usable.
func (p *Pass) Release() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.shrinkLocked(0)
}

// shrinkLocked forgets all but the newest n chunks.
func (p *Pass) shrinkLocked(n int) {
	old := p.order[:max(0, len(p.order)-n)]
	for _, c := range old {
		delete(p.chunks, c.off)
		if c.isDone() { // an abandoned read keeps its buffer
			p.f.chunks.Put(c.buf)
		}
	}
	p.order = slices.Delete(p.order, 0, len(old))
	p.queue = slices.DeleteFunc(p.queue, func(c *chunk) bool { return p.chunks[c.off] != c })
}

// read implements access.
func (p *Pass) read(f *File, ctx context.Context, b []byte, off int64) (int, error) {
	return p.readFrom(ctx, f.uncached(), b, off)
}

// readFrom fills b from chunks. It gets those that it must wait for from source.
func (p *Pass) readFrom(ctx context.Context, source io.ReaderAt, b []byte, off int64) (n int, _ error) {
	f := p.f
	for n < len(b) {
		at := off + int64(n)
		c := p.request(at-at%chunkSize, len(b) >= minSequentialRead, f.Turns.Paces(ctx))
		if c == nil {
			break
		}
		if !c.isDone() {
			if err := f.inTurn(ctx, func() error { p.load(c, source); <-c.done; return nil }); err != nil {
				return n, err
			}
		}
		more := p.copyFrom(c, b[n:], at)
		n += more
		if more == 0 {
			break
		}
	}
	deadline.Report(ctx)
	if n == len(b) {
		return n, nil
	}
	err := f.Turns.Do(ctx, func() error {
		more, err := f.scanDisk(ctx, b[n:], off+int64(n)) // this also reports the error that has shortened a chunk
		n += more
		return err
	})
	return n, err
}

func (p *Pass) copyFrom(c *chunk, b []byte, off int64) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.chunks[c.off] != c {
		return 0
	}
	return copy(b, c.data[min(int(off-c.off), len(c.data)):])
}

// request returns the chunk at off, or nil. For a scan, it adds that chunk. Unless the scan is paced, it also reads as far
// ahead as the scan has come.
func (p *Pass) request(off int64, scans, paced bool) *chunk {
	changed := p.f.changed.Load()
	end, _ := p.f.Committed()
	p.mu.Lock()
	defer p.mu.Unlock()
	if changed != p.changed {
		p.shrinkLocked(0)
		p.changed = changed
	}
	for distance := int64(0); scans && distance <= chunksAhead*chunkSize && off+distance < end; distance += chunkSize {
		if distance > 0 && (paced || p.chunks[off-distance] == nil) {
			break
		}
		if at := off + distance; p.chunks[at] == nil {
			p.addLocked(at, min(chunkSize, end-at))
		}
	}
	for !paced && p.readers < min(maxInFlight, len(p.queue)) && p.f.log.disk.Try(p.readAhead) {
		p.readers++
	}
	return p.chunks[off]
}

func (p *Pass) addLocked(off, size int64) {
	p.shrinkLocked(PassMemory/chunkSize + chunksAhead)
	buf := p.f.chunkBuffer()
	c := &chunk{off: off, done: make(chan struct{}), buf: buf, data: (*buf)[:size]}
	p.chunks[off], p.order, p.queue = c, append(p.order, c), append(p.queue, c)
}

// chunkBuffer returns memory for a direct read, which the caller may put into f.chunks.
func (f *File) chunkBuffer() *[]byte {
	if buf, ok := f.chunks.Get(); ok {
		return buf
	}
	return new(osfile.AlignedBuffer(chunkSize))
}

// readAhead loads the queued chunks.
func (p *Pass) readAhead() {
	for {
		p.mu.Lock()
		if len(p.queue) == 0 {
			p.readers--
			p.mu.Unlock()
			return
		}
		c := p.queue[0]
		p.queue = slices.Delete(p.queue, 0, 1)
		p.mu.Unlock()
		p.load(c, p.f.uncached())
	}
}

// load reads c from source, unless another goroutine has begun to.
func (p *Pass) load(c *chunk, source io.ReaderAt) {
	if !c.claimed.Swap(true) {
		n, _ := source.ReadAt(c.data, c.off)
		c.data = c.data[:n]
		if end := c.off + int64(n); p.Sums != nil && p.f.FirstUncovered(c.off, end) < end {
			p.Sums.add(c.data, c.off)
		}
		close(c.done)
	}
}

func (c *chunk) isDone() bool {
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}
