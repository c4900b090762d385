package archive_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/storage"
)

// runReplaceable archives one commit with an archiver that answers claims.
func (s *site) runReplaceable() (*archive.Archiver, func() error) {
	s.cfg.Replaceable, s.cfg.Mounts = true, []string{"/mnt/a"}
	s.commit(s.db, "first", "blob")
	return s.start(archive.Source{Storage: s.db, ID: "site"})
}

func (s *site) claim() *archive.Claim {
	s.Helper()
	c, err := s.open().NewClaim(s.Context())
	s.ok(err)
	return c
}

func TestIdleOwnerObjectsToAClaim(t *testing.T) {
	withSite(t, func(s *site) {
		ar, _ := s.runReplaceable()
		pass(5 * time.Hour) // upkeep has become idle too
		s.fails(s.claim().Ask(s.Context()), archive.ErrForeign, "still runs")
		s.alerts(ar)
	})
}

func TestOwnerWhoseUploadsFailObjectsToAClaim(t *testing.T) {
	withSite(t, func(s *site) {
		s.runReplaceable()
		s.store.setHook(func(op, key string) error {
			if op == "put" && !strings.HasPrefix(key, "claims/") {
				return errStore
			}
			return nil
		})
		s.commit(s.db, "not archived")
		s.fails(s.claim().Ask(s.Context()), archive.ErrForeign, "still runs")
	})
}

func TestClaimReplacesALostOwnerAndContinuesItsTimeline(t *testing.T) {
	withSite(t, func(s *site) {
		_, stop := s.runReplaceable()
		s.ok(stop())
		c := s.claim()
		if !slices.Equal(c.Mounts, []string{"/mnt/a"}) {
			s.Errorf("the owner's mounts are %q", c.Mounts)
		}
		s.ok(c.Ask(s.Context()))
		db, err := s.restore(archive.Target{})
		s.ok(err)
		s.ok(c.Adopt(s.Context()))
		c.Withdraw(s.Context())
		s.commit(db, "second")
		_, stop = s.start(archive.Source{Storage: db, ID: "successor"})
		s.ok(stop())
		if all := s.timelines(); len(all) != 1 || all[0].Bases != 1 {
			s.Errorf("the successor did not continue the timeline: %+v", all)
		}
		s.restores(archive.Target{}, db)
		if left := s.store.keys(".claim"); len(left) > 0 {
			s.Errorf("the claim was not withdrawn: %v", left)
		}

		// The former owner returns. It may neither write nor keep its successor from being replaced.
		former, _ := s.run()
		s.alerts(former, archive.AlertRefused)
		s.ok(s.claim().Ask(s.Context()))
	})
}

func TestOwnerThatReturnsDuringTheRestoreKeepsItsArchive(t *testing.T) {
	for _, how := range []string{"restart", "end of a partition"} {
		t.Run(how, func(t *testing.T) {
			withSite(t, func(s *site) {
				_, stop := s.runReplaceable()
				c := s.claim()
				if how == "restart" {
					s.ok(stop())
				} else {
					s.store.setHook(func(op, key string) error {
						if strings.HasSuffix(key, ".objection") {
							return errStore
						}
						return nil
					})
				}
				s.ok(c.Ask(s.Context()))
				if s.store.setHook(nil); how == "restart" {
					s.run()
				} else {
					pass(10 * time.Second)
				}
				s.fails(c.Adopt(s.Context()), archive.ErrForeign, "server")
				s.fails(s.sync(s.clone(s.commit(s.db, "later")), "claimant"), archive.ErrForeign, "has another owner")
			})
		})
	}
}

func TestOwnerThatCannotAnswerIsReplacedOnlyAfterAnAdoption(t *testing.T) {
	withSite(t, func(s *site) {
		if c := s.claim(); c != nil {
			s.Fatal("a new archive has an owner")
		}
		s.commit(s.db, "first")
		_, stop := s.run()
		s.ok(stop())
		_, err := s.open().NewClaim(s.Context())
		s.fails(err, archive.ErrForeign, "without restore-if-missing")
		s.ok(s.open().Adopt(s.Context(), ""))
		c := s.claim()
		s.ok(errors.Join(c.Ask(s.Context()), c.Adopt(s.Context())))
	})
}

func TestAdoptionDoesNotSilenceARunningOwner(t *testing.T) {
	withSite(t, func(s *site) {
		s.runReplaceable()
		pass(time.Hour)
		s.ok(s.open().Adopt(s.Context(), ""))
		s.fails(s.claim().Ask(s.Context()), archive.ErrForeign, "still runs")
	})
}

func TestAbandonedClaimsExpire(t *testing.T) {
	withSite(t, func(s *site) {
		_, stop := s.runReplaceable()
		s.fails(s.claim().Ask(s.Context()), archive.ErrForeign, "still runs")
		s.ok(stop())
		for _, want := range []int{3, 1} { // the marker stays
			pass(4 * day)
			_, err := s.open().Expire(s.Context(), archive.ExpireOptions{Retention: day})
			if left := s.store.keys("claims/"); err != nil || len(left) != want {
				s.Errorf("the archive holds %v (%v), want %d objects", left, err, want)
			}
		}
	})
}

func TestRefusedStaleReplicaIsWarnedBeforeAnAdoption(t *testing.T) {
	withSite(t, func(s *site) {
		stale := s.clone(s.commit(s.db, "first"))
		current := s.clone(s.commit(s.db, "second"))
		s.ok(s.sync(s.db, "site"))
		s.commit(stale, "after a forced start")
		for db, want := range map[storage.Storage]bool{stale: true, current: false} {
			err := s.sync(db, "rebuilt")
			if s.fails(err, archive.ErrForeign, "has another owner"); strings.Contains(archive.Hint(err), "lacks the archive's last") != want {
				s.Errorf("stale %t, but the hint is: %s", want, archive.Hint(err))
			}
		}
	})
}

func TestRestoredServerAsksTheOwnerAgainUnlessItHasStayedSilent(t *testing.T) {
	for _, owner := range []string{"is lost", "runs", "reconnects", "restarts"} {
		t.Run(owner, func(t *testing.T) {
			withSite(t, func(s *site) {
				source := archive.Source{Storage: s.db, ID: "site"}
				old, stop := s.runReplaceable()
				pass(time.Minute)
				if owner != "runs" {
					s.ok(stop())
				}
				err := opening.Private[*archive.Archiver]().StakeClaim(s.Context(), s.open())
				if errors.Is(err, archive.ErrForeign) != (owner == "runs") {
					s.Fatalf("the claim: %v", err)
				}
				db, err := s.restore(archive.Target{})
				s.ok(err)
				switch owner {
				case "runs":
					s.ok(stop())
				case "reconnects": // and continues its run
					ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
					defer cancel()
					old.WatchClaims(ctx, source)
				case "restarts":
					_, stop = s.start(source)
					s.ok(stop())
				}
				pass(time.Hour)
				s.ok(s.open().Adopt(s.Context(), ""))
				ar, _ := s.start(archive.Source{Storage: db, ID: "successor"})
				if waits := ar.Status().Run == ""; waits != (owner != "is lost") {
					s.Errorf("the successor waits: %t", waits)
				}
			})
		})
	}
}
