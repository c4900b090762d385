package archive_test

import (
	"bytes"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/storage"
)

func TestArchiverFollowsCommitsAndFlushesAtShutdown(t *testing.T) {
	withSite(t, func(s *site) {
		ar, stop := s.run()
		s.commit(s.db, "first", "one")
		pass(5 * time.Second)
		second := s.commit(s.db, "after a quiet period", "one")
		pass(2 * time.Second)
		s.commit(s.db, "within the interval", "")
		pass(10 * time.Second)
		if st := ar.Status(); st.Archived != second || st.Restorable.Through != second || time.Duration(st.Lag) < 9*time.Second || st.Verified.IsZero() {
			s.Fatalf("status = %+v", st)
		}
		s.ok(stop())
		s.restores(archive.Target{}, s.db)
		s.restores(archive.Target{At: second + 1}, s.clone(second))
		s.count("blobs", len(s.store.keys("blobs/")), 2)
	})
}

// Without rule B5: A restore to a time before the pack silently lacks revisions.
func TestPackPastTheArchiveStartsATimelineAndLeavesAGap(t *testing.T) {
	withSite(t, func(s *site) {
		first := s.commit(s.db, "a", "kept")
		before := s.clone(first)
		s.ok(s.sync(s.db, "site"))
		lost := s.commit(s.db, "b")
		s.pack(s.db, s.commit(s.db, "c"))
		pass(time.Second)
		s.ok(s.sync(s.db, "site"))
		s.count("timelines", len(s.timelines()), 2)
		s.count("blobs", len(s.store.keys("blobs/")), 1)
		s.restores(archive.Target{}, s.db)
		s.restores(archive.Target{At: first}, before)
		for _, at := range []storage.TID{lost, first - 1, storage.TIDFromTime(time.Now().Add(time.Hour))} {
			_, err := s.restore(archive.Target{At: at})
			s.fails(err, archive.ErrOutOfRange, "restorable: 2000-01-01T00:00:0")
		}
		_, err := s.restore(archive.Target{Run: "7"})
		s.fails(err, archive.ErrOutOfRange, "no run")
	})
}

// Without rule B3: After a forced start, new transactions are appended to discarded ones.
func TestTimeSelectsTheTimelineThatClientsSaw(t *testing.T) {
	withSite(t, func(s *site) {
		good := s.commit(s.db, "good")
		s.ok(s.sync(s.db, "site"))
		bad := s.commit(s.db, "bad")
		s.ok(s.sync(s.db, "site"))
		pass(time.Hour)
		restored := s.clone(good)
		s.ok(s.sync(restored, "site"))
		pass(time.Hour)
		s.restores(archive.Target{At: bad + 1}, s.db)
		s.restores(archive.Target{At: storage.TIDFromTime(time.Now())}, restored)
		s.restores(archive.Target{}, restored)
	})
}

func TestStoreOutageDelaysNoCommitAndRaisesAnAlert(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "a")
		s.store.setHook(func(string, string) error { return errStore })
		ar, stop := s.run()
		_, err := ar.PackLimit()
		s.fails(err, errStore, "")
		for range 2 { // before and during a run
			s.store.setHook(func(string, string) error { return errStore })
			s.commit(s.db, "b", "blob")
			pass(10 * time.Minute)
			s.alerts(ar, archive.AlertLag)
			if n := len(s.store.called("")) - len(s.store.called("list claims/")); n > 50 {
				s.Errorf("%d requests in ten minutes", n)
			}
			s.store.setHook(nil)
			pass(time.Minute)
			s.alerts(ar)
			s.restores(archive.Target{}, s.db)
		}
		hung := make(chan struct{})
		defer close(hung)
		s.store.setHook(func(string, string) error { <-hung; return errStore })
		s.commit(s.db, "c")
		if err := stop(); err == nil {
			s.Error("Run hid the failure of its final upload")
		}
	})
}

func TestLocationWithoutArchiveIsRefused(t *testing.T) {
	withSite(t, func(s *site) {
		_, err := archive.Init(s.Context(), s.store, archive.Options{})
		s.fails(err, archive.ErrExists, "")
		s.store.set("archive.json", nil)
		_, err = archive.Init(s.Context(), s.store, archive.Options{})
		s.fails(err, archive.ErrExists, "")
		s.removeCopies()
		s.commit(s.db, "a")
		ar, _ := s.run()
		s.alerts(ar, archive.AlertRefused)
		s.fails(s.sync(s.db, "site"), archive.ErrNotArchive, "archive.json")
		s.count("objects", len(s.store.keys("")), 0)
		s.store.set("archive.json", []byte(`{"version": 2, "encryption": {}}`))
		s.fails(s.sync(s.db, "site"), archive.ErrVersion, "version 2")
	})
}

// Without rule B4: A staging server makes its own state the latest, and production's history
// expires.
func TestAnotherDatabaseIsRefusedUntilAdopted(t *testing.T) {
	for name, ids := range map[string][2]string{"mirrors": {"production", "staging"}, "files": {"", ""}} {
		t.Run(name, func(t *testing.T) {
			withSite(t, func(s *site) {
				old := s.clone(s.commit(s.db, "a"))
				last := s.commit(s.db, "b")
				s.ok(s.sync(s.db, ids[0]))
				other := newDB(s.T)
				s.commit(other, "other")
				s.store.setHook(nil)
				s.fails(s.sync(other, ids[1]), archive.ErrForeign, "holds another database")
				reason := "has another owner"
				if ids[0] == ids[1] { // without ids, only the data shows the difference
					reason = "holds another database or a later state"
				}
				s.fails(s.sync(old, ids[1]), archive.ErrForeign, reason)
				s.count("uploads", len(s.store.called("put")), 0)
				s.ok(s.open().Adopt(s.Context(), ""))
				s.ok(s.sync(old, ids[1]))
				s.restores(archive.Target{}, old)
				s.restores(archive.Target{At: last}, s.db)
				s.fails(s.sync(s.db, "production"), archive.ErrForeign, "")
			})
		})
	}
}

// Production is lost, and the operator follows the hint to adopt the archive before restoring it.
func TestAdoptionAloneDoesNotChooseBetweenClones(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "a")
		_, stop := s.run()
		clone := s.clone(storage.MaxTID)
		_, stopClone := s.start(archive.Source{Storage: clone, ID: "site"})
		s.commit(clone, "staging")
		s.commit(s.db, "production")
		pass(time.Hour)
		s.ok(stop())
		s.ok(stopClone())
		s.ok(s.open().Adopt(s.Context(), ""))
		_, err := s.restore(archive.Target{})
		s.fails(err, archive.ErrClones, "")
		s.ok(s.sync(s.db, "replacement"))
		s.restores(archive.Target{}, s.db)
	})
}

func TestFencedLeaderCannotStartARun(t *testing.T) {
	withSite(t, func(s *site) {
		stale := s.clone(s.commit(s.db, "a"))
		s.commit(s.db, "b")
		s.ok(s.archiver().Sync(s.Context(), archive.Source{Storage: s.db, ID: "site", Term: 2}))
		s.fails(s.archiver().Sync(s.Context(), archive.Source{Storage: stale, ID: "site", Term: 1}), archive.ErrForeign, "term 2")
	})
}

func TestEncryptedArchive(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		key, _, _ := archive.GenerateKey()
		escrow, recipient, _ := archive.GenerateKey()
		wrong, stranger, _ := archive.GenerateKey()
		s := newSite(t, archive.Options{Key: key, Recipients: []string{recipient}})
		for _, size := range []int{0, 6, 64 << 10, 8<<20 + 1} { // around age's chunks, and one that is streamed
			s.commit(s.db, "secret", strings.Repeat("secret", size/6+1)[:size])
		}
		s.ok(s.sync(s.db, "site"))
		for name, o := range s.store.snapshot() {
			if bytes.Contains(o.data, []byte("secret")) || strings.HasSuffix(name, ".zst") && !bytes.HasPrefix(o.data, []byte("age-")) {
				t.Errorf("%s is not encrypted", name)
			}
		}
		s.cfg.Options = archive.Options{Key: escrow}
		s.restores(archive.Target{}, s.db)
		for _, opts := range []archive.Options{{}, {Key: wrong}, {Key: key[:len(key)-3]}, {Key: key, Recipients: []string{stranger}},
			{Key: key, Recipients: []string{string(wrong)}}} {
			_, err := archive.Open(t.Context(), s.store, opts)
			if s.fails(err, archive.ErrKey, ""); strings.Contains(err.Error(), "AGE-SECRET") {
				t.Errorf("the error shows a key: %v", err)
			}
		}
		_, err := archive.Open(t.Context(), newSite(t, archive.Options{}).store, archive.Options{Key: key})
		s.fails(err, archive.ErrKey, "not encrypted")
	})
}
