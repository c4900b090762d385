package blobstore

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestTentativeSumsOfAnAbandonedVerificationExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var sums tentativeSums
		wantLater := func(want int) {
			t.Helper()
			<-time.After(tentativeLife * 2 / 3)
			sums.mu.Lock()
			defer sums.mu.Unlock()
			if len(sums.blobs) != want {
				t.Errorf("%d blobs have tentative sums, want %d", len(sums.blobs), want)
			}
		}
		sums.put(Name{OID: 1}, tentativeBlob{})
		wantLater(1)
		sums.put(Name{OID: 2}, tentativeBlob{})
		wantLater(2)
		wantLater(0)
	})
}
