package restore

// An interrupted backup can cut a blob short, and only a backend's longer file shows that. A restore sets aside the blobs
// of the backend that it writes to, and a full resync sets aside the blobs of the other backends, so the restore compares
// the files first. This finds what a blobChooser cannot decide, as when the backends have no sums either.

import (
	"context"
	"fmt"
	"io"
	"os"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/replica/blobshape"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
)

// warnOfCutBlobs warns of the blobs in the directory staged that are only the beginning of a local backend's file. It
// names the first, and counts them all. It reads a blob only if the staged file is the shorter one, and ignores what it
// cannot read.
func (m *Mirror) warnOfCutBlobs(ctx context.Context, staged string, warn func(string)) {
	var dirs []string
	for _, s := range filter(m.Sources, (*Source).hasLocalBlobs) {
		dirs = append(dirs, s.place.BlobDir)
	}
	policy := deadline.Abandoning(examine.Timeout)
	policy.SinceProgress = true
	cut, _ := deadline.Call(ctx, policy, func(ctx context.Context) (cut cutBlobs, _ error) {
		blobdir.Walk(staged, func(name blobdir.Name) bool {
			deadline.Report(ctx)
			cut.examine(ctx, name, staged, dirs)
			return ctx.Err() == nil
		})
		return cut, nil
	})
	if cut.count > 0 {
		warn(fmt.Sprintf("mirror %s: in %v, %d of the blobs may be incomplete: %s; "+
			"a backend that gives up its longer file keeps it with its saved history, so keep that until you have checked them",
			m.Name, m.Chosen, cut.count, cut.first))
	}
}

// hasLocalBlobs reports whether s is a backend whose blob directory this machine can read.
func (s *Source) hasLocalBlobs() bool {
	return s.Kind == Backend && s.Host == "" && s.Unwritable != diskHangs && s.place.BlobDir != ""
}

type cutBlobs struct {
	count int
	first string
}

// examine counts a blob of staged if it is a cut form of its file in one of dirs.
func (c *cutBlobs) examine(ctx context.Context, name blobdir.Name, staged string, dirs []string) {
	opener := func(path string) blobshape.Opener {
		return func() (io.ReadCloser, error) {
			f, err := os.Open(path)
			if err != nil {
				return nil, err
			}
			return readers.WithCloser(deadline.Reader(ctx, f), f), nil
		}
	}
	restored, info := blobdir.Find([]string{staged}, name.OID, name.TID)
	for _, dir := range dirs {
		own, ownInfo := blobdir.Find([]string{dir}, name.OID, name.TID)
		if info == nil || ownInfo == nil || ownInfo.Size() <= info.Size() {
			continue
		}
		if shape, _ := blobshape.Compare(opener(own), opener(restored)); shape == blobshape.Cut {
			c.count++
			if c.count == 1 {
				d := blobshape.Difference{Shape: shape, Known: ownInfo.Size(), Size: info.Size()}
				c.first = fmt.Sprintf("the blob of object %v, transaction %v %v, which %s has", name.OID, name.TID, d, own)
			}
			return
		}
	}
}
