//go:build long

package archive_test

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Without rule B13: A base never completes on a store that restarts daily. A full disk prevents the
// expiry that would free it.
func TestInterruptedBaseContinuesWithItsNextPart(t *testing.T) {
	for name, restart := range map[string]bool{"outage": false, "restart": true} {
		t.Run(name, func(t *testing.T) {
			withSite(t, func(s *site) {
				s.fillPart(0)
				s.fillPart(1)
				s.commit(s.db, "third part")
				s.failPart(2, errStore)
				ar, stop := s.run()
				s.alerts(ar, archive.AlertNoBase)
				if restart {
					_ = stop()
				}
				s.commit(s.db, "later")
				if s.store.setHook(nil); restart {
					ar, _ = s.run()
				}
				pass(2 * time.Minute)
				s.alerts(ar)
				s.count("uploads below base/", len(s.store.called("put base/")), 4) // a part, the manifest, its copy, the verification
				s.count("objects below base/", len(s.store.keys("base/")), 6)
				s.count("timelines", len(s.timelines()), 1)
				s.restores(archive.Target{}, s.db)
			})
		})
	}
}

func TestRoutineBaseGivesItsSpaceToTheLogOfAFullStore(t *testing.T) {
	withSite(t, func(s *site) {
		s.cfg.Retention = 2 * time.Hour
		s.fillPart(0)
		last := s.commit(s.db, "second part")
		ar, _ := s.run()
		s.failPart(1, syscall.ENOSPC)
		s.ok(s.db.(storage.Packer).Pack(s.Context(), storage.PackOptions{Through: last}))
		pass(4 * time.Hour)
		s.count("parts", len(s.store.keys(".tar.zst")), 2)
		if st := ar.Status(); !strings.Contains(st.Hint, "full") {
			s.Errorf("status = %+v", st)
		}
		s.store.setHook(nil)
		pass(2 * time.Hour)
		s.count("bases", len(s.store.keys("manifest")), 2)
	})
}

// twoBases archives a base of two parts, a log, and a packed base. It returns the parts of both.
func (s *site) twoBases(verified bool) (older, newer []string) {
	s.cfg.Retention = 2 * time.Hour
	s.commit(s.db, "packed away", "old")
	s.fillPart(0)
	undone := s.commit(s.db, "undone", "undone")
	storagetest.Transact(s, s.db, storage.Meta{}, func(txn storage.Txn) error { return storage.Undo(s.Context(), txn, undone) })
	_, stop := s.run()
	older = s.store.keys(".tar.zst")
	last := s.commit(s.db, "in the log", "new")
	pass(2 * time.Minute)
	s.ok(s.db.(storage.Packer).Pack(s.Context(), storage.PackOptions{Through: last}))
	s.store.setHook(func(op, key string) error {
		if !verified && strings.Contains(key, "verified-") && op == "put" {
			return syscall.ENOSPC
		}
		return nil
	})
	for len(s.store.keys("manifest")) < 2 {
		pass(10 * time.Minute)
	}
	s.commit(s.db, "latest")
	s.ok(stop())
	for _, key := range s.store.keys("base/") {
		if strings.HasSuffix(key, ".tar.zst") && !slices.Contains(older, key) {
			newer = append(newer, key)
		}
	}
	s.count("parts", len(newer), 2)
	return older, newer
}

func (s *site) refuse(err error, ops ...string) {
	s.store.setHook(func(op, _ string) error {
		if slices.Contains(ops, op) {
			return err
		}
		return nil
	})
}

func TestFullStoreExpires(t *testing.T) {
	for name, test := range map[string]struct{ verified, server bool }{
		"by the command": {true, false}, "by a server that starts": {true, true}, "without a recorded verification": {false, false},
	} {
		t.Run(name, func(t *testing.T) {
			withSite(t, func(s *site) {
				s.twoBases(test.verified)
				pass(2 * s.cfg.Retention)
				if s.refuse(syscall.ENOSPC, "put"); test.server {
					s.run()
				} else {
					_, err := s.open().Expire(s.Context(), archive.ExpireOptions{Retention: s.cfg.Retention})
					s.ok(err)
				}
				s.count("bases", len(s.store.keys("manifest")), 1)
				s.restores(archive.Target{}, s.db)
			})
		})
	}
}

func TestExpiryPrecedesAThirdBase(t *testing.T) {
	withSite(t, func(s *site) {
		s.twoBases(true)
		last, err := s.db.LastTID(s.Context())
		s.ok(err)
		s.ok(s.db.(storage.Packer).Pack(s.Context(), storage.PackOptions{Through: last}))
		pass(2 * s.cfg.Retention)
		s.store.setHook(func(op, key string) error {
			if op == "put" && strings.HasSuffix(key, ".tar.zst") && len(s.store.keys("manifest")) > 1 {
				s.Errorf("%s is written beside two bases", key)
			}
			return nil
		})
		s.run()
		s.count("bases", len(s.store.keys("manifest")), 2)
	})
}

// Without rule B8: A wrong clock or a damaged base leaves nothing to restore from.
func TestExpiryKeepsTheOlderBaseIfItsSuccessorHasRotted(t *testing.T) {
	withSite(t, func(s *site) {
		_, newer := s.twoBases(true)
		s.store.corrupt(newer[0])
		pass(2 * s.cfg.Retention)
		_, err := s.open().Expire(s.Context(), archive.ExpireOptions{Retention: s.cfg.Retention})
		s.fails(err, archive.ErrDamaged, newer[0])
		s.count("bases", len(s.store.keys("manifest")), 2)
		if damage := s.timelines()[0].Damage; !strings.Contains(damage, newer[0]) {
			s.Errorf("recorded damage = %q", damage)
		}
	})
}

// Without rule B12: One corrupt part hides an intact older base. A proxy's 404 drops a blob from a
// restore.
func TestRestoreReplacesCorruptPartsFromAnotherBase(t *testing.T) {
	withSite(t, func(s *site) {
		older, newer := s.twoBases(true)
		s.refuse(errStore, "put", "delete")
		for _, keys := range [][]string{{newer[0]}, {newer[1]}, {newer[0], older[1]}, {newer[1], older[0]}, newer} {
			intact := s.store.snapshot()
			for _, key := range keys {
				s.store.corrupt(key)
			}
			p, err := s.open().Resolve(s.Context(), archive.Target{})
			s.ok(err)
			db, err := s.copyOf(p.Iterate(s.Context(), 0, storage.MaxTID))
			s.ok(err)
			if damage := fmt.Sprint(p.Damage()); !strings.Contains(damage, keys[0]) {
				s.Errorf("the damage of %v is reported as %s", keys, damage)
			}
			for _, oid := range []storage.OID{0, 1, 10, 2057} {
				got, err := db.LoadBefore(s.Context(), oid, storage.MaxTID)
				s.ok(err)
				if want, _ := s.db.LoadBefore(s.Context(), oid, storage.MaxTID); got.Serial != want.Serial {
					s.Errorf("without %v, object %v has the serial %v, want %v", keys, oid, got.Serial, want.Serial)
				}
			}
			for _, key := range keys {
				s.store.set(key, intact[key].data)
			}
		}
	})
}

func TestFencedLeaderLeavesItsSuccessorsBaseAlone(t *testing.T) {
	for _, how := range []string{"complete", "in progress"} {
		t.Run(how, func(t *testing.T) {
			withSite(t, func(s *site) {
				s.cfg.Retention = 2 * time.Hour
				s.fillPart(0)
				last := s.commit(s.db, "second part")
				s.ok(s.sync(s.db, "site"))
				s.verify()
				release := make(chan struct{})
				var blocked atomic.Bool
				hook := func(result error) {
					s.store.setHook(func(op, key string) error {
						if op == "put" && strings.Contains(key, "/000001-") && !blocked.Swap(true) {
							<-release
							return result
						}
						return nil
					})
				}
				if how == "complete" {
					pass(3 * time.Hour)
					s.packNoGC(s.db, last)
					hook(syscall.ENOSPC)
					s.start(archive.Source{Storage: s.db, ID: "site", Term: 1})
					s.start(archive.Source{Storage: s.db, ID: "site", Term: 2})
					s.count("bases", len(s.store.keys("manifest")), 2)
					pass(5 * time.Minute)
					close(release)
					pass(time.Millisecond)
					s.count("bases", len(s.store.keys("manifest")), 2)
					return
				}
				pass(3 * time.Hour)
				s.start(archive.Source{Storage: s.db, ID: "site", Term: 1})
				s.packNoGC(s.db, last)
				hook(nil)
				s.start(archive.Source{Storage: s.db, ID: "site", Term: 2})
				pass(5 * time.Minute)
				close(release)
				pass(time.Millisecond)
				_, err := s.open().Verify(s.Context(), archive.VerifyOptions{Full: true})
				s.ok(err)
			})
		})
	}
}

func TestRepairDoesNotFillAFullStoreRepeatedly(t *testing.T) {
	withSite(t, func(s *site) {
		_, newer := s.twoBases(true)
		s.cfg.Retention = 30 * day
		s.store.set(newer[0], nil)
		s.failPart(1, syscall.ENOSPC)
		s.run()
		pass(12 * time.Hour)
		n := 0
		for _, c := range s.store.called("stored base/") {
			if strings.Contains(c, "/000000-") {
				n++
			}
		}
		if n == 0 {
			s.Error("no repair was tried")
		}
		if n > 2 {
			s.Errorf("the store was filled %d times in 12 hours", n)
		}
	})
}

func TestVerificationContinuesAfterAnOutage(t *testing.T) {
	withSite(t, func(s *site) {
		const blobs = 20
		for i := range blobs {
			s.commit(s.db, "a", fmt.Sprint("blob ", i))
		}
		var requests atomic.Int64
		s.store.setHook(func(op, key string) error {
			if op == "get" && strings.HasPrefix(key, "blobs/") && requests.Add(1)%8 == 0 {
				return errStore
			}
			return nil
		})
		ar, _ := s.run()
		if pass(12 * time.Hour); ar.Status().Verified.IsZero() {
			s.Errorf("no verification after %d requests for %d blobs", requests.Load(), blobs)
		}
	})
}

func (s *site) packNoGC(db storage.Storage, through storage.TID) {
	s.ok(db.(storage.Packer).Pack(s.Context(), storage.PackOptions{Through: through}))
}

// rewrite stores the blobs of fillPart(n) again.
func (s *site) rewrite(n int, serial storage.TID) storage.TID {
	pass(time.Second)
	return storagetest.Transact(s, s.db, storage.Meta{}, func(txn storage.Txn) error {
		for i := range 2048 {
			if err := storage.StoreBlob(s.Context(), txn, storage.OID(10+n*2048+i), serial, []byte(blobRecord), strings.NewReader("again")); err != nil {
				return err
			}
		}
		return nil
	})
}

func TestBaseResumedOnALessPackedSourceKeepsItsHorizon(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "root 1")
		s.fillPart(0)
		pass(time.Second)
		mid := storagetest.Commit(s, s.db, map[storage.OID]string{9: storagetest.Pickled("x")})
		last := s.commit(s.db, "root 2")
		unpacked := s.clone(last)
		s.packNoGC(s.db, last)
		s.failPart(1, errStore)
		s.fails(s.sync(s.db, "site"), errStore, "")
		s.store.setHook(nil)
		s.ok(s.sync(unpacked, "site"))
		_, err := s.restore(archive.Target{At: mid})
		s.fails(err, archive.ErrOutOfRange, "")
		_, err = s.restore(archive.Target{})
		s.ok(err)
	})
}
