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
	"github.com/zeoraid/raidstorage/internal/mirrortest"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A blob that cannot be read is not one that is wrong: it is never replaced for that.
func TestUnreadableBlobsAreNotReplaced(t *testing.T) {
	t.Parallel()
	for _, members := range []int{2, 3} {
		t.Run(fmt.Sprint(members), func(t *testing.T) {
			t.Parallel()
			d := newDisks(t, members)
			d.fill()
			d.rewriteBlob(0, "what the blob hXlds") // and b2 cannot be read: nobody can tell
			d.good[0] = d.all(0)
			d.hurtBlobs("b2", func(ctx context.Context) error { return syscall.EIO })
			report := d.repair()
			if report.Repaired != 0 || report.Unread["b2"] == "" || len(report.Wrong) > 0 || len(report.Degraded) > 0 {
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
		d.hurtBlobs("b2", func(ctx context.Context) (err error) {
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

// A record that was put right stays so, whatever its blob is: one that cannot be judged says
// nothing about who was repaired.
func TestRepairOfARecordWhoseBlobCannotBeJudged(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 3)
	m := d.fill()
	d.rot(1, blobRecord, 3, "#")
	d.hurtBlobs("b3", func(context.Context) error { return syscall.EIO })
	report, err := m.Verify(t.Context(), raidstorage.VerifyOptions{Repair: true})
	if err != nil || report.Repaired != 1 || report.Findings != 1 || len(report.Degraded) > 0 {
		t.Errorf("the report is %+v, %v", report, err)
	}
	d.hurtBlobs("b3", func(context.Context) error { return nil })
	d.wantAsBefore()
	d.wantInSync("b1", "b2", "b3")
}

// Nor does a blob go unnoticed that differs when the data have been put right, and of which
// no copy has a majority.
func TestRepairOfARecordTellsOfItsBlob(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 3)
	m := d.fill()
	d.rot(1, blobRecord, 3, "#")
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

// V9: a file that is missing comes from those who have it, if all full backends are there.
func TestRepairOfABlobThatMostHaveLost(t *testing.T) {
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

// While a backend is away that may have the right one, a missing file is copied from a majority
// only: else the one copy would count twice ever after.
func TestRepairOfAMissingBlobNeedsAMajorityWhileOneIsAway(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 3)
	d.fill()
	d.disable("b3")
	d.hurtBy(func() {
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

// A blob that hangs costs its deadline and holds up no commit.
func TestRepairOfBlobsHasADeadline(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 3)
		d.cfg.Timeouts.Read = 2 * time.Second
		m := d.fill()
		d.hurtBy(func() { d.rewriteBlob(1, "what the blob hXlds") })
		n := 0
		d.hurtBlobs("b1", func(ctx context.Context) error {
			if n++; n != 4 { // the copy is made
				return nil
			}
			for i := range raidstorage.OID(5) {
				if _, err := mirrortest.Commit(m, 20+i, storagetest.Pickled("meanwhile")); err != nil {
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

// A verification gives up on records when many could not be judged, but not on blobs that are lost.
func TestALostBlobComesBackBehindManyDifferences(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	m := mirrortest.Open(t, d.cfg)
	for oid := range raidstorage.OID(120) {
		text := fmt.Sprintf("object %v", oid)
		if _, err := mirrortest.Commit(m, oid, storagetest.Pickled(text)); err != nil {
			t.Fatal(err)
		}
		d.rot(1, text, 1, "#")
	}
	const content = "what the blob holds"
	storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		return txn.(raidstorage.BlobTxn).StoreBlob(t.Context(), 1000, 0, []byte(blobRecord), strings.NewReader(content))
	})
	var blob string
	for path := range d.all(1) {
		if strings.HasSuffix(path, ".blob") {
			blob = path
		}
	}
	if err := os.Remove(blob); err != nil {
		t.Fatal(err)
	}
	report, err := m.Verify(t.Context(), raidstorage.VerifyOptions{})
	if got := string(d.all(1)[blob]); err != nil || got != content {
		t.Errorf("the blob has %q after %d findings, %v", got, report.Findings, err)
	}
}

// releasesLate lets go of the blobs that it has taken just after the first stamp was asked for,
// unless somebody waits for that.
type releasesLate struct{ *filestorage.Storage }

func (s releasesLate) TakeBlobs(ctx context.Context, blobs []raidstorage.NewBlob) ([]raidstorage.TakenBlob, error) {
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

type releasedLate struct{ raidstorage.TakenBlob }

func (b releasedLate) Release() {
	time.Sleep(100 * time.Millisecond)
	b.TakenBlob.Release()
}

// The mirror's own tidying after a commit is no change of a blob.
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
