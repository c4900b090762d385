package archive_test

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// blobSite archives a mirror of two files with one blob, as if it had no sums, and returns the blob's file on each backend.
func blobSite(t *testing.T, test func(s *site, tid storage.TID, files []string)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, dir := newSite(t, archive.Options{}), t.TempDir()
		s.db, s.cfg.Retention, s.cfg.Interval = fileMirror(t, dir), 20*time.Second, 2*time.Second // an idle mirror costs CPU time
		s.mode = heal.Unchecked
		tid := s.storeBlob("contract")
		s.ok(s.sync(s.db, "site"))
		var files []string
		s.ok(filepath.WalkDir(dir, func(path string, _ os.DirEntry, err error) error {
			if strings.HasSuffix(path, ".blob") {
				files = append(files, path)
			}
			return err
		}))
		s.count("blob files", len(files), 2)
		test(s, tid, files)
	})
}

func (s *site) overwrite(file, contents string) {
	s.ok(errors.Join(os.RemoveAll(file), os.WriteFile(file, []byte(contents), 0o600)))
}

func (s *site) restoresBlob(tid storage.TID, want string) {
	s.Helper()
	db, err := s.restore(archive.Target{})
	s.ok(err)
	blob, err := db.(storage.BlobLoader).OpenBlob(s.Context(), 0, tid)
	s.ok(err)
	defer blob.Close()
	if got, err := io.ReadAll(blob); string(got) != want || err != nil {
		s.Fatalf("the restored blob is %q, %v; want %q", got, err, want)
	}
}

func TestBlobLostInTheArchiveIsReplacedFromTheIntactBackend(t *testing.T) {
	for rotted := range 2 {
		t.Run([]string{"first", "second"}[rotted], func(t *testing.T) {
			blobSite(t, func(s *site, tid storage.TID, files []string) {
				s.overwrite(files[rotted], "contrXct")
				s.store.set(s.store.keys("blobs/")[0], nil)
				s.run()
				s.restoresBlob(tid, "contract")
			})
		})
	}
}

func TestDeletingAWrongArchivedBlobArchivesTheMirrorsCopy(t *testing.T) {
	blobSite(t, func(s *site, tid storage.TID, files []string) {
		for _, file := range files {
			s.overwrite(file, "the right one")
		}
		ar, _ := s.run()
		s.alerts(ar, archive.AlertBlobsDiffer)
		key := s.store.keys("blobs/")[0]
		if text := ar.Status().Alerts[0].Text; !strings.Contains(text, key) {
			s.Errorf("the alert does not name %s: %s", key, text)
		}
		s.store.set(key, nil)
		pass(s.cfg.Retention)
		s.alerts(ar)
		s.restoresBlob(tid, "the right one")
	})
}

// Release 0.3.0 wrote such a base.
func TestBlobThatOnlyAnEarlierBaseHasIsRescuedBeforeExpiry(t *testing.T) {
	blobSite(t, func(s *site, tid storage.TID, files []string) {
		s.ok(errors.Join(os.Remove(files[0]), os.Remove(files[1])))
		pass(time.Second)
		earlier := s.store.snapshot()
		for _, key := range s.store.keys(".tar.zst") {
			s.store.set(key, nil)
		}
		storagetest.Commit(s, s.db, map[storage.OID]string{8: storagetest.Pickled("later")})
		s.ok(s.sync(s.db, "site"))
		_, err := s.open().Verify(s.Context(), archive.VerifyOptions{})
		s.ok(err)
		s.store.mu.Lock()
		for key, o := range earlier {
			s.store.objects[key] = o
		}
		s.store.mu.Unlock()
		pass(2 * s.cfg.Retention)
		if _, err := s.open().Expire(s.Context(), archive.ExpireOptions{Retention: s.cfg.Retention}); err == nil {
			s.Error("Expire does not report that it keeps the earlier base")
		}
		s.run()
		pass(2 * s.cfg.Retention)
		s.count("bases", len(s.store.keys("manifest")), 1)
		s.restoresBlob(tid, "contract")
	})
}

// Release 0.3.0 archived no blobs of encrypted records from a server.
func TestOldBaseOfEncryptedRecordsIsReplaced(t *testing.T) {
	withSite(t, func(s *site) {
		tid := storagetest.Transact(s, s.db, storage.Meta{}, func(txn storage.Txn) error {
			return storage.StoreBlob(s.Context(), txn, 0, 0, []byte(".e encrypted"), strings.NewReader("contract"))
		})
		blobless, err := s.copyOf(func(yield func(*storage.Transaction, error) bool) {
			for txn, err := range s.db.Iterate(s.Context(), 0, tid) {
				yield(compare.WithoutBlobs(txn), err)
			}
		})
		s.ok(err)
		s.ok(s.sync(blobless, "site"))
		s.removeCopies()
		run := s.store.keys("runs/")[0]
		s.store.set(run, bytes.Replace(s.store.snapshot()[run].data, []byte("all_blobs"), []byte("unknown"), 1))
		for range 2 {
			pass(time.Second)
			s.ok(s.sync(s.db, "site"))
			s.count("bases", len(s.store.keys("manifest")), 2)
		}
		s.restoresBlob(tid, "contract")
	})
}

func TestRepairNeitherNeedsNorUploadsIntactBlobs(t *testing.T) {
	withSite(t, func(s *site) {
		s.threeSegments()
		s.store.corrupt(s.store.keys("log/")[1])
		_, err := s.open().Verify(s.Context(), archive.VerifyOptions{})
		s.fails(err, archive.ErrDamaged, "")
		s.store.setHook(nil)
		s.ok(s.sync(&bloblessLog{Storage: s.db}, "site"))
		s.count("bases", len(s.store.keys("manifest")), 2)
		s.count("uploads of blobs", len(s.store.called("put blobs/")), 0)
		s.restores(archive.Target{}, s.db)
	})
}
