//go:build long

package histories_test

import (
	"fmt"
	"testing"
	"time"
)

// BenchmarkFollowingOverALink measures how fast a ZEO server catches up after an outage, over a
// link with a 200 ms round trip and 1% packet loss. -benchtime 100x is enough.
func BenchmarkFollowingOverALink(b *testing.B) {
	for _, kind := range mixedKinds() {
		if kind.server == nil {
			continue
		}
		for _, size := range []int{1000, 20_000} {
			b.Run(fmt.Sprintf("%s/%d bytes", kind.name, size), func(b *testing.B) {
				w := newLinkWorld(b, kind)
				w.plain = true
				w.open()
				w.commit(size)
				w.await("following at first", caughtUp, nil)
				w.link.freeze(true)
				for range b.N {
					w.commit(size)
				}
				bytes := w.status().LagBytes
				b.SetBytes(bytes / int64(b.N))
				b.ResetTimer()
				began := time.Now()
				w.link.freeze(false)
				w.await("caught up", caughtUp, nil)
				took := time.Since(began)
				b.StopTimer()
				b.ReportMetric(float64(b.N)/took.Seconds(), "txn/s")
				if missing := w.wantPrefix(); missing != 0 {
					b.Errorf("the async backend lacks %d transactions", missing)
				}
			})
		}
	}
}
