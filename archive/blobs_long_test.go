//go:build long

package archive_test

import (
	"crypto/sha256"
	"errors"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// packAndWait causes a routine base, and waits until the earlier ones have expired.
func (s *site) packAndWait() {
	s.Helper()
	before := s.store.keys("manifest")
	storagetest.Commit(s, s.db, map[storage.OID]string{9: storagetest.Pickled("packed away")})
	last := storagetest.Commit(s, s.db, map[storage.OID]string{9: storagetest.Pickled("other")})
	pass(2 * s.cfg.Interval)
	s.ok(s.db.(storage.Packer).Pack(s.Context(), storage.PackOptions{Through: last}))
	pass(4 * s.cfg.Retention)
	if after := s.store.keys("manifest"); len(after) != 1 || after[0] == before[0] {
		s.Fatalf("the bases %v became %v", before, after)
	}
}

// Without rule B10: A routine base records a blob as lost, or archives a rotted copy, and expiry
// deletes the only good one.
func TestRoutineBaseKeepsABlobThatTheMirrorHasDamaged(t *testing.T) {
	for name, damage := range map[string]func(*site, []string){
		"lost on both":         func(s *site, files []string) { s.ok(errors.Join(os.Remove(files[0]), os.Remove(files[1]))) },
		"rotted on the first":  func(s *site, files []string) { s.overwrite(files[0], "contrXct") },
		"rotted on the second": func(s *site, files []string) { s.overwrite(files[1], "contrXct") },
	} {
		t.Run(name, func(t *testing.T) {
			blobSite(t, func(s *site, tid storage.TID, files []string) {
				damage(s, files)
				_, stop := s.run()
				s.packAndWait()
				s.restoresBlob(tid, "contract")
				s.ok(stop())
				ar, _ := s.run() // the warning outlasts a restart
				s.alerts(ar, archive.AlertBlobsDiffer)

				blobs, err := ar.Blobs(s.Context())
				s.ok(err)
				if archived, equal := blobs.Compare(0, tid, sha256.Sum256([]byte("contrXct"))); !archived || equal {
					s.Errorf("Compare = %v, %v for other contents", archived, equal)
				}
				for _, file := range files {
					s.overwrite(file, "contract")
				}
				ar.Recheck()
				pass(time.Second)
				s.alerts(ar)
			})
		})
	}
}

func TestBlobOnWhichTheBackendsDisagreedCannotDecideBetweenThem(t *testing.T) {
	blobSite(t, func(s *site, tid storage.TID, files []string) {
		confirmed := func(want bool) {
			s.Helper()
			blobs, err := s.archiver().Blobs(s.Context())
			if s.ok(err); blobs.Confirmed(0, tid) != want {
				s.Fatalf("confirmed = %v", !want)
			}
		}
		confirmed(true)
		s.overwrite(files[0], "contrXct")
		s.store = newSite(s.T, archive.Options{}).store
		s.run()
		confirmed(false)
		s.packAndWait()
		confirmed(false)
		db, err := s.restore(archive.Target{})
		s.ok(err)
		blob, err := db.(storage.BlobLoader).OpenBlob(s.Context(), 0, tid)
		s.ok(err)
		defer blob.Close()
		archived, err := io.ReadAll(blob)
		s.ok(err)
		for _, file := range files {
			s.overwrite(file, string(archived))
		}
		s.packAndWait()
		confirmed(true)
	})
}

// Without rule B6: Expiry deletes a blob just after a writer has decided not to upload it.
func TestBlobCommittedAgainDuringItsExpiryIsRestorable(t *testing.T) {
	withSite(t, func(s *site) {
		s.cfg.NoExpire, s.cfg.Retention = true, 4*time.Hour
		s.storeBlob("contract")
		s.run()
		last := s.storeBlob("amendment")
		pass(time.Hour)
		s.pack(s.db, last)
		pass(3 * s.cfg.Retention)

		var again storage.TID
		s.store.setHook(func(op, key string) error {
			if op == "delete" && strings.HasPrefix(key, "blobs/") {
				again = s.storeBlob("contract")
				pass(2 * s.cfg.Interval)
			}
			return nil
		})
		_, err := s.open().Expire(s.Context(), archive.ExpireOptions{Retention: s.cfg.Retention})
		s.ok(err)
		s.count("deletions of blobs", len(s.store.called("delete blobs/")), 1)
		s.restoresBlob(again, "contract")
	})
}
