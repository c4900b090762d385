package logcopy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/replica/blobshape"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/storage"
)

// blobReplacers is how many blobs are copied at a time.
const blobReplacers = 4

// BlobKeeper is a storage whose blobs can be compared, read and replaced.
type BlobKeeper interface {
	sumkeeper.Keeper
	storage.BlobLoader
	storage.Mender
}

// Leftovers receives the blobs that [ReplaceBlobs] leaves as they are. It may call the functions concurrently.
type Leftovers struct {
	Missing func(compare.BlobID)                       // the target lacks it, and the source cannot supply it
	Cut     func(compare.BlobID, blobshape.Difference) // the source has only the beginning of the target's
}

// Replaced is the result of [ReplaceBlobs].
type Replaced struct {
	Added      int64  // blobs that the target lacked
	Changed    int64  // blobs that it had with other contents
	KeptIn     string // the directory with the old files of those
	SomeDiffer bool   // a blob with other contents is left
}

// ReplaceBlobs gives target each intact blob of source up to through that it lacks, or has with other contents, unless
// that would cut it. The result is also valid with an error.
func ReplaceBlobs(ctx context.Context, target, source BlobKeeper, through storage.TID, left Leftovers) (Replaced, error) {
	w := blobReplacement{source: source, target: target, leftovers: left}
	group, failed := errgroup.WithContext(ctx)
	group.SetLimit(blobReplacers)
	err := compare.Blobs(ctx, source, target, through, func(id compare.BlobID, match compare.BlobMatch) error {
		if match != compare.BlobEqual {
			group.Go(func() error { return w.replace(ctx, id, match) })
		}
		return failed.Err()
	})
	err = cmp.Or(group.Wait(), err)
	w.result.SomeDiffer = w.left.Load()
	return w.result, err
}

// blobReplacement copies single blobs between two backends.
type blobReplacement struct {
	source, target BlobKeeper
	leftovers      Leftovers
	placing        sync.Mutex  // a backend refuses concurrent repairs
	result         Replaced    // guarded by placing
	left           atomic.Bool // a blob still differs
}

func (w *blobReplacement) replace(ctx context.Context, id compare.BlobID, match compare.BlobMatch) error {
	switch err := w.copy(ctx, id); {
	case err == nil:
	case errtype.Is[*storage.NotFoundError](err): // one of the logs has no record for it
	case errors.Is(err, errWouldCut):
		w.left.Store(true)
	case !IsFaultOfBlob(err):
		return fmt.Errorf("replace blob of object %v, transaction %v: %w", id.OID, id.TID, err)
	case match == compare.BlobAbsent:
		w.leftovers.Missing(id)
	default:
		w.left.Store(true)
	}
	return nil
}

func (w *blobReplacement) copy(ctx context.Context, id compare.BlobID) error {
	sum, err := SumBlob(heal.ForCopy(ctx), w.source, id) // which fails for a damaged blob
	if err != nil {
		return err
	}
	stamp, err := w.target.BlobStamp(ctx, id.OID, id.TID)
	if err != nil {
		return err
	}
	if stamp != "" {
		if err := w.checkNotCut(ctx, id, sum.Size, stamp); err != nil {
			return err
		}
	}
	blob, err := w.source.OpenBlob(ctx, id.OID, id.TID)
	if err != nil {
		return err
	}
	defer blob.Close()
	staged, err := w.target.StageBlob(ctx, id.OID, id.TID, sum, blob)
	if err != nil {
		return err
	}
	defer staged.Discard()
	w.placing.Lock()
	defer w.placing.Unlock()
	kept, err := staged.Place(ctx, stamp)
	switch {
	case err != nil:
	case stamp == "":
		w.result.Added++
	default:
		w.result.Changed++
		w.result.KeptIn = filepath.Dir(kept)
	}
	return err
}

var errWouldCut = errors.New("the source has only the beginning of the blob")

// checkNotCut returns errWouldCut if the source's blob, which has size bytes, is a cut form of an intact one on the target.
func (w *blobReplacement) checkNotCut(ctx context.Context, id compare.BlobID, size int64, stamp string) error {
	own, isKnown := blobshape.SizeIn(stamp)
	if isKnown && own <= size {
		return nil
	}
	shape, err := blobshape.Compare(
		func() (io.ReadCloser, error) {
			return w.target.OpenBlob(heal.WithMode(ctx, heal.Strict), id.OID, id.TID)
		},
		func() (io.ReadCloser, error) { return w.source.OpenBlob(ctx, id.OID, id.TID) })
	switch {
	case errtype.Is[*storage.CorruptError](err), heal.IsConfined(err): // the target's is damaged; the source's was just read
		return nil
	case err != nil || blobshape.Replaces(shape, blobshape.Backend):
		return err
	}
	w.leftovers.Cut(id, blobshape.Difference{Shape: shape, Known: own, Size: size})
	return errWouldCut
}

// SumBlob reads a blob of s, and returns its sum.
func SumBlob(ctx context.Context, s storage.BlobLoader, id compare.BlobID) (storage.BlobSum, error) {
	blob, err := s.OpenBlob(ctx, id.OID, id.TID)
	if err != nil {
		return storage.BlobSum{}, err
	}
	defer blob.Close()
	return storage.SumBlob(ctx, blob)
}

// IsFaultOfBlob reports whether err concerns one file, which its backend has reported.
func IsFaultOfBlob(err error) bool { return heal.DamageOf(err) != nil || heal.IsConfined(err) }
