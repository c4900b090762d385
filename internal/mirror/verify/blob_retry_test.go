package verify_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
)

// retryFor runs the background task for a simulated duration, and calls meanwhile halfway through.
func (m *fakeMirror) retryFor(d time.Duration, meanwhile func()) {
	ctx, cancel := context.WithTimeout(m.t.Context(), d)
	defer cancel()
	done := make(chan struct{})
	go func() {
		defer close(done)
		m.RetryMissingBlobs(ctx)
	}()
	time.Sleep(d / 2)
	synctest.Wait()
	meanwhile()
	<-done
}

func TestLostBlobStaysOnRecordUntilEveryReplicaHasIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newMirror(t, 2)
		tid := m.commit(1, "", "blob")
		m.setBlob(0, 1, tid, "")
		m.setBlob(1, 1, tid, "")
		wantFindings(t, m.run(verify.Options{}), "a: blob missing", "b: blob missing")
		m.retryFor(150*time.Second, func() {
			if want := new(verify.BlobList).Append(compare.BlobID{OID: 1, TID: tid}); !m.lost.Equal(want) {
				t.Errorf("got lost blobs %v, want %v", m.lost, want)
			}
			m.setBlob(1, 1, tid, "blob")
		})
		m.wantBlobs(1, tid, "blob", "blob")
		if m.lost != nil || m.PartialBlobs() != nil || m.all[0].repairs != 1 {
			t.Errorf("lost: %v; partial: %v; %d repairs", m.lost, m.PartialBlobs(), m.all[0].repairs)
		}
	})
}

func TestCopyOfALateBlobFollowsOnlyAGrowingSource(t *testing.T) {
	t.Parallel()
	for source, want := range map[string]string{"partial and more": "partial and more", "changed and more": "partial"} {
		synctest.Test(t, func(t *testing.T) {
			m := newMirror(t, 2)
			tid := m.commit(1, "", "partial")
			m.setBlob(1, 1, tid, "")
			m.SuspectBlob(compare.BlobID{OID: 1, TID: tid})
			m.retryFor(150*time.Second, func() { m.setBlob(0, 1, tid, source) })
			m.wantBlobs(1, tid, source, want)
		})
	}
}

func TestBlobIsNotCopiedWhileAFullBackendIsAbsent(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newMirror(t, 3)
		tid := m.commit(1, "", "good")
		m.setBlob(0, 1, tid, "evil")
		m.setBlob(1, 1, tid, "")
		m.remove("c")
		m.SuspectBlob(compare.BlobID{OID: 1, TID: tid})
		m.retryFor(150*time.Second, func() {})
		m.wantBlobs(1, tid, "evil", "", "good")
		if m.PartialBlobs() == nil {
			t.Error("the missing blob is not reported")
		}
	})
}
