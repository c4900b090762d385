//go:build long

package archive_test

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/replica/blobaccept"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func (s *site) commitOther() storage.TID {
	tid := storagetest.Commit(s, s.db, map[storage.OID]string{9: storagetest.Pickled(time.Now().String())})
	pass(2 * s.cfg.Interval)
	return tid
}

// accept asks the archive to accept contents for a revision of object 0, as a verification does.
func (s *backedUp) accept(tid storage.TID, contents string) error {
	blobs, err := s.ar.Load().Blobs(s.Context())
	s.ok(err)
	return blobaccept.FuncOf(blobs)(s.Context(), []blobaccept.Blob{{TID: uint64(tid), SHA256: sha256.Sum256([]byte(contents))}})
}

// newKeys returns the keys that contain part, and that do has added.
func (s *site) newKeys(part string, do func()) []string {
	before := s.store.keys(part)
	do()
	return slices.DeleteFunc(s.store.keys(part), func(key string) bool { return slices.Contains(before, key) })
}

func TestReplacedBlobExpires(t *testing.T) {
	withBackedUp(t, "ab", func(s *backedUp) {
		old := s.newKeys("blobs/", func() { // in the log, whose segments of one hour are merged
			s.tid = s.storeBlob("more personal data")
			pass(2 * s.cfg.Interval)
		})[0]
		s.redactUnseen("ab")
		s.compare(true, 0)
		s.commitOther()
		s.stopServer()
		for _, want := range []int{1, 0} {
			for range 3 {
				pass(s.cfg.Retention / 4)
				_, err := s.open().Expire(s.Context(), archive.ExpireOptions{Retention: s.cfg.Retention})
				s.ok(err)
			}
			s.count("objects with the old contents", len(s.store.keys(old)), want)
		}
		s.restoresBlob(s.tid, redacted)
	})
}

func TestDamageInTheArchiveDoesNotUndoAnAcceptance(t *testing.T) {
	for _, object := range []string{"blobs/", ".tar.zst"} {
		t.Run(object, func(t *testing.T) {
			withBackedUp(t, "ab", func(s *backedUp) {
				s.cfg.NoExpire = true // so that a corrupt blob cannot be uploaded again
				s.redactWithoutSums()
				added := s.newKeys(object, func() { s.compare(true, 0) })
				for bases := 3; bases <= 4; bases++ { // the second time, the manifest of a repair has the list
					s.stopServer()
					corrupt := added[0]
					s.store.corrupt(corrupt)
					_, err := s.open().Verify(s.Context(), archive.VerifyOptions{})
					s.fails(err, archive.ErrDamaged, "")
					added = s.newKeys(object, s.startServer)
					s.count("bases", s.bases(), bases)
					s.wantAccepted()
					s.store.set(corrupt, nil)
				}
			})
		})
	}
}

func TestAcceptanceEndsTheAlertAboutDifferingBlobs(t *testing.T) {
	withBackedUp(t, "ab", func(s *backedUp) {
		s.redactWithoutSums()
		s.stopServer()
		pass(8 * day) // the weekly verification compares the blobs
		s.startServer()
		s.alerts(s.ar.Load(), archive.AlertBlobsDiffer)
		s.store.setHook(func(op, key string) error { // the alert does not wait for the verification of the base
			if op == "get" && strings.HasPrefix(key, "blobs/") {
				return errStore
			}
			return nil
		})
		s.compare(true, 0)
		s.alerts(s.ar.Load())
	})
}

func TestOneBaseStoresAllAcceptedBlobs(t *testing.T) {
	withBackedUp(t, "ab", func(s *backedUp) {
		var tids []storage.TID
		for i := range 20 {
			tids = append(tids, s.storeBlob(fmt.Sprint("revision ", i)))
		}
		s.redactWithoutSums()
		for _, s.tid = range tids {
			s.replace("ab", redacted)
		}
		s.store.setHook(func(op, key string) error {
			if op == "put" && strings.HasSuffix(key, "manifest.json") { // commits continue
				storagetest.Commit(s, s.db, map[storage.OID]string{9: storagetest.Pickled("meanwhile")})
			}
			return nil
		})
		s.compare(true, 0)
		s.count("bases", s.bases(), 2)
		s.wantAccepted()
	})
}

func TestAcceptanceDoesNotResumeABaseWithOtherContents(t *testing.T) {
	withBackedUp(t, "ab", func(s *backedUp) {
		s.redactWithoutSums()
		s.store.setHook(func(op, key string) error {
			if op == "put" && strings.HasPrefix(key, "base/") && !strings.HasSuffix(key, ".tar.zst") {
				return errStore
			}
			return nil
		})
		s.replace("ab", "first attempt")
		s.fails(s.accept(s.tid, "first attempt"), errStore, "")
		s.store.setHook(nil)
		pass(time.Second)
		s.replace("ab", redacted)
		s.compare(true, 0)
		s.wantAccepted()
	})
}

func TestArchiveRefusesContentsThatWereNotAccepted(t *testing.T) {
	withBackedUp(t, "ab", func(s *backedUp) {
		s.redactWithoutSums()
		if err := s.accept(s.tid, "what the operator has seen"); err == nil {
			s.Error("the acceptance has succeeded")
		}
		s.restoresBlob(s.tid, original)
	})
}

func TestAcceptanceWaitsForTheLog(t *testing.T) {
	withBackedUp(t, "ab", func(s *backedUp) {
		s.store.setHook(func(op, key string) error {
			if op == "put" && strings.HasPrefix(key, "log/") {
				<-time.After(5 * time.Second) // a slow upload, in simulated time
			}
			return nil
		})
		s.tid = s.storeBlob("more personal data")
		pass(time.Second)
		s.replace("ab", redacted)
		s.compare(true, 0)
		s.wantAccepted()
	})
}

func TestReplacedBlobIsAcceptedOnAFollower(t *testing.T) {
	withBackedUp(t, "abc", func(s *backedUp) {
		s.redactUnseen("abc")
		s.compare(true, 0)
		s.stopServer()
		alone := s.mirrorCfg.Backends[2]
		alone.Role = raidstorage.RoleFull
		m := mirrorfixture.Open(s.T, raidstorage.Config{Membership: &raidstorage.MemoryRegister{}, Backends: []raidstorage.Backend{alone}})
		if r, err := m.Verify(s.Context(), raidstorage.VerifyOptions{Blobs: true}); r.Findings > 0 || err != nil {
			s.Errorf("the follower fails its verification: %v, %v", r.Listed, err)
		}
	})
}
