//go:build long

package archive_test

import (
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
)

func TestWrongClockExpiresNothingAndUpkeepContinues(t *testing.T) {
	for name, meanwhile := range map[string]func(*site){
		"idle": func(s *site) { s.serve(3 * time.Hour) },
		"commits": func(s *site) {
			s.dateAhead()
			s.commit(s.db, "ahead")
			s.serve(3 * time.Hour)
		},
		"command": func(s *site) {
			for range 2 {
				if report := s.expire(s.cfg.Retention); report.Objects > 0 || report.Postponed == "" {
					s.Errorf("report = %+v", report)
				}
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			withSite(t, func(s *site) {
				past := s.packedPast()
				s.jump(year)
				meanwhile(s)
				s.jump(-year)
				s.serve(2 * day)
				s.wantRestorable(past, true)
				if status := s.serve(17 * day); time.Since(status.Verified).Abs() > 8*day || len(status.Alerts) > 0 {
					s.Errorf("at %v, the status is %+v", time.Now(), status)
				}
				s.wantRestorable(past, false)
			})
		})
	}
}

func TestStoreThatHasLongBeenFullExpires(t *testing.T) {
	t.Run("with the shortest retention", func(t *testing.T) {
		withSite(t, func(s *site) {
			s.twoBases(true)
			pass(year)
			s.refuse(syscall.ENOSPC, "put")
			s.count("deletions", int(s.expire(day).Objects), 0)
			s.expire(time.Hour)
			s.count("bases", len(s.store.keys("manifest")), 1)
		})
	})
	t.Run("in a process that keeps running", func(t *testing.T) {
		withSite(t, func(s *site) {
			past, a := s.packedPast(), s.open()
			s.refuse(syscall.ENOSPC, "put")
			for range 5 {
				pass(day)
				_, err := a.Expire(s.Context(), archive.ExpireOptions{Retention: s.cfg.Retention})
				s.ok(err)
			}
			s.wantRestorable(past, false)
		})
	})
}

func (s *site) expire(retention time.Duration) archive.ExpireReport {
	s.Helper()
	report, err := s.open().Expire(s.Context(), archive.ExpireOptions{Retention: retention})
	s.ok(err)
	return report
}

func TestExpiryResumesAfterLongDowntime(t *testing.T) {
	for name, step := range map[string]func(*site){
		"a server that runs an hour a day": func(s *site) { s.serve(time.Hour); pass(23 * time.Hour) },
		"a daily command":                  func(s *site) { s.expire(s.cfg.Retention); pass(day) },
		"a weekly command":                 func(s *site) { s.expire(s.cfg.Retention); pass(7 * day) },
	} {
		t.Run(name, func(t *testing.T) {
			withSite(t, func(s *site) {
				past := s.packedPast()
				pass(year)
				for range 5 {
					step(s)
				}
				s.wantRestorable(past, false)
			})
		})
	}
}
