package gateway

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/loadhint"
	"github.com/zeoraid/raidstorage/internal/pausetimer"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	defaultReadTimeout = 10 * time.Second
	// maxDiskReads limits the reads that wait for one local backend. Each may occupy a thread.
	maxDiskReads = 256
)

var (
	errDiskBusy      = errors.New("the local backend has too many unanswered reads")
	errReadAbandoned = errors.New("the local backend has not answered within read-timeout")
)

// disk bounds the reads of a local backend. A read from a hung disk ignores its context, so it runs
// in a goroutine that the caller can abandon. No read starts until all abandoned ones have returned.
// A disk lasts as long as its gateway, so that a new link does not try it again.
type disk struct {
	timeout   time.Duration
	log       *slog.Logger
	running   atomic.Int32
	abandoned atomic.Int32 // of those that are running
}

func (d *disk) hung() bool { return d.abandoned.Load() > 0 }

// readDisk returns the result of read, errDiskBusy without calling it, or errReadAbandoned. In the last
// case, discard is called if read succeeds later. discard may be nil.
func readDisk[T any](d *disk, read func() (T, error), discard func(T)) (none T, _ error) {
	if d.running.Add(1) > maxDiskReads || d.hung() {
		d.running.Add(-1)
		return none, errDiskBusy
	}
	var value T
	var err error
	done, abandon := make(chan struct{}), make(chan struct{})
	go func() { // nothing can wait for it, because the disk may never answer
		defer d.running.Add(-1)
		value, err = read()
		select {
		case done <- struct{}{}:
		case <-abandon:
			if err == nil && discard != nil {
				discard(value)
			}
			if d.abandoned.Add(-1) == 0 {
				d.log.Info("local backend responds again")
			}
		}
	}()
	timer := pausetimer.NewTimer(d.timeout)
	defer timer.Stop()
	select {
	case <-done:
		return value, err
	case <-timer.C:
	}
	if d.abandoned.Add(1) == 1 {
		d.log.Warn("local backend does not respond; reading from the leader", "timeout", d.timeout)
	}
	close(abandon)
	return none, errReadAbandoned
}

// loadBefore loads a record that is in memory in the caller's goroutine, because starting another
// costs more than such a load.
func (r *replica) loadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	rev, err := r.storage.LoadBefore(loadhint.Optional(ctx), oid, before)
	if !errors.Is(err, loadhint.ErrWouldWait) || loadhint.IsOptional(ctx) {
		return rev, err
	}
	return readDisk(r.disk, func() (storage.Revision, error) {
		return r.storage.LoadBefore(loadhint.Abandonable(ctx), oid, before)
	}, nil)
}

func (r *replica) lastTID(ctx context.Context) (storage.TID, error) {
	return readDisk(r.disk, func() (storage.TID, error) { return r.storage.LastTID(ctx) }, nil)
}

func (r *replica) openBlob(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
	blob, err := readDisk(r.disk, func() (io.ReadCloser, error) {
		return storage.Forwarder{Inner: r.storage}.OpenBlob(ctx, oid, serial)
	}, func(late io.ReadCloser) { _ = late.Close() })
	if err != nil {
		return nil, err
	}
	return &diskBlob{disk: r.disk, blob: blob}, nil
}

// diskBlob bounds each read of a local blob.
type diskBlob struct {
	disk   *disk
	blob   io.ReadCloser // nil once an abandoned read owns it
	buffer []byte        // an abandoned read must not write to the caller's
}

func (b *diskBlob) Read(p []byte) (int, error) {
	if b.blob == nil {
		return 0, errReadAbandoned
	}
	if len(b.buffer) < len(p) {
		b.buffer = make([]byte, len(p))
	}
	blob, buffer := b.blob, b.buffer[:len(p)]
	var readErr error
	n, err := readDisk(b.disk, func() (n int, _ error) {
		n, readErr = blob.Read(buffer)
		return n, nil
	}, func(int) { _ = blob.Close() })
	if errors.Is(err, errReadAbandoned) {
		b.blob = nil
	}
	if err != nil {
		return 0, err
	}
	return copy(p, buffer[:n]), readErr
}

func (b *diskBlob) Close() error {
	if b.blob == nil {
		return nil
	}
	return b.blob.Close()
}
