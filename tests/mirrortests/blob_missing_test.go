package mirrortests

import (
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// blobs commits a blob for each oid, and returns their tids.
func (d *disks) blobs(m *raidstorage.Mirror, oids ...raidstorage.OID) (tids []raidstorage.TID) {
	d.t.Helper()
	for _, oid := range oids {
		tids = append(tids, storagetest.Transact(d.t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
			return txn.(raidstorage.BlobTxn).StoreBlob(d.t.Context(), oid, 0, []byte(blobRecord), strings.NewReader("blob "+oid.String()))
		}))
	}
	return tids
}

// settle waits until the temporary links of staged blobs have been removed in the background.
// Removing a link changes the file's timestamps, which would make a concurrent verification
// inconclusive.
func (d *disks) settle() {
	d.t.Helper()
	for i := range d.dirs {
		for left := []string{""}; len(left) > 0; runtime.Gosched() {
			var err error
			if left, err = filepath.Glob(filepath.Join(d.dirs[i], "blobs", "tmp", "*.tmp")); err != nil || d.t.Context().Err() != nil {
				d.t.Fatal(left, err)
			}
		}
	}
}

// blobFile returns the path of a blob's file.
func (d *disks) blobFile(i int, oid raidstorage.OID, tid raidstorage.TID) string {
	d.t.Helper()
	found, err := filepath.Glob(filepath.Join(d.dirs[i], "blobs", "*", "*", "*", "*", "*", "*", "*", "0x"+oid.String()[14:], "0x"+tid.String()+".blob"))
	if err != nil || len(found) != 1 {
		d.t.Fatal(found, err)
	}
	return found[0]
}

func (d *disks) lose(i int, oid raidstorage.OID, tid raidstorage.TID) {
	d.t.Helper()
	if err := os.Remove(d.blobFile(i, oid, tid)); err != nil {
		d.t.Fatal(err)
	}
}

func wantBlob(t *testing.T, s raidstorage.BlobLoader, oid raidstorage.OID, tid raidstorage.TID) {
	t.Helper()
	blob, err := s.OpenBlob(t.Context(), oid, tid)
	if err != nil {
		t.Errorf("blob of object %v: %v", oid, err)
		return
	}
	defer blob.Close()
	if got, err := io.ReadAll(blob); err != nil || string(got) != "blob "+oid.String() {
		t.Errorf("the blob of object %v is %q, %v", oid, got, err)
	}
}

// A resync completes although the source has lost blobs, including one of the last transaction. The
// record and a verification list them, and the mirror keeps working (rule V9).
//
// Without rule V9: A site with one lost blob never gets a second replica, or a blob that arrives
// late stays on one disk.
func TestV9ARecoveryCopiesRecordsWhoseBlobsAreLost(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	m := d.fill()
	tids := d.blobs(m, 20, 21, 22)
	if err := m.Disable(t.Context(), "b2", "test"); err != nil {
		t.Fatal(err)
	}
	d.lose(0, 20, tids[0])
	d.lose(0, 22, tids[2])
	d.dirs[1] = t.TempDir() // an empty disk
	for range 2 {           // the second recovery starts from the copied data
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		d.wantInSync("b1", "b2")
		if err := m.Disable(t.Context(), "b2", "test"); err != nil {
			t.Fatal(err)
		}
	}
	if err := m.Recover(t.Context(), "b2"); err != nil {
		t.Fatal(err)
	}
	wantBlob(t, d.storage("b2"), 21, tids[1])
	lost := []raidstorage.LostBlob{{OID: 20, TID: tids[0]}, {OID: 22, TID: tids[2]}}
	events := m.Watch(t.Context())
	for m.Status().Membership.LostBlobs == nil { // recorded once the commit slot is free
		<-events
	}
	if l := m.Status().Membership.LostBlobs; l == nil || l.Count != 2 || !slices.Equal(l.First, lost) {
		t.Errorf("the membership record lists the lost blobs %+v", l)
	}
	report := verify(t, m, raidstorage.VerifyOptions{})
	if report.Findings != 4 || len(report.Wrong) > 0 || len(report.Degraded) > 0 || report.LostBlobs == nil || !slices.Equal(report.LostBlobs.First, lost) {
		t.Errorf("the report is %+v", report)
	}
	for _, f := range report.Listed {
		if f.Kind != raidstorage.FindingBlob || strings.Contains(f.String(), "correct copy unknown") {
			t.Errorf("finding: %v", f)
		}
	}
	d.wantInSync("b1", "b2")
}

// A blob that one backend has lost is read from another, whichever is tried first. It is included
// in copies of the log, and is restored on the backend that lost it (rule V9).
func TestV9BlobLostOnOneBackendIsReadElsewhereAndRestored(t *testing.T) {
	t.Parallel()
	for _, members := range []int{2, 3} {
		d := newDisks(t, members)
		m := d.fill()
		tids := d.blobs(m, 20, 21)
		d.settle()
		d.lose(0, 20, tids[0])
		d.lose(1, 21, tids[1])
		for range members {
			for txn, err := range m.Iterate(t.Context(), tids[0], tids[1]) {
				if err != nil {
					t.Fatal(err)
				}
				for r, err := range txn.Records {
					if err != nil {
						t.Fatal(err)
					}
					blob, err := r.OpenBlob(t.Context())
					if err != nil {
						t.Fatalf("%d members: the log lacks the blob of object %v: %v", members, r.OID, err)
					}
					blob.Close()
				}
			}
		}
		report := verify(t, m, raidstorage.VerifyOptions{})
		if report.Findings != 2 || report.Repaired != 2 || len(report.Degraded) > 0 {
			t.Errorf("%d members: the report is %+v", members, report)
		}
		for i := range members {
			wantBlob(t, d.storage(mirrorfixture.Name(i)), 20, tids[0])
			wantBlob(t, d.storage(mirrorfixture.Name(i)), 21, tids[1])
		}
	}
}

// A recovery with a full comparison restores the blobs that the target has lost (rule V9).
func TestV9FullRecoveryRestoresLostBlobs(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	m := d.fill()
	tids := d.blobs(m, 20, 21)
	if err := m.Disable(t.Context(), "b2", "test"); err != nil {
		t.Fatal(err)
	}
	d.lose(1, 20, tids[0])
	d.lose(1, 21, tids[1])
	if err := m.RecoverWith(t.Context(), "b2", raidstorage.RecoverOptions{Full: true}); err != nil {
		t.Fatal(err)
	}
	wantBlob(t, d.storage("b2"), 20, tids[0])
	wantBlob(t, d.storage("b2"), 21, tids[1])
	if report := verify(t, m, raidstorage.VerifyOptions{Blobs: true}); report.Findings != 0 {
		t.Errorf("the report is %+v", report)
	}
}

// The mirror first starts with replicas that were copied by hand. Their tails match, but one lacks
// the blobs. They are copied automatically, and only once.
func TestManuallyCopiedReplicaGetsItsMissingBlobs(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	m := d.fill()
	tids := d.blobs(m, 20, 21)
	err := m.Close()
	if err != nil {
		t.Fatal(err)
	}
	d.lose(1, 20, tids[0])
	log := make(lines, 1000)
	d.cfg.Membership, d.cfg.StateDir, d.cfg.AutoRecover = nil, t.TempDir(), raidstorage.AutoRecoverOn
	d.cfg.Logger = slog.New(slog.NewTextHandler(log, nil))
	if m, err = raidstorage.Open(t.Context(), d.cfg); err != nil {
		t.Fatal(err)
	}
	for line := range log {
		if strings.Contains(line, "backends were compared") {
			if !strings.Contains(line, "findings=1 repaired=1") {
				t.Error(line)
			}
			break
		}
	}
	wantBlob(t, d.storage("b2"), 20, tids[0])
	m.Close()
	if m, err = raidstorage.Open(t.Context(), d.cfg); err != nil {
		t.Fatal(err)
	}
	m.Close()
	close(log)
	for line := range log {
		if strings.Contains(line, "compare") {
			t.Errorf("at the second start: %s", line)
		}
	}
}

// lines sends log output to a channel, so that a test can wait for it.
type lines chan string

// Write implements io.Writer.
func (l lines) Write(line []byte) (int, error) {
	l <- string(line)
	return len(line), nil
}
