package mirrortests

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// readErrors makes reads of some files fail, until a file is replaced.
type readErrors struct {
	mu  sync.Mutex
	bad []badPlace
}

type badPlace struct {
	file   os.FileInfo
	offset int64
	err    error
}

type failingPeers struct {
	heal.Peers
	*readErrors
}

func (d *disks) withReadErrors() *readErrors {
	e := new(readErrors)
	for i, b := range d.cfg.Backends {
		d.cfg.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			return b.Open(openargs.WithPeers(ctx, failingPeers{openargs.Of(ctx).Peers, e}))
		}
	}
	return e
}

func (e *readErrors) add(t *testing.T, path string, offset int64, failure error) {
	f, err := os.Open(path) // it stays open, so that no replacement gets its inode
	wantSame(t, "open", err, nil)
	t.Cleanup(func() { f.Close() })
	info, err := f.Stat()
	wantSame(t, "stat", err, nil)
	e.mu.Lock()
	defer e.mu.Unlock()
	e.bad = append(e.bad, badPlace{info, offset, failure})
}

func (e *readErrors) clear() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.bad = nil
}

// ReadAt implements heal.TestDisk.
func (e *readErrors) ReadAt(f *os.File, b []byte, off int64) (int, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	info, _ := f.Stat()
	for _, bad := range e.bad {
		if os.SameFile(info, bad.file) && off <= bad.offset && bad.offset < off+int64(len(b)) {
			return 0, &os.PathError{Op: "read", Path: f.Name(), Err: bad.err}
		}
	}
	return f.ReadAt(b, off)
}

// addBlobs commits n blobs, each in its own transaction.
func (d *disks) addBlobs(n int) {
	for i := range n {
		storagetest.Transact(d.t, d.m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
			return raidstorage.StoreBlob(d.t.Context(), txn, raidstorage.OID(100+i), 0, []byte(blobRecord), strings.NewReader(fmt.Sprint("contents of blob ", i)))
		})
	}
}

// blobOf returns the file of the blob with the given contents.
func (d *disks) blobOf(i int, contents string) string {
	for path, b := range d.all(i) {
		if string(b) == contents {
			return path
		}
	}
	d.t.Fatalf("no blob has the contents %q", contents)
	return ""
}

func damageMessage(m *raidstorage.Mirror) string {
	for _, w := range m.Status().Warnings {
		if w.Kind == raidstorage.WarningDamage {
			return w.Message
		}
	}
	return ""
}

func wantContains(t *testing.T, what, got, want string) {
	t.Helper()
	if !strings.Contains(got, want) {
		t.Fatalf("%s: got %q, which lacks %q", what, got, want)
	}
}

func wantNoFaults(t *testing.T, m *raidstorage.Mirror) {
	t.Helper()
	for _, b := range m.Status().Backends {
		wantSame(t, "state and faults of "+b.Name, fmt.Sprint(b.State, b.Counters.Faults), fmt.Sprint(raidstorage.StateInSync, 0))
	}
}

// Without rule Q13: a file that a virus scanner has locked drops a healthy backend again and again, and the other
// blobs never get their sums.
func TestLockedBlobIsOneFindingAndTheOthersGetTheirSums(t *testing.T) {
	for _, lockedOn := range [][]int{{0}, {0, 1}} {
		t.Run(fmt.Sprint(lockedOn), func(t *testing.T) {
			onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
				disk := d.withReadErrors()
				d.fillWithoutSums(func() { d.addBlobs(3) })
				for _, i := range lockedOn {
					disk.add(t, d.blobOf(i, "contents of blob 1"), 0, syscall.EACCES)
				}
				m := d.restartAndIdle()
				wantNoFaults(t, m)
				last := m.Status().Scrub.Last
				wantSame(t, "findings and unread backends", [2]int{int(last.Findings), len(last.Unread)}, [2]int{len(lockedOn), 0})
				wantContains(t, "warning", damageMessage(m), d.blobOf(0, "contents of blob 1")+": permission denied")

				later := d.blobOf(0, "contents of blob 2")
				wantSame(t, "cut", errors.Join(os.Chmod(later, 0o600), os.Truncate(later, 3)), nil)
				rev, err := m.LoadBefore(t.Context(), 102, raidstorage.MaxTID)
				wantSame(t, "load", err, nil)
				blob, _ := mirrorfixture.ReadBlob(m.OpenBlob(t.Context(), 102, rev.Serial))
				wantSame(t, "a later blob", blob, "contents of blob 2")

				disk.clear()
				wantSame(t, "findings after the unlocking", verify(t, m, raidstorage.VerifyOptions{Blobs: true, KeepAll: true}).Findings, 0)
				wantSame(t, "warning after the unlocking", damageMessage(m), "")
			})
		})
	}
}

func TestUnreadableBlobWithoutSumsIsReplacedIfTheCauseOrTheOperatorAllowsIt(t *testing.T) {
	for _, c := range []struct {
		err      error
		opts     raidstorage.VerifyOptions
		replaced int64
	}{
		{syscall.EIO, raidstorage.VerifyOptions{}, 1},
		{syscall.EIO, raidstorage.VerifyOptions{KeepAll: true}, 0},
		{syscall.EACCES, raidstorage.VerifyOptions{}, 0},
		{syscall.EACCES, raidstorage.VerifyOptions{Repair: true}, 1},
	} {
		t.Run(fmt.Sprint(c.err, c.opts.KeepAll, c.opts.Repair), func(t *testing.T) {
			onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
				disk := d.withReadErrors()
				d.fillWithoutSums()
				d.cfg.AutoRecover, d.cfg.Scrub.Interval, c.opts.Blobs = raidstorage.AutoRecoverOff, 0, true
				disk.add(t, d.blobFiles(0)[0], 0, c.err)
				m := d.restartAndIdle()
				r := verify(t, m, c.opts)
				wantSame(t, "findings and repairs", [2]int64{r.Findings, r.Repaired}, [2]int64{1, c.replaced})
				wantSame(t, "warning", warnsOfDamage(m), c.replaced == 0)
				d.wantObjectAndBlob()
				wantNoFaults(t, m)
				wantSame(t, "findings afterwards", verify(t, m, raidstorage.VerifyOptions{Blobs: true, KeepAll: true}).Findings, 1-c.replaced)
			})
		})
	}
}

func TestBlobIsNotLostWhileItsOnlyFileIsLocked(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		disk := d.withReadErrors()
		m := d.fill()
		disk.add(t, d.blobFiles(0)[0], 0, syscall.EACCES)
		wantSame(t, "remove", os.Remove(d.blobFiles(1)[0]), nil)
		r := verify(t, m, raidstorage.VerifyOptions{Blobs: true, Repair: true})
		wantSame(t, "findings, and whether it is lost", fmt.Sprint(r.Findings, r.LostBlobs != nil), "2 false")
		wantNoFaults(t, m)
	})
}

func TestMissingBlobIsRestoredBesideALockedOne(t *testing.T) {
	onCheckedFiles(t, 3, func(t *testing.T, d *disks) {
		disk := d.withReadErrors()
		m := d.fill()
		disk.add(t, d.blobFiles(0)[0], 0, syscall.EACCES)
		wantSame(t, "remove", os.Remove(d.blobFiles(1)[0]), nil)
		r := verify(t, m, raidstorage.VerifyOptions{Blobs: true})
		wantSame(t, "findings and repairs", [2]int64{r.Findings, r.Repaired}, [2]int64{2, 1})
		wantNoFaults(t, m)
		d.wantAsBefore()
	})
}

// Such a backend, like a ZEO server, does not state that the error concerns only one file.
func TestBlobThatAnUncheckedBackendCannotReadIsOneFinding(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 2)
		m := d.fill()
		d.blobErrors["b1"] = func(context.Context) error { return syscall.EACCES }
		d.corruptFile(0, "the last one", 0, "T")
		r := verify(t, m, raidstorage.VerifyOptions{Blobs: true})
		wantSame(t, "the first finding", fmt.Sprint(r.Listed[0].Kind, r.Listed[0].OID, r.Listed[0].Wrong), fmt.Sprint(raidstorage.FindingUnreadable, raidstorage.OID(4), false))
		wantSame(t, "the later difference", r.Listed[1].OID, 5)
		wantNoFaults(t, m)
	})
}

func TestBadSectorInALogWithoutSumsIsOneFinding(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		disk := d.withReadErrors()
		d.fillWithoutSums(func() {
			for i := range 200 {
				storagetest.Commit(t, d.m, map[raidstorage.OID]string{raidstorage.OID(100 + i): storagetest.Pickled(fmt.Sprint("page ", i, strings.Repeat(".", 500)))})
			}
		})
		d.cfg.AutoRecover, d.cfg.Scrub.Interval = raidstorage.AutoRecoverOff, 0
		m := d.restartAndIdle()
		disk.add(t, d.file(0), 50_000, syscall.EIO)
		r := verify(t, m, raidstorage.VerifyOptions{Blobs: true})
		wantSame(t, "transactions and findings", [2]int64{r.Transactions, r.Findings}, [2]int64{207, 1})
		wantContains(t, "warning", damageMessage(m), d.file(0)+" (4096 bytes at offset 49152)")
		wantNoFaults(t, m)
		wantSame(t, "the other backend has most of its sums", *m.Status().Backends[1].Checked > 0.8, true)
	})
}

func TestKeepAllReportsFailedSumsAndChangesNothing(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.cfg.Scrub.Interval = 30 * 24 * time.Hour
		m := d.fill()
		d.corruptWith(func() {
			d.cutBlob(0, 4)
			d.cutBlob(1, 4)
			d.corruptFile(1, "another object", 0, "A")
		})
		r := verify(t, m, raidstorage.VerifyOptions{Blobs: true, KeepAll: true})
		var blobs []string
		for _, f := range r.Listed {
			if f.OID == 4 && f.Kind == raidstorage.FindingChecksum {
				blobs = append(blobs, f.Backend)
			}
		}
		wantSame(t, "backends whose blob fails its sums", fmt.Sprint(blobs), "[b1 b2]")
		letPass(time.Hour) // no scrub comes forward
		d.wantUnchanged()
		wantNoFaults(t, m)
		wantSame(t, "warning", warnsOfDamage(m), true)
	})
}

// A truncation moves the blobs to the saved log with their bad sectors, where nothing can repair them.
func TestWarningOfABadBlobDoesNotOutlastAResync(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		disk := d.withReadErrors()
		m := d.fill()
		d.addBlobs(1)
		disk.add(t, d.blobOf(0, "contents of blob 0"), 0, syscall.EIO)
		name := m.Status().Backends[0].Name
		wantSame(t, "disable", m.Disable(t.Context(), name, "bad sector"), nil)
		s, err := filestorage.Open(t.Context(), d.file(0), filestorage.Options{BlobDir: filepath.Join(d.dirs[0], "blobs")})
		wantSame(t, "open", err, nil)
		wantSame(t, "truncate", errors.Join(s.TruncateAfter(t.Context(), d.tids[0], m.Status().LastTID), s.Close()), nil)
		wantSame(t, "recover", m.Recover(t.Context(), name), nil)
		r := verify(t, m, raidstorage.VerifyOptions{Blobs: true})
		wantSame(t, "repaired findings", r.Repaired, r.Findings)
		wantSame(t, "warning", damageMessage(m), "")
	})
}
