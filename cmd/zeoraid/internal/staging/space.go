package staging

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/location"
	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/transfer"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/mirror/logcopy"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// Staging leaves a twentieth of each disk to the server, up to maxReserve.
const (
	maxReserve    = 1 << 30
	spaceInterval = 20 * time.Millisecond
	spaceHint     = "free space or enlarge the file system, and repeat the command; the backend is unchanged"
)

// diskSpace is osfile.DiskSpace. Tests replace it.
type diskSpace func(path string) (free, total int64, err error)

// require refuses to write need more bytes to dir, unless that leaves the reserve.
func (space diskSpace) require(dir string, need int64) error {
	free, total, err := space(dir)
	reserve := min(total/20, maxReserve)
	switch {
	case dir == "" || err != nil || total == 0 || free >= need+reserve:
		return nil
	case need == 0:
		return location.Refuse(spaceHint, "the restored data does not fit into %s: %s are free, and %s must remain for the server",
			dir, plaintext.Size(free), plaintext.Size(reserve))
	}
	return location.Refuse(spaceHint, "the restored data needs about %s in %s: %s are free, and %s must remain for the server",
		plaintext.Size(need), dir, plaintext.Size(free), plaintext.Size(reserve))
}

// copy runs job. Only the copy shows which blobs take space, and the server keeps writing, so copy also
// watches the disks. If one runs low, it removes what it has staged.
func (b Backend) copy(ctx context.Context, job transfer.Job, source storage.Storage, space diskSpace, resume bool) (none transfer.Result, _ error) {
	if !resume {
		if err := b.reset(); err != nil {
			return none, err
		}
	}
	if err := b.checkSpace(ctx, job, source, space); err != nil {
		return none, err
	}
	ctx, cancel := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	var full error
	watcher.Go(func() {
		defer cancel()
		for full == nil && backoff.Sleep(ctx, spaceInterval) == nil {
			full = cmp.Or(space.require(b.dir(), 0), space.require(b.blobs(), 0))
		}
	})
	result, err := transfer.Run(ctx, job)
	cancel()
	if watcher.Wait(); full != nil || osfile.IsFull(err) {
		return none, errors.Join(cmp.Or(full, err), b.clear())
	}
	return result, err
}

// checkSpace refuses a job that is known not to fit.
func (b Backend) checkSpace(ctx context.Context, job transfer.Job, source storage.Storage, space diskSpace) error {
	if err := space.require(b.blobs(), 0); err != nil {
		return err
	}
	staged := sizeOf(b.file() + placement.PartialSuffix)
	fits := func(size int64) error { return space.require(b.dir(), max(0, size-staged)) }
	if sizer, err := storage.Can[storage.Sizer](source); err == nil {
		if _, size, err := sizer.Size(ctx); err == nil && fits(size) == nil {
			return nil
		}
	}
	size, err := logSize(ctx, source, 0, job.At.Last())
	return cmp.Or(err, fits(size))
}

// CheckCut refuses to cut log, the backend's, after the transaction end, unless the rest can be saved beside it.
func (b Backend) CheckCut(ctx context.Context, log storage.Storage, end storage.TID) error {
	dir := filepath.Dir(b.Path)
	size, err := logSize(ctx, log, end+1, storage.MaxTID)
	if free, total, unknown := osfile.DiskSpace(dir); err == nil && unknown == nil && total > 0 && free < size {
		err = location.Refuse(spaceHint, "saving the discarded transactions needs about %s in %s: %s are free", plaintext.Size(size), dir, plaintext.Size(free))
	}
	return err
}

// logSize estimates the size of a range of the log of source.
func logSize(ctx context.Context, source storage.Storage, from, through storage.TID) (size int64, _ error) {
	if a, ok := source.(*location.Archived); ok {
		for info, err := range a.Point.Metadata(ctx, from, through) {
			if err != nil {
				return 0, err
			}
			size += info.Size
		}
		return size, nil
	}
	for txn, err := range source.Iterate(loadhint.IgnoreBlobs(ctx), from, through) {
		if err != nil {
			return 0, err
		}
		size += logcopy.MetaWeight(txn.Meta)
		for rec, err := range txn.Records {
			if err != nil {
				return 0, err
			}
			size += logcopy.RecordWeight(len(rec.Data), rec.DataTID)
		}
	}
	return size, nil
}
