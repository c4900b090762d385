//go:build long

package archive_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/archive"
)

// Claimants with random delays and failures of the store race for an archive whose owner may be running.
func TestRandomClaimantsNeverShareAnArchive(t *testing.T) {
	t.Parallel()
	successes := 0
	for seed := range uint64(60) {
		synctest.Test(t, func(t *testing.T) {
			s, random := newSite(t, archive.Options{}), rand.New(rand.NewPCG(seed, 0))
			_, stop := s.runReplaceable()
			alive := seed%3 == 0
			if !alive {
				s.ok(stop())
			}
			claims := []*archive.Claim{s.claim(), s.claim(), s.claim()}
			draws := make(chan *rand.Rand, 1)
			draws <- random
			s.store.setHook(func(op, key string) error {
				r := <-draws
				delay, fail := time.Duration(r.IntN(300))*time.Millisecond, !alive && r.IntN(200) == 0
				draws <- r
				if time.Sleep(delay); fail { // simulated time
					return errStore
				}
				return nil
			})
			results := make(chan error)
			for _, c := range claims {
				go func() {
					err := c.Ask(s.Context())
					if err == nil {
						err = c.Adopt(s.Context())
					}
					results <- err
				}()
			}
			var outcomes []string
			won := 0
			for range claims {
				err := <-results
				if outcomes = append(outcomes, fmt.Sprint(err)); err == nil {
					won++
				}
			}
			if successes += won; won > 1 || alive && won > 0 {
				t.Errorf("seed %d, owner running %t: %q", seed, alive, outcomes)
			}
		})
	}
	if successes == 0 {
		t.Error("no claim ever succeeded")
	}
}
