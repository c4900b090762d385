//go:build long

package filestorage_test

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/storage"
)

// survive writes the directory's state after a power failure to to. It includes a random part of
// what is not durable.
func (d *blobDisk) survive(to string, random *rand.Rand) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.surviveIn(d.dir, to, random)
}

func (d *blobDisk) surviveIn(dir, to string, random *rand.Rand) error {
	if err := os.MkdirAll(to, 0o777); err != nil {
		return err
	}
	durable := d.names[dir]
	now := namesIn(dir)
	for _, name := range slices.Sorted(maps.Keys(now)) { // sorted, so that the result depends only on the seed
		info := now[name]
		at, known := durable[name]
		if (!known || !os.SameFile(at, info)) && random.IntN(2) == 0 {
			continue
		}
		from := filepath.Join(dir, name)
		if info.IsDir() {
			if err := d.surviveIn(from, filepath.Join(to, name), random); err != nil {
				return err
			}
			continue
		}
		content, err := os.ReadFile(from)
		if err != nil {
			return err
		}
		if !d.isComplete(info) {
			content = content[:random.IntN(len(content)+1)]
		}
		if err := os.WriteFile(filepath.Join(to, name), content, 0o666); err != nil {
			return err
		}
	}
	return nil
}

func (d *blobDisk) isComplete(info os.FileInfo) bool {
	for _, w := range d.whole {
		if os.SameFile(w, info) {
			return true
		}
	}
	return false
}

// blobContent returns random content whose completeness can be checked.
func blobContent(random *rand.Rand) string {
	body := strings.Repeat("x", random.IntN(10_000))
	return fmt.Sprintf("%d:%s", len(body), body)
}

// After a power failure at any moment, no transaction on the disk lacks a blob.
func TestNoPowerFailureLosesABlobOfATransaction(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(seeded.Seed(t), 0))
	dir, images, blobs := t.TempDir(), 0, 0
	disk := &blobDisk{}
	file := &powerDisk{random: random, acked: make(map[storage.TID]bool), images: 1}
	file.check = func(image []byte, _ map[storage.TID]bool) {
		if disk.dir == "" {
			return // the file is still being created
		}
		images++
		path := filepath.Join(dir, "crash", "Data.fs")
		if err := disk.survive(path+".blobs", random); err != nil {
			t.Error(err)
		}
		write(t, path, image)
		n, err := checkBlobs(path)
		if err != nil {
			t.Errorf("image %d: %v", images, err)
		}
		blobs += n
		if err := os.RemoveAll(filepath.Dir(path)); err != nil {
			t.Error(err)
		}
	}
	path := filepath.Join(dir, "Data.fs")
	s := openBlobs(t, path, filestorage.Options{}) // creates the file
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	var err error
	if file.durable, err = os.ReadFile(path); err != nil {
		t.Fatal(err)
	}
	s = disk.openOn(t, path, func(f filestorage.File) filestorage.File { file.File = f; return file })
	defer s.Close()
	serials := make(map[storage.OID]storage.TID)
	for i := range sized(20, 8) {
		if i%2 == 0 { // an image, whose directories have two new parents
			first := storage.OID(i+1)<<24 - imageBlobs/2
			if err := commitTaken(t.Context(), s, newBlobs(first, imageBlobs)); err != nil {
				t.Fatal(err)
			}
		}
		oid := storage.OID(random.IntN(4) << (8 * random.IntN(3))) // so that parent directories are created too
		content := strings.NewReader(blobContent(random))
		last := commit(t, s, storage.Meta{Deferred: random.IntN(2) == 0}, func(txn storage.Txn) error {
			return storage.StoreBlob(t.Context(), txn, oid, serials[oid], []byte(blobRecord), content)
		})
		serials[oid] = last
		switch random.IntN(4) {
		case 0:
			serials[oid] = undoTxn(t, s, last)
		case 1:
			txn := begin(t, s, storage.Meta{})
			err := storage.StoreBlob(t.Context(), txn, oid, last, []byte(blobRecord), strings.NewReader("-1:aborted"))
			if err == nil {
				_, err = txn.Vote(t.Context())
			}
			if err := errors.Join(err, txn.Abort(t.Context())); err != nil {
				t.Fatal(err)
			}
		}
	}
	if t.Logf("%d images, %d blobs", images, blobs); blobs < images {
		t.Errorf("%d images held %d blobs", images, blobs)
	}
}

// Each fsync of a blob or directory fails in turn. The transaction must not commit, and earlier
// ones must remain. If the cause was lack of space, the next transaction may succeed. A deferred
// transaction has finished before its directories are synced, so Flush reports their failure.
func TestNoFailedSyncCommitsABlob(t *testing.T) {
	t.Parallel()
	for i, cause := range []error{syscall.EIO, syscall.ENOSPC, syscall.EIO, syscall.ENOSPC} {
		meta := storage.Meta{Deferred: i >= 2} // its blob is fsynced in the background
		for n := 1; ; n++ {
			path := filepath.Join(t.TempDir(), "Data.fs")
			disk := &blobDisk{err: cause}
			s := disk.openOn(t, path, func(f filestorage.File) filestorage.File { return f })
			before := putBlob(t, s, 1, "3:one")
			disk.failAt = disk.syncs + n
			err := commitBlob(t.Context(), s, meta, 2)
			if err == nil && meta.Deferred {
				if err := s.Flush(t.Context()); err != nil {
					wantErr[*storage.ReadOnlyError](t, err)
					_ = s.Close() // it has failed
					if blobs, err := checkBlobs(path); blobs != 1 || err != nil {
						t.Errorf("sync %d: %d blobs remain, want only the earlier one: %v", n, blobs, err)
					}
					continue
				}
			}
			if err == nil {
				if disk.syncs >= disk.failAt {
					t.Errorf("sync %d: its failure was not reported", n)
				}
				if n < 4 {
					t.Errorf("only %d syncs", n-1)
				}
				break
			}
			if !errors.Is(err, cause) {
				t.Errorf("sync %d: %v, want %v", n, err, cause)
			}
			if err := commitBlob(t.Context(), s, meta, 3); err != nil {
				refused := wantErr[*storage.ReadOnlyError](t, err)
				if errors.Is(cause, syscall.ENOSPC) {
					t.Errorf("sync %d: a full disk made the storage read-only: %v", n, refused)
				}
			}
			wantBlob(t, s, 1, before, "3:one")
			if err := s.Close(); err != nil && !errors.Is(cause, syscall.EIO) {
				t.Error(err)
			}
			if _, err := checkBlobs(path); err != nil {
				t.Errorf("sync %d: %v", n, err)
			}
			if _, err := os.Stat(filepath.Join(disk.dir, filepath.Dir(bushyPath(2, before)))); err == nil {
				if left := namesIn(filepath.Join(disk.dir, filepath.Dir(bushyPath(2, before)))); len(left) > 0 {
					t.Errorf("sync %d: a blob stays: %v", n, left)
				}
			} else if !errors.Is(err, fs.ErrNotExist) {
				t.Error(err)
			}
		}
	}
}
