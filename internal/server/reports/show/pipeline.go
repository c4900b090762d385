package show

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/server/reports/objpath"
	"github.com/zeoraid/raidstorage/storage"
)

// These limits bound the memory of a scan.
const (
	batchRecords = 512
	batchBytes   = 256 << 10
	batchLoads   = 64      // they run concurrently, and so share a round trip
	maxWaiting   = 1 << 20 // output of a batch, which can be far larger than its records
	maxWorkers   = 6
	localLoads   = 2       // concurrent loads without a round trip
	maxHeld      = 8 << 20 // the records of a batch, beyond which the next batch waits for it
	// A larger record or line is built only once all earlier lines are written, and so one at a time.
	smallRecord = 512 << 10
	smallLine   = 4 << 20
)

// item is a record on its way to a line.
type item struct {
	oid  storage.OID
	tid  storage.TID
	data []byte

	before  storage.TID // if it is not 0, the pipeline loads the revision before it
	earlier storage.Revision
	err     error // why that revision is unreadable
	path    string

	postponed bool // it was too large to be loaded together with others
	large     bool // it has failed within the limits for small lines
}

func (it *item) newLine(buf, transaction []byte) line {
	l := newLine(buf, it.oid, it.tid, transaction)
	l.small = !it.large
	return l
}

// finishItem is like finish, but discards a small line that has failed, so that the pipeline renders it again.
func (p *Printer) finishItem(l *line, it *item) []byte {
	if l.err != nil && l.small {
		it.large = true
		return l.buf[:l.start]
	}
	return p.finish(l)
}

// pipeline renders batches of items concurrently, and writes their lines in order.
type pipeline struct {
	*Printer
	render  func(buf []byte, it *item) []byte
	total   int64           // for Progress
	parents *objpath.Reader // if it is not nil, items get their paths

	batch        []item
	bytes, loads int
	started      int64         // the items that have been given to workers
	buffers      chan []byte   // one for each worker that may start
	written      chan struct{} // closed when all of those workers have ended
	broken       chan struct{} // closed when writeErr is set
	writeErr     error
}

func (p *Printer) newPipeline(render func([]byte, *item) []byte) *pipeline {
	pl := &pipeline{Printer: p, render: render, written: make(chan struct{}), broken: make(chan struct{})}
	close(pl.written)
	pl.buffers = make(chan []byte, min(runtime.GOMAXPROCS(0)+2, maxWorkers))
	for range cap(pl.buffers) {
		pl.buffers <- nil
	}
	return pl
}

func (pl *pipeline) add(ctx context.Context, it item) error {
	pl.batch = append(pl.batch, it)
	pl.bytes += len(it.data)
	if it.before != 0 {
		pl.loads++
	}
	if len(pl.batch) < batchRecords && pl.bytes < batchBytes && pl.loads < batchLoads {
		return nil
	}
	return pl.flush(ctx)
}

// close prints the remaining items, and waits for the workers. It must be called even after an error.
func (pl *pipeline) close(ctx context.Context) error {
	err := pl.flush(ctx)
	<-pl.written
	if pl.writeErr != nil {
		return pl.writeErr
	}
	return err
}

// flush gives the current batch to workers. After maxHeld bytes of records, it waits for them.
func (pl *pipeline) flush(ctx context.Context) error {
	batch := pl.batch
	pl.batch, pl.bytes, pl.loads = make([]item, 0, len(batch)), 0, 0
	if err := pl.loadEarlier(ctx, batch); err != nil {
		return err
	}
	first, held := 0, 0
	for i := range batch {
		it := &batch[i]
		if it.postponed {
			if err := pl.prepare(ctx, it, nil); err != nil {
				return err
			}
		}
		if held += len(it.data) + len(it.earlier.Data); held > maxHeld {
			if err := pl.start(batch[first : i+1]); err != nil {
				return err
			}
			<-pl.written
			clear(batch[first : i+1])
			first, held = i+1, 0
		}
	}
	return pl.start(batch[first:])
}

// start gives a batch to a worker.
func (pl *pipeline) start(batch []item) error {
	select {
	case <-pl.broken:
		return pl.writeErr
	case buf := <-pl.buffers:
		pl.started += int64(len(batch))
		previous, written, done := pl.written, make(chan struct{}), pl.started
		pl.written = written
		go func() {
			defer close(written)
			pl.buffers <- pl.work(buf, batch, previous)
			pl.Progress(done, pl.total)
		}()
		return nil
	}
}

func (pl *pipeline) loadEarlier(ctx context.Context, batch []item) error {
	var loads sync.WaitGroup
	var held atomic.Int64
	var failure atomic.Pointer[error]
	width := batchLoads
	if pl.Local {
		width = localLoads
	}
	queue := make(chan *item, batchLoads)
	for i := range batch {
		if batch[i].before != 0 {
			queue <- &batch[i]
		}
	}
	close(queue)
	for range min(width, len(queue)) {
		loads.Go(func() {
			for it := range queue {
				if err := pl.prepare(ctx, it, &held); err != nil {
					failure.CompareAndSwap(nil, &err)
				}
			}
		})
	}
	loads.Wait()
	if failure.Load() != nil {
		return *failure.Load()
	}
	return ctx.Err()
}

// prepare loads the earlier revision of it, and finds its path. Concurrent calls count their bytes in held, and
// postpone the items that are too large. held is nil for a call that runs alone.
func (pl *pipeline) prepare(ctx context.Context, it *item, held *atomic.Int64) error {
	alone := held == nil
	if it.postponed = !alone && held.Load() > maxHeld; it.postponed {
		return nil
	}
	if it.earlier.Data == nil {
		earlier, err := pl.load(ctx, it.oid, it.before)
		if bad, ok := errors.AsType[*objpath.RecordError](err); ok {
			it.err = bad.Cause
		} else if err != nil {
			return err
		}
		// A size is known only after the load. The revision that crosses the limit is kept.
		size := int64(len(earlier.Data))
		if it.postponed = !alone && held.Add(size)-size > maxHeld; it.postponed {
			return nil
		}
		it.earlier = earlier
	}
	return pl.locate(ctx, it, alone)
}

// work renders a batch, and writes it once the previous one is written. It returns buf for reuse.
func (pl *pipeline) work(buf []byte, batch []item, previous <-chan struct{}) []byte {
	write := func() {
		<-previous
		if pl.writeErr == nil {
			if pl.writeErr = pl.write(buf); pl.writeErr != nil {
				close(pl.broken)
			}
		}
		if buf = buf[:0]; cap(buf) > 2*smallLine {
			buf = nil
		}
	}
	for i := range batch {
		buf = pl.render(buf, &batch[i])
		if batch[i].large {
			<-previous
			buf = pl.render(buf, &batch[i])
		}
		if len(buf) > maxWaiting {
			write()
		}
	}
	write()
	return buf
}
