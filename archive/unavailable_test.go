package archive_test

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
)

func TestOutageAtAnyRequestOfAVerificationIsNoDamage(t *testing.T) {
	withSite(t, func(s *site) {
		for _, text := range []string{"in the base", "in the log"} {
			s.commit(s.db, text, text)
			s.ok(s.sync(s.db, "site"))
		}
		a := s.open()
		var failure error
		for served := int64(0); ; served++ {
			var requests atomic.Int64
			s.store.setHook(func(string, string) error {
				if requests.Add(1) > served {
					return errStore
				}
				return nil
			})
			report, err := a.Verify(s.Context(), archive.VerifyOptions{Full: true})
			if err == nil {
				break
			}
			if failure = err; !errors.Is(err, errStore) || errors.Is(err, archive.ErrDamaged) || len(report.Problems) > 0 {
				s.Fatalf("after %d requests, Verify = %+v, %v", served, report, err)
			}
			s.count("attempts to record damage", strings.Count(fmt.Sprint(s.store.called("put ")), "failed-"), 0)
		}
		if hint := archive.Hint(failure); !strings.Contains(hint, "incomplete") {
			s.Errorf("the hint for %q is %q", failure, hint)
		}
	})
}

// interruptDownloads commits 20 blobs. The store then fails for a while after each download of one.
func (s *site) interruptDownloads(outage time.Duration) {
	for i := range 20 {
		s.commit(s.db, "a", fmt.Sprint("blob ", i))
	}
	var downUntil atomic.Int64
	s.store.setHook(func(op, key string) error {
		if op != "get" || !strings.HasPrefix(key, "blobs/") {
			return nil
		}
		now, until := time.Now().UnixNano(), downUntil.Load()
		if now >= until && downUntil.CompareAndSwap(until, now+int64(outage)) {
			return nil
		}
		time.Sleep(time.Second) // the store's own retries
		return errStore
	})
}

func TestVerifyContinuesWhileItHashesBlobs(t *testing.T) {
	withSite(t, func(s *site) {
		s.interruptDownloads(time.Second)
		s.ok(s.sync(s.db, "site"))
		report, err := s.open().Verify(s.Context(), archive.VerifyOptions{})
		s.ok(err)
		s.count("hashed blobs", int(report.Blobs), 20)
	})
}

func TestServerDoesNotBackOffWhileItHashesBlobs(t *testing.T) {
	withSite(t, func(s *site) {
		s.interruptDownloads(10 * time.Second)
		ar, _ := s.run()
		if pass(15 * time.Minute); ar.Status().Verified.IsZero() {
			s.Errorf("the base is not verified; status: %+v", ar.Status())
		}
	})
}
