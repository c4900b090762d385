package mirrortests

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// An unreadable blob is not known to be wrong, and has no vote.
func TestUnreadableBlobsAreNotReplaced(t *testing.T) {
	t.Parallel()
	for _, members := range []int{2, 3} {
		t.Run(fmt.Sprint(members), func(t *testing.T) {
			t.Parallel()
			d := newDisks(t, members)
			d.fill()
			d.rewriteBlob(0, "what the blob hXlds") // undecidable, because b2 is unreadable
			d.good[0] = d.all(0)
			d.failBlobs("b2", func(ctx context.Context) error { return syscall.EIO })
			report := d.repair()
			isUnread := func(f raidstorage.Finding) bool { return f.Backend == "b2" && f.Kind == raidstorage.FindingUnreadable }
			if report.Repaired != 0 || !slices.ContainsFunc(report.Listed, isUnread) || len(report.Wrong) > 0 || len(report.Degraded) > 0 {
				t.Errorf("the report is %+v", report)
			}
			d.wantAsBefore()
		})
	}
	t.Run("now and then", func(t *testing.T) {
		t.Parallel()
		d := newDisks(t, 2)
		d.fill()
		failed := false
		d.failBlobs("b2", func(ctx context.Context) (err error) {
			if !failed {
				failed, err = true, syscall.EIO
			}
			return err
		})
		if report := d.repair(); report.Findings != 0 || len(report.Unread) > 0 || !failed {
			t.Errorf("the report is %+v", report)
		}
		d.wantAsBefore()
		d.wantInSync("b1", "b2")
	})
}

// A repaired record still counts as repaired if its blob cannot be judged.
func TestRecordCountsAsRepairedIfItsBlobIsUndecidable(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 3)
	m := d.fill()
	d.corruptFile(1, blobRecord, 3, "#")
	d.failBlobs("b3", func(context.Context) error { return syscall.EIO })
	report, err := m.Verify(t.Context(), raidstorage.VerifyOptions{Repair: true})
	if err != nil || report.Repaired != 1 || report.Findings != 1 || len(report.Degraded) > 0 {
		t.Errorf("the report is %+v, %v", report, err)
	}
	d.failBlobs("b3", func(context.Context) error { return nil })
	d.wantAsBefore()
	d.wantInSync("b1", "b2", "b3")
}

// After a record is repaired, a blob that differs with no majority is still reported.
func TestRecordRepairReportsAnUndecidableBlob(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 3)
	m := d.fill()
	d.corruptFile(1, blobRecord, 3, "#")
	d.rewriteBlob(1, "what the blob hXlds")
	d.rewriteBlob(2, "what the blob hYlds")
	report, err := m.Verify(t.Context(), raidstorage.VerifyOptions{Repair: true})
	told := 0
	for _, f := range report.Listed {
		if strings.Contains(f.Detail, "no copy of the blob") && !f.Wrong {
			told++
		}
	}
	if err != nil || report.Repaired != 1 || told != 3 || len(report.Degraded) > 0 {
		t.Errorf("the report is %+v, %v", report, err)
	}
	d.wantInSync("b1", "b2", "b3")
}

// If all full backends are available, a missing blob is copied from those that have it (rule V9).
func TestRepairRestoresABlobThatMostBackendsLost(t *testing.T) {
	t.Parallel()
	for members, gone := range map[int][]int{2: {1}, 3: {1, 2}} {
		d := newDisks(t, members)
		d.fill()
		for _, i := range gone {
			if err := os.Remove(d.blob(i)); err != nil {
				t.Fatal(err)
			}
		}
		if report := d.repair(); report.Repaired != int64(len(gone)) || report.Findings != int64(len(gone)) || len(report.Degraded) > 0 {
			t.Errorf("%d: the report is %+v", members, report)
		}
		d.wantAsBefore()
	}
}

// While a backend that may have the correct blob is down, a missing blob is copied only from a
// majority. Otherwise a single replica would count twice from then on.
func TestRepairOfAMissingBlobNeedsAMajorityWhileOneIsAway(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 3)
	d.fill()
	d.disable("b3")
	d.corruptWith(func() {
		if err := os.Remove(d.blob(1)); err != nil {
			t.Fatal(err)
		}
	})
	if report := d.repair(); report.Repaired != 0 || report.Findings != 1 || slices.Contains(report.Degraded, "b1") {
		t.Errorf("the report is %+v", report)
	}
	if _, err := os.Stat(filepath.Join(d.dirs[1], "blobs", "damaged")); err == nil {
		t.Error("something was kept")
	}
	d.wantUnchanged()
}

// A blob read that hangs times out, and does not block commits.
func TestRepairOfBlobsHasADeadline(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 3)
		d.cfg.Timeouts.Read = 2 * time.Second
		m := d.fill()
		d.corruptWith(func() { d.rewriteBlob(1, "what the blob hXlds") })
		n := 0
		d.failBlobs("b1", func(ctx context.Context) error {
			if n++; n != 4 { // the fourth read makes the copy
				return nil
			}
			for i := range raidstorage.OID(5) {
				if _, err := mirrorfixture.Commit(m, 20+i, storagetest.Pickled("meanwhile")); err != nil {
					t.Error(err)
				}
			}
			<-ctx.Done()
			return ctx.Err()
		})
		begun := time.Now()
		report := d.repair()
		if took := time.Since(begun); took > 20*time.Second || report.Repaired != 0 || !slices.Equal(report.Degraded, []string{"b2"}) || n != 4 {
			t.Errorf("after %v and %d reads the report is %+v", took, n, report)
		}
		d.wantDamaged("b2")
	})
}

// releasesLate releases its staged blobs just after the first call of BlobStamp, unless a caller
// waits for the release.
type releasesLate struct{ *filestorage.Storage }

func (s releasesLate) TakeBlobs(ctx context.Context, blobs []storage.NewBlob) ([]storage.TakenBlob, error) {
	all, err := s.Storage.TakeBlobs(ctx, blobs)
	for i := range all {
		all[i] = releasedLate{all[i]}
	}
	return all, err
}

func (s releasesLate) BlobStamp(ctx context.Context, oid raidstorage.OID, tid raidstorage.TID) (string, error) {
	defer time.Sleep(200 * time.Millisecond)
	return s.Storage.BlobStamp(ctx, oid, tid)
}

type releasedLate struct{ storage.TakenBlob }

func (b releasedLate) Release() {
	time.Sleep(100 * time.Millisecond)
	b.TakenBlob.Release()
}

// The mirror's own cleanup after a commit does not count as a change of the blob.
func TestRepairOfABlobThatWasJustCommitted(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 3)
		for i, b := range d.cfg.Backends {
			d.cfg.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
				_, err := b.Open(ctx)
				return releasesLate{d.storage(b.Name)}, err
			}
		}
		d.fill()
		d.rewriteBlob(1, "what the blob hXlds")
		if report := d.repair(); report.Repaired != 1 || len(report.Degraded) > 0 {
			t.Errorf("the report is %+v", report)
		}
		d.wantAsBefore()
	})
}
