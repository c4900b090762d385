package archive_test

import (
	"slices"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// revert archives two commits, and returns a database that has only the first, and the run that has both.
func (s *site) revert() (image storage.Storage, run string) {
	image = s.clone(s.commit(s.db, "yesterday", "old blob"))
	s.ok(s.sync(s.db, "site"))
	s.commit(s.db, "today", "new blob")
	s.ok(s.sync(s.db, "site"))
	pass(time.Minute)
	return image, s.timelines()[0].Run
}

// markForced commits what a mirror does after a forced start.
func (s *site) markForced(db storage.Storage) {
	pass(time.Second)
	root, err := db.LoadBefore(s.Context(), 0, storage.MaxTID)
	s.ok(err)
	storagetest.Transact(s, db, storage.Meta{Description: []byte(compare.ForcedDescription)}, func(txn storage.Txn) error {
		return txn.Store(s.Context(), 0, root.Serial, root.Data)
	})
}

func (s *site) undecided(want ...string) {
	s.Helper()
	var got []string
	for _, t := range s.timelines() {
		if t.Undecided {
			got = append(got, t.Run)
		}
	}
	if !slices.Equal(got, want) {
		s.Fatalf("undecided runs = %v, want %v", got, want)
	}
}

func TestOnlyAnUnexplainedLossIsUndecided(t *testing.T) {
	for name, explain := range map[string]func(*site, *archive.Source){
		"forced at this start": func(_ *site, source *archive.Source) { source.Forced = true },
		"forced while the archive was unreachable": func(s *site, source *archive.Source) {
			s.markForced(source.Storage)
			s.commit(source.Storage, "later")
		},
		"adopted": func(s *site, _ *archive.Source) { s.ok(s.open().Adopt(s.Context(), "")) },
		"packed beyond the archive": func(s *site, source *archive.Source) {
			source.Storage = s.db
			s.pack(s.db, s.commit(s.db, "later", "another blob"))
		},
		"last segment lost": func(s *site, source *archive.Source) {
			source.Storage = s.db
			s.store.corrupt(s.store.keys("log/")[0])
		},
	} {
		t.Run(name, func(t *testing.T) {
			withSite(t, func(s *site) {
				image, _ := s.revert()
				source := archive.Source{Storage: image, ID: "site"}
				explain(s, &source)
				s.ok(s.archiver().Sync(s.Context(), source))
				s.undecided()
				// Like the old timelines of an earlier release, it is not judged again.
				s.ok(s.sync(source.Storage, "site"))
				s.count("timelines", len(s.timelines()), 2)
				s.undecided()
			})
		})
	}
}

func TestForcedStartBeforeTheImageExplainsNoLoss(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "first")
		s.markForced(s.db)
		image, run := s.revert()
		s.ok(s.sync(image, "site"))
		s.undecided(run)
	})
}

func TestEachLostTimelineIsUndecidedUntilItReturns(t *testing.T) {
	withSite(t, func(s *site) {
		image, first := s.revert()
		again, err := s.copyOf(image.Iterate(s.Context(), 0, storage.MaxTID))
		s.ok(err)
		s.commit(image, "afternoon")
		s.ok(s.sync(image, "site"))
		second := s.timelines()[0].Run
		s.ok(s.sync(again, "site"))
		s.undecided(second, first)
		s.ok(s.sync(s.db, "site"))
		s.undecided(second)
	})
}

func TestAutomaticRestoreDecidesNothing(t *testing.T) {
	withSite(t, func(s *site) {
		s.cfg.Replaceable = true
		image, run := s.revert()
		_, stop := s.start(archive.Source{Storage: image, ID: "site"})
		s.ok(stop())
		claim, err := s.open().NewClaim(s.Context())
		s.ok(err)
		s.ok(claim.Ask(s.Context()))
		s.ok(claim.Adopt(s.Context()))
		s.markForced(image)
		ar, _ := s.start(archive.Source{Storage: image, ID: "replacement", Forced: true})
		s.alerts(ar, archive.AlertWentBack)
		s.undecided(run)
	})
}
