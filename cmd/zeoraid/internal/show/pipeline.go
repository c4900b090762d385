package show

import (
	"context"
	"errors"
	"runtime"
	"sync"

	"github.com/zeoraid/raidstorage/storage"
)

// These limits bound the memory of a scan.
const (
	batchRecords = 512
	batchBytes   = 256 << 10
	batchLoads   = 64      // they run concurrently, and so share a round trip
	maxWaiting   = 1 << 20 // output of a batch, which can be far larger than its records
	maxWorkers   = 6
)

// item is a record on its way to a line.
type item struct {
	oid  storage.OID
	tid  storage.TID
	data []byte

	before  storage.TID // if it is not 0, the pipeline loads the revision before it
	earlier storage.Revision
	err     error // why that revision is unreadable
}

// pipeline renders batches of items concurrently, and writes their lines in order.
type pipeline struct {
	*Printer
	render func(buf []byte, it *item) []byte
	total  int64 // for Progress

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
	return pl.start(ctx)
}

// close prints the remaining items, and waits for the workers. It must be called even after an error.
func (pl *pipeline) close(ctx context.Context) error {
	err := pl.start(ctx)
	<-pl.written
	if pl.writeErr != nil {
		return pl.writeErr
	}
	return err
}

// start gives the current batch to a worker.
func (pl *pipeline) start(ctx context.Context) error {
	batch := pl.batch
	pl.batch, pl.bytes, pl.loads = make([]item, 0, len(batch)), 0, 0
	if err := pl.loadEarlier(ctx, batch); err != nil {
		return err
	}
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
	for i := range batch {
		if it := &batch[i]; it.before != 0 {
			loads.Go(func() { it.earlier, it.err = pl.load(ctx, it.oid, it.before) })
		}
	}
	loads.Wait()
	for i := range batch {
		if bad, ok := errors.AsType[*recordError](batch[i].err); ok {
			batch[i].err = bad.cause
		} else if batch[i].err != nil {
			return batch[i].err
		}
	}
	return ctx.Err()
}

// work renders a batch, and writes it once the previous one is written. It returns buf for reuse.
func (pl *pipeline) work(buf []byte, batch []item, previous <-chan struct{}) []byte {
	flush := func() {
		<-previous
		if pl.writeErr == nil {
			if pl.writeErr = pl.write(buf); pl.writeErr != nil {
				close(pl.broken)
			}
		}
		buf = buf[:0]
	}
	for i := range batch {
		if buf = pl.render(buf, &batch[i]); len(buf) > maxWaiting {
			flush()
		}
	}
	flush()
	return buf
}
