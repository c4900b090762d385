package staging

import (
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/blobdir"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// blobWorkers is how many lookups or syncs wait for the disk at a time.
const blobWorkers = 16

// Gaps are the blobs that a directory lacks. The value is true if a source has recorded the blob as lost.
type Gaps map[compare.BlobID]bool

// Find adds the blobs of records that dir lacks. It costs one stat for each blob, and reads none. dir may be
// empty, which only consumes the records.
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
		if dir == "" || !isBlob && !pickleref.MayBeEncodedBlob(rec.Data) {
			continue
		}
		id := compare.BlobID{OID: rec.OID, TID: rec.TID}
		group.Go(func() error {
			path := filepath.Join(dir, blobdir.File(layout, id.OID, id.TID))
			_, err := os.Stat(path)
			if !errors.Is(err, fs.ErrNotExist) {
				return err
			}
			if isBlob || exists(filepath.Dir(path)) { // an encoded record hides its class, but only a blob has a directory
				mu.Lock()
				defer mu.Unlock()
				g[id] = false
			}
			return nil
		})
	}
	return group.Wait()
}

// Fill copies the blobs that donor has into dir, durably, and removes them from g. It reads the log of donor
// once. A server may be using dir, because the files appear atomically, and replace none. recordsLosses means
// that donor is an archive, which reports a blob as not found only if it was lost before it could be archived.
func (g Gaps) Fill(ctx context.Context, dir string, donor storage.Storage, recordsLosses bool) error {
	layout, _, err := blobdir.LayoutOf(dir)
	info, statErr := os.Stat(dir)
	if err = cmp.Or(err, statErr); err != nil {
		return err
	}
	w := &blobWriter{dir: dir, layout: layout, mode: info.Mode().Perm(), parents: make(map[string]bool)}
	w.syncs.SetLimit(blobWorkers)
	from, through := storage.MaxTID, storage.TID(0)
	for id := range g {
		from, through = min(from, id.TID), max(through, id.TID)
	}
	var failed error // the first
	for rec, err := range Records(donor.Iterate(ctx, from, through)) {
		id := compare.BlobID{OID: rec.OID, TID: rec.TID}
		if _, wanted := g[id]; err == nil && wanted && rec.OpenBlob != nil {
			err = w.write(ctx, rec)
			if errtype.Is[*storage.NotFoundError](err) {
				g[id] = g[id] || recordsLosses
				continue
			}
		}
		if failed = cmp.Or(failed, err); ctx.Err() != nil || IsFull(err) {
			failed = cmp.Or(ctx.Err(), err)
			break
		}
	}
	if err := w.finish(); err != nil {
		return err
	}
	for _, id := range w.written {
		delete(g, id)
	}
	return failed
}

type fullError struct{ error }

func (e fullError) Unwrap() error { return e.error }

// IsFull reports whether [Gaps.Fill] has stopped to leave space for the server.
func IsFull(err error) bool { return errtype.Is[fullError](err) }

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

// blobWriter adds files to a blob directory.
type blobWriter struct {
	dir, layout string
	mode        fs.FileMode // of dir
	syncs       errgroup.Group
	parents     map[string]bool // the directories that may be new, above those of the objects
	written     []compare.BlobID
}

func (w *blobWriter) write(ctx context.Context, rec storage.Record) error {
	blob, err := rec.OpenBlob(ctx)
	if err != nil {
		return err
	}
	defer blob.Close()
	name, temp := blobdir.File(w.layout, rec.OID, rec.TID), filepath.Join(w.dir, "tmp")
	path := filepath.Join(w.dir, name)
	if err := cmp.Or(os.MkdirAll(temp, w.mode), os.MkdirAll(filepath.Dir(path), w.mode)); err != nil {
		return err
	}
	f, err := os.CreateTemp(temp, "restore-*.tmp")
	if err != nil {
		return err
	}
	if _, err = io.Copy(f, blob); err == nil {
		err = f.Chmod(w.mode & 0o444)
	}
	if full := diskSpace(osfile.DiskSpace).require(w.dir, 0); full != nil {
		err = fullError{full}
	}
	if err != nil {
		return errors.Join(err, f.Close(), os.Remove(f.Name()))
	}
	for dir := filepath.Dir(filepath.Dir(name)); !w.parents[dir]; dir = filepath.Dir(dir) {
		w.parents[dir] = true
	}
	w.written = append(w.written, compare.BlobID{OID: rec.OID, TID: rec.TID})
	w.syncs.Go(func() error {
		if err := errors.Join(f.Sync(), f.Close()); err != nil || exists(path) {
			return errors.Join(err, os.Remove(f.Name()))
		}
		return cmp.Or(os.Rename(f.Name(), path), osfile.SyncParent(path))
	})
	return nil
}

func (w *blobWriter) finish() error {
	err := w.syncs.Wait()
	for dir := range w.parents {
		err = cmp.Or(err, osfile.SyncParent(filepath.Join(w.dir, dir, blobdir.Marker)))
	}
	return err
}
