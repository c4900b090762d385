package staging

import (
	"cmp"
	"errors"
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// blobWorkers is how many lookups wait for the disk at a time.
const blobWorkers = 16

// Gaps are the blobs of which a directory has no intact file.
type Gaps map[compare.BlobID]Gap

// Gap is the reason why a blob is among the [Gaps].
type Gap int

// The kinds of gaps.
const (
	Missing       Gap = iota
	NeverArchived     // missing, and an archive has recorded it as lost
	Damaged
)

// Find adds to g each blob of records that dir lacks. It costs one stat for each blob, and reads no blob. If dir is "",
// Find only consumes the records.
func (g Gaps) Find(dir string, records iter.Seq2[storage.Record, error]) error {
	layout, _, err := blobdir.LayoutOf(dir)
	if dir != "" && err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	var mu sync.Mutex
	var group errgroup.Group
	group.SetLimit(blobWorkers)
	for rec, err := range records {
		if err != nil {
			return cmp.Or(err, group.Wait())
		}
		isBlob := pickleref.IsBlob(rec.Data)
		if dir == "" {
			continue
		}
		if !isBlob && !pickleref.MayBeEncodedBlob(rec.Data) {
			continue
		}
		id := compare.BlobID{OID: rec.OID, TID: rec.TID}
		group.Go(func() error {
			path := filepath.Join(dir, blobdir.File(layout, id.OID, id.TID))
			_, err := os.Stat(path)
			if !errors.Is(err, fs.ErrNotExist) {
				return err
			}
			if isBlob || osfile.Exists(filepath.Dir(path)) { // an encoded record hides its class, but only a blob has a directory
				mu.Lock()
				defer mu.Unlock()
				g[id] = Missing
			}
			return nil
		})
	}
	return group.Wait()
}

// Records yields the records of transactions, up to the first error.
func Records(transactions iter.Seq2[*storage.Transaction, error]) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		for txn, err := range transactions {
			if err != nil {
				yield(storage.Record{}, err)
				return
			}
			for rec, err := range txn.Records {
				if !yield(rec, err) || err != nil {
					return
				}
			}
		}
	}
}
