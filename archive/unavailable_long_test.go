//go:build long

package archive_test

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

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
