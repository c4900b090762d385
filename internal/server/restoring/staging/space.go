package staging

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/server/restoring/transfer"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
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

func reserve(total int64) int64 { return min(total/20, maxReserve) }

// require refuses to write need more bytes to dir, unless that leaves the reserve.
func (space diskSpace) require(dir string, need int64) error {
	free, total, err := space(dir)
	reserved := reserve(total)
	isSpaceUnknown := dir == "" || err != nil || total == 0
	switch {
	case isSpaceUnknown || free >= need+reserved:
		return nil
	case need == 0:
		return location.Refuse(spaceHint, "the restored data does not fit into %s: %s are free, and %s must remain for the server",
			dir, plaintext.Size(free), plaintext.Size(reserved))
	}
	return location.Refuse(spaceHint, "the restored data needs about %s in %s: %s are free, and %s must remain for the server",
		plaintext.Size(need), dir, plaintext.Size(free), plaintext.Size(reserved))
}

// RenameCommand returns the command that makes saved the data file without a copy, or "" unless the data file is
// missing from a directory on the same disk.
func (b Backend) RenameCommand(saved string) string {
	path := b.resolvedPath()
	file, fileErr := os.Stat(saved)
	dir, dirErr := os.Stat(filepath.Dir(path))
	isSameDisk := fileErr == nil && dirErr == nil && osfile.SameDevice(file, dir)
	if osfile.MayExist(path) || !isSameDisk {
		return ""
	}
	return cmdline.Other("mv", "-n", cmdline.Path(saved), cmdline.Path(path))
}

// copy runs job, and watches the free space meanwhile: only the copy shows which blobs take space, and the server keeps
// writing. If a disk runs low, copy removes what it has staged.
func (b Backend) copy(ctx context.Context, job transfer.Job, source storage.Storage, space diskSpace, resume bool) (transfer.Result, error) {
	if !resume {
		if err := b.reset(); err != nil {
			return transfer.Result{}, err
		}
	}
	if err := b.checkSpace(ctx, job, source, space); err != nil {
		return transfer.Result{}, err
	}
	ctx, cancel := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	var full error
	watcher.Go(func() {
		defer cancel()
		for full == nil && backoff.Sleep(ctx, spaceInterval) == nil {
			full = cmp.Or(space.require(b.stagingDir(), 0), space.require(b.stagedBlobDir(), 0))
		}
	})
	result, err := transfer.Run(ctx, job)
	cancel()
	watcher.Wait()
	if full != nil || osfile.IsFull(err) {
		return transfer.Result{}, errors.Join(cmp.Or(full, err), b.clear())
	}
	return result, err
}

// checkSpace refuses a job that is known not to fit.
func (b Backend) checkSpace(ctx context.Context, job transfer.Job, source storage.Storage, space diskSpace) error {
	if err := space.require(b.stagedBlobDir(), 0); err != nil {
		return err
	}
	staged := sizeOf(b.stagedLog() + placement.PartialSuffix)
	fits := func(size int64) error { return space.require(b.stagingDir(), max(0, size-staged)) }
	if sizer, err := storage.Can[storage.Sizer](source); err == nil {
		if _, size, err := sizer.Size(ctx); err == nil && fits(size) == nil {
			return nil
		}
	}
	size, err := logSize(ctx, source, 0, job.At.Last())
	return cmp.Or(err, fits(size))
}

// logSize estimates the size of a range of the log of source.
func logSize(ctx context.Context, source storage.Storage, from, through storage.TID) (size int64, _ error) {
	err := weigh(loadhint.IgnoreBlobs(ctx), source, from, through, func(_ storage.TID, bytes int64, _ map[storage.OID]int64) { size += bytes })
	return size, err
}

// weigh calls visit for each transaction of a range, with its approximate size in a Data.fs and the sizes of its blobs. It
// reads no blob, so it knows only the sizes of blobs that are files or archived.
func weigh(ctx context.Context, source storage.Storage, from, through storage.TID, visit func(tid storage.TID, bytes int64, blobs map[storage.OID]int64)) error {
	if a, ok := source.(*location.Archived); ok {
		for info, err := range a.Point.Metadata(ctx, from, through) {
			if err != nil {
				return err
			}
			storage.StillOpening(ctx)
			visit(info.TID, info.Size, info.BlobSizes)
		}
		return nil
	}
	blobs := make(map[storage.OID]int64)
	for txn, err := range source.Iterate(ctx, from, through) {
		if err != nil {
			return err
		}
		size := logcopy.MetaWeight(txn.Meta)
		for rec, err := range txn.Records {
			if err != nil {
				return err
			}
			storage.StillOpening(ctx)
			size += logcopy.RecordWeight(len(rec.Data), rec.DataTID)
			if rec.OpenBlob != nil && !loadhint.IgnoresBlobs(ctx) {
				blobs[rec.OID] = blobSize(ctx, rec)
			}
		}
		visit(txn.TID, size, blobs)
		clear(blobs)
	}
	return nil
}

// blobSize returns the size of the blob file of rec, or 0.
func blobSize(ctx context.Context, rec storage.Record) int64 {
	blob, err := rec.OpenBlob(heal.WithMode(ctx, heal.Unchecked)) // a check would read it
	if err != nil {
		return 0
	}
	defer blob.Close()
	if f, ok := blob.(*os.File); ok {
		if info, err := f.Stat(); err == nil {
			return info.Size()
		}
	}
	return 0
}
