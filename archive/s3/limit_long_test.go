//go:build long

package s3_test

import (
	"fmt"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestRequestLimitSlowsEveryOperationDown(t *testing.T) {
	t.Parallel()
	const objects, requests = 100, 4 * 100
	for name, q := range map[string]*quota{
		"even":         {requests: 3, period: 20 * time.Millisecond, status: 503},
		"per second":   {requests: 50, period: time.Second, status: 503},
		"very low":     {requests: 2, period: time.Second, status: 429},
		"short pauses": {requests: 5, period: time.Second, status: 503, retryAfter: true},
		"Retry-After":  {requests: 150, period: time.Minute, status: 429, retryAfter: true},
	} {
		withBucket(t, name, func(t *testing.T, b *bucket) {
			b.intercept = q.intercept
			s, start := b.open(t), time.Now()
			var group errgroup.Group
			group.SetLimit(48)
			for i := range objects {
				group.Go(func() error { return useObject(t.Context(), s, fmt.Sprint(i, "/")) })
			}
			testutil.Must(t, group.Wait())
			allowed := requests * q.period / time.Duration(q.requests)
			if simulated := time.Since(start); simulated > 2*allowed+10*time.Second || q.refused > 3*requests {
				t.Errorf("%d requests took %v and %d refusals; the limit allows them in %v", requests, simulated, q.refused, allowed)
			}
		})
	}
}
