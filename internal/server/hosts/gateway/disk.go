package gateway

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/replica/recordcache"
	"github.com/zeoraid/raidstorage/storage"
)

const defaultReadTimeout = 10 * time.Second

// disk bounds the reads of a local backend, which may be any kind of storage. After a timeout, no read
// starts until that one has returned. A disk lasts as long as its gateway, so that a new link does
// not try it again.
type disk struct {
	guard   *diskguard.Guard
	timeout time.Duration
	log     *slog.Logger
	warned  atomic.Bool // the last read found the disk hung
}

func (d *disk) hung() bool { return d.guard.Hung() }

// readDisk is [diskguard.Call] for d. It logs when the disk stops and starts responding.
func readDisk[T any](ctx context.Context, d *disk, read func() (T, error), discard func(T)) (T, error) {
	value, err := diskguard.Call(ctx, d.guard, d.timeout, read, discard)
	if _, hung := errors.AsType[*diskguard.HungError](err); hung && !d.warned.Swap(true) {
		d.log.Warn("local backend does not respond; reading from the leader", "timeout", d.timeout)
	} else if err == nil && d.warned.Swap(false) {
		d.log.Info("local backend responds again")
	}
	return value, err
}

// loadBefore loads a record that is in memory in the caller's goroutine, because starting another
// costs more than such a load.
func (r *replica) loadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	cached := &recordcache.Allowing{Context: ctx}
	rev, err := r.storage.LoadBefore(loadhint.Optional(cached), oid, before)
	if !errors.Is(err, loadhint.ErrWouldWait) || loadhint.IsOptional(ctx) {
		return rev, err
	}
	return readDisk(ctx, r.disk, func() (storage.Revision, error) {
		return r.storage.LoadBefore(cached, oid, before)
	}, nil)
}

func (r *replica) lastTID(ctx context.Context) (storage.TID, error) {
	return readDisk(ctx, r.disk, func() (storage.TID, error) { return r.storage.LastTID(ctx) }, nil)
}

func (r *replica) openBlob(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
	blob, err := readDisk(ctx, r.disk, func() (io.ReadCloser, error) {
		return storage.Forwarder{Inner: r.storage}.OpenBlob(ctx, oid, serial)
	}, func(late io.ReadCloser) { _ = late.Close() })
	if err != nil {
		return nil, err
	}
	return r.disk.guard.Reader(ctx, r.disk.timeout, blob), nil
}
