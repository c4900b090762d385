package archive_test

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
)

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
