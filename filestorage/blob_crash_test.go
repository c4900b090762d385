package filestorage_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// blobDisk tracks what in a blob directory is certain to survive a power failure: the contents of
// synced files, under the names that each directory had at its last fsync.
type blobDisk struct {
	mu     sync.Mutex
	dir    string
	whole  []os.FileInfo                     // files whose content is durable
	names  map[string]map[string]os.FileInfo // durable names, by directory
	syncs  int
	failAt int // the fsync that fails, counted from 1
	err    error
}

func (d *blobDisk) sync(f *os.File) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.syncs++; d.syncs == d.failAt {
		return d.err
	}
	info, err := f.Stat()
	if err != nil || !info.IsDir() {
		d.whole = append(d.whole, info)
		return err
	}
	d.names[f.Name()] = namesIn(f.Name())
	return nil
}

func namesIn(dir string) map[string]os.FileInfo {
	names := make(map[string]os.FileInfo)
	entries, _ := os.ReadDir(dir) // empty if the directory is gone
	for _, e := range entries {
		if info, err := e.Info(); err == nil {
			names[e.Name()] = info
		}
	}
	return names
}

// openOn opens a storage whose blobs are on d, and whose file is wrapped by wrap.
func (d *blobDisk) openOn(t *testing.T, path string, wrap func(filestorage.File) filestorage.File) *filestorage.Storage {
	t.Helper()
	d.dir, d.names = path+".blobs", make(map[string]map[string]os.FileInfo)
	s, err := filestorage.OpenWith(t.Context(), path, filestorage.Options{BlobDir: d.dir}, wrap)
	if err != nil {
		t.Fatal(err)
	}
	d.names[d.dir] = namesIn(d.dir)
	for _, info := range namesIn(d.dir) {
		d.whole = append(d.whole, info)
	}
	filestorage.SetBlobSync(s, d.sync)
	return s
}

// checkBlobs opens a storage after a crash, and checks that each blob record has its complete blob.
func checkBlobs(path string) (blobs int, err error) {
	ctx := context.Background()
	s, err := filestorage.Open(ctx, path, filestorage.Options{Durability: filestorage.NoSync, BlobDir: path + ".blobs"})
	if err != nil {
		return 0, err
	}
	defer s.Close()
	for txn, err := range s.Iterate(ctx, 0, storage.MaxTID) {
		if err != nil {
			return blobs, err
		}
		for rec, err := range txn.Records {
			if err != nil {
				return blobs, err
			}
			if rec.OpenBlob == nil {
				continue
			}
			content, err := readAll(rec.OpenBlob(ctx))
			length, body, _ := strings.Cut(content, ":")
			if err != nil || length != strconv.Itoa(len(body)) {
				return blobs, fmt.Errorf("the blob of %v at %v: %.20q, %w", rec.OID, rec.TID, content, err)
			}
			blobs++
		}
	}
	return blobs, nil
}

func commitBlob(ctx context.Context, s *filestorage.Storage, meta storage.Meta, oid storage.OID) (err error) {
	txn, err := s.Begin(ctx, meta)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, txn.Abort(ctx)) }()
	if err := storage.StoreBlob(ctx, txn, oid, 0, []byte(blobRecord), strings.NewReader("3:new")); err != nil {
		return err
	}
	if _, err := txn.Vote(ctx); err != nil {
		return err
	}
	_, err = txn.Finish(ctx)
	return err
}

// The directories of a blob may exist without being durable. A commit must not rely on them.
func TestCommitSyncsBlobDirectoriesThatItDidNotCreate(t *testing.T) {
	t.Parallel()
	const oid, dir = 0x010203, "0x00/0x00/0x00/0x00/0x00/0x01/0x02/0x03"
	stage := func(t *testing.T, s *filestorage.Storage, meta storage.Meta) error {
		txn := begin(t, s, meta)
		return errors.Join(storage.StoreBlob(t.Context(), txn, oid, 0, []byte(blobRecord), strings.NewReader("0:")), txn.Abort(t.Context()))
	}
	for name, create := range map[string]func(*testing.T, *filestorage.Storage, *blobDisk) error{
		"killed process": func(_ *testing.T, _ *filestorage.Storage, disk *blobDisk) error {
			return os.MkdirAll(filepath.Join(disk.dir, dir), 0o777)
		},
		"aborted deferred transaction": func(t *testing.T, s *filestorage.Storage, _ *blobDisk) error {
			putBlob(t, s, 1, "3:one")
			return stage(t, s, storage.Meta{Deferred: true})
		},
		"full disk": func(t *testing.T, s *filestorage.Storage, disk *blobDisk) error {
			putBlob(t, s, oid+1, "3:one")
			disk.failAt, disk.err = disk.syncs+1, syscall.ENOSPC
			if err := stage(t, s, storage.Meta{}); !errors.Is(err, syscall.ENOSPC) {
				t.Errorf("staging returned %v, want ENOSPC", err)
			}
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			disk := &blobDisk{}
			s := disk.openOn(t, filepath.Join(t.TempDir(), "Data.fs"), func(f filestorage.File) filestorage.File { return f })
			defer s.Close()
			if err := create(t, s, disk); err != nil {
				t.Fatal(err)
			}
			tid := putBlob(t, s, oid, "3:new")
			disk.mu.Lock()
			defer disk.mu.Unlock()
			for path := filepath.Join(disk.dir, dir, filepath.Base(bushyPath(0, tid))); path != disk.dir; path = filepath.Dir(path) {
				if disk.names[filepath.Dir(path)][filepath.Base(path)] == nil {
					t.Errorf("%s is not durable", strings.TrimPrefix(path, disk.dir))
				}
			}
		})
	}
}
