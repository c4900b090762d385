package mirrortests

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

func (d *disks) loseAllBlobs(i int) {
	d.t.Helper()
	if err := os.RemoveAll(filepath.Join(d.dirs[i], "blobs")); err != nil {
		d.t.Fatal(err)
	}
}

func wantStates(t *testing.T, m *raidstorage.Mirror, want ...string) {
	t.Helper()
	var in []string
	for _, b := range m.Status().Backends {
		if b.State == raidstorage.StateInSync {
			in = append(in, b.Name)
		}
	}
	if !slices.Equal(in, want) {
		t.Errorf("in sync are %v, want %v", in, want)
	}
}

// A backend's blob disk is not mounted at startup, but its data file is intact. The backend is not
// in sync, even at the next start when the directory looks used. A recovery restores all blobs.
func TestBackendWithAnUnmountedBlobDiskNeedsARecovery(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	m := d.fill()
	tids := d.blobs(m, 20, 21)
	for range 2 {
		m.Close()
		if d.blobsOf(1) > 0 {
			d.loseAllBlobs(1)
		}
		m = mirrorfixture.Open(t, d.cfg)
		wantStates(t, m, "b1")
		wantBlob(t, m, 20, tids[0])
	}
	if err := m.Recover(t.Context(), "b2"); err != nil {
		t.Fatal(err)
	}
	wantStates(t, m, "b1", "b2")
	for i, oid := range []raidstorage.OID{20, 21} {
		wantBlob(t, d.storage("b2"), oid, tids[i])
	}
	m.Close()
	wantStates(t, mirrorfixture.Open(t, d.cfg), "b1", "b2")
}

func (d *disks) blobsOf(i int) int {
	d.t.Helper()
	found, err := filepath.Glob(filepath.Join(d.dirs[i], "blobs", "*", "*", "*", "*", "*", "*", "*", "*", "*.blob"))
	if err != nil {
		d.t.Fatal(err)
	}
	return len(found)
}

// The blob disk is unmounted while the mirror runs, and returns after the blobs were copied to its
// mount point. It lacks the blobs that were committed in between.
//
// Without rule S12: One backend's blob disk is not mounted, or is later mounted over the directory
// to which the blobs were copied. The mirror reports optimal with a single replica of the blobs.
func TestRemountedBlobDiskReceivesTheMissedBlobs(t *testing.T) {
	t.Parallel()
	for what, running := range map[string]bool{"between two starts": false, "under the running mirror": true} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { testRemountedBlobDisk(t, running) })
		})
	}
}

func testRemountedBlobDisk(t *testing.T, running bool) {
	d := newDisks(t, 2)
	m := d.fill()
	d.blobs(m, 20)
	m.Close()
	mount, disk, under := filepath.Join(d.dirs[1], "blobs"), filepath.Join(d.dirs[1], "disk"), filepath.Join(d.dirs[1], "under")
	move := func(from, to string) {
		t.Helper()
		if err := os.Rename(from, to); err != nil {
			t.Fatal(err)
		}
	}
	move(mount, disk)
	m = mirrorfixture.Open(t, d.cfg)
	if err := m.Recover(t.Context(), "b2"); err != nil {
		t.Fatal(err)
	}
	tids := d.blobs(m, 21)
	if !running {
		m.Close()
	}
	move(mount, under)
	move(disk, mount)
	if running {
		time.Sleep(time.Minute) // simulated time
	} else {
		m = mirrorfixture.Open(t, d.cfg)
	}
	wantStates(t, m, "b1")
	if err := m.Recover(t.Context(), "b2"); err != nil {
		t.Fatal(err)
	}
	wantStates(t, m, "b1", "b2")
	wantBlob(t, d.storage("b2"), 21, tids[0])
}

// A refused start has already opened the new directory. The next start must still detect that the
// blobs are missing.
func TestMissingBlobsAreDetectedAfterARefusedStart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 2)
		m := d.fill()
		tids := d.blobs(m, 20)
		if err := m.Disable(t.Context(), "b2", "maintenance"); err != nil {
			t.Fatal(err)
		}
		m.Close()
		d.loseAllBlobs(1)
		away, first := errors.New("not up yet"), d.cfg.Backends[0].Open
		d.cfg.Backends[0].Open = func(context.Context) (raidstorage.Storage, error) { return nil, away }
		if m, err := raidstorage.Open(t.Context(), d.cfg); err == nil {
			m.Close()
			t.Fatal("the start was not refused")
		}
		d.cfg.Backends[0].Open = first
		m = mirrorfixture.Open(t, d.cfg)
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		wantBlob(t, d.storage("b2"), 20, tids[0])
	})
}

// An operator makes the only in-sync backend continue without its blobs. The disk with the old
// blobs returns, and lacks the blobs that were committed in between.
func TestOldBlobDiskReceivesBlobsCommittedWithoutIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 2)
		m := d.fill()
		d.blobs(m, 20)
		if err := m.Disable(t.Context(), "b2", "maintenance"); err != nil {
			t.Fatal(err)
		}
		m.Close()
		mount, disk := filepath.Join(d.dirs[0], "blobs"), filepath.Join(d.dirs[0], "disk")
		if err := os.Rename(mount, disk); err != nil {
			t.Fatal(err)
		}
		m = mirrorfixture.Open(t, d.cfg)
		tids := d.blobs(m, 21)
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		m.Close()
		if err := errors.Join(os.RemoveAll(mount), os.Rename(disk, mount)); err != nil {
			t.Fatal(err)
		}
		m = mirrorfixture.Open(t, d.cfg)
		wantStates(t, m, "b2")
		wantBlob(t, m, 21, tids[0])
		if err := m.Recover(t.Context(), "b1"); err != nil {
			t.Fatal(err)
		}
		wantBlob(t, d.storage("b1"), 21, tids[0])
	})
}

// A recovery that fails while it restores blobs does not count, and its partly filled directory is
// not mistaken for the complete one.
func TestSecondRecoveryRestoresTheRemainingBlobs(t *testing.T) {
	t.Parallel()
	for _, released := range []bool{false, true} {
		t.Run(fmt.Sprint("record of the first version=", released), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { secondRecovery(t, released) })
		})
	}
}

func secondRecovery(t *testing.T, released bool) {
	d := newDisks(t, 2)
	m := d.fill()
	tids := d.blobs(m, 20, 21)
	m.Close()
	if released { // released records have no blob locations
		record, err := d.reg.Load(t.Context())
		record.BlobPlaces = nil
		record.Epoch++
		if err = errors.Join(err, d.reg.CompareAndSet(t.Context(), record)); err != nil {
			t.Fatal(err)
		}
	}
	d.loseAllBlobs(1)
	refuse, second := errors.New("its disk is not mounted"), d.cfg.Backends[1].Open
	d.cfg.Backends[1].Open = func(ctx context.Context) (raidstorage.Storage, error) {
		if raidstorage.MustExist(ctx) {
			return nil, refuse
		}
		return second(ctx)
	}
	m = mirrorfixture.Open(t, d.cfg)
	wantStates(t, m, "b1")
	broken := errors.New("a read error")
	d.faulty("b1").Inject(storagetest.Fault{Call: storagetest.CallOpenBlob, Kind: storagetest.Fail, Err: broken})
	if err := m.Recover(t.Context(), "b2"); err == nil {
		t.Fatal("nothing was wrong")
	}
	d.faulty("b1").Clear()
	if err := m.Recover(t.Context(), "b2"); err != nil {
		t.Fatal(err)
	}
	for i, oid := range []raidstorage.OID{20, 21} {
		wantBlob(t, d.storage("b2"), oid, tids[i])
	}
}

// The blob disk returns after an interrupted recovery, and hides the blobs that were copied to its
// mount point.
func TestBlobDiskRemountedAfterAnInterruptedRecoveryGetsAllBlobs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 2)
		breaks, second := false, d.cfg.Backends[1].Open
		d.cfg.Backends[1].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := second(ctx)
			if breaks && err == nil {
				breaks = false
				s.(*storagetest.FaultyStorage).Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Disconnect, After: 2, Times: 1})
			}
			return s, err
		}
		m := d.fill()
		tids := d.blobs(m, 20)
		if err := m.Disable(t.Context(), "b2", "maintenance"); err != nil {
			t.Fatal(err)
		}
		tids = append(tids, d.blobs(m, 21, 22, 23)...)
		mount, disk, under := filepath.Join(d.dirs[1], "blobs"), filepath.Join(d.dirs[1], "disk"), filepath.Join(d.dirs[1], "under")
		if err := os.Rename(mount, disk); err != nil {
			t.Fatal(err)
		}
		breaks = true
		if err := m.Recover(t.Context(), "b2"); err == nil || d.blobsOf(1) == 0 {
			t.Fatalf("the recovery did not break off after the first blobs: %v, %d blobs", err, d.blobsOf(1))
		}
		if err := errors.Join(os.Rename(mount, under), os.Rename(disk, mount)); err != nil {
			t.Fatal(err)
		}
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		for i, tid := range tids {
			wantBlob(t, d.storage("b2"), raidstorage.OID(20+i), tid)
		}
	})
}

// Two backends have each lost a different blob. The third backend receives both blobs.
func TestRecoveryCollectsBlobsFromAllSources(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 3)
	m := d.fill()
	tids := d.blobs(m, 20, 21)
	m.Close()
	d.loseAllBlobs(2)
	d.lose(0, 21, tids[1])
	d.lose(1, 20, tids[0])
	m = mirrorfixture.Open(t, d.cfg)
	wantStates(t, m, "b1", "b2")
	if err := m.Recover(t.Context(), "b3"); err != nil {
		t.Fatal(err)
	}
	for i, tid := range tids {
		wantBlob(t, d.storage("b3"), raidstorage.OID(20+i), tid)
	}
}

// The server crashes during a commit that reached only one backend, and that backend's blob disk is
// then not mounted. The mirror must start without an operator.
func TestMirrorStartsWithAnUnmountedBlobDiskAfterACrashInACommit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 2)
		m := d.fill()
		last := d.blobs(m, 20)[0]
		m.Close()
		note, err := d.reg.Noted(t.Context())
		if note.End = 0; err == nil { // simulate an unclean shutdown
			err = d.reg.Note(t.Context(), note)
		}
		b2, opened := filestorage.Open(t.Context(), d.file(1), filestorage.Options{})
		if err = errors.Join(err, opened); err != nil {
			t.Fatal(err)
		}
		storagetest.Transact(t, b2, raidstorage.Meta{TID: last + 64}, func(txn raidstorage.Txn) error {
			return txn.Restore(t.Context(), raidstorage.Record{OID: 30, TID: last + 64, Data: []byte("in flight")})
		})
		if err := b2.Close(); err != nil {
			t.Fatal(err)
		}
		d.loseAllBlobs(1)
		m = mirrorfixture.Open(t, d.cfg)
		wantStates(t, m, "b1")
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Error(err)
		}
		wantBlob(t, d.storage("b2"), 20, last)
	})
}

// The blobs of an asynchronous backend are restored too.
func TestBlobsOfAnAsyncBackendAreRestored(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 3)
		d.cfg.Backends[2].Role = raidstorage.RoleAsync
		m := d.fill()
		tids := d.blobs(m, 20)
		for range 2 {
			time.Sleep(time.Minute) // simulated time
			wantBlob(t, d.storage("b3"), 20, tids[0])
			m.Close()
			d.loseAllBlobs(2)
			m = mirrorfixture.Open(t, d.cfg)
		}
	})
}

// At the first start, the replica that has its blobs is the reference for the comparison, even if
// it is not the first backend.
func TestFirstStartPrefersTheReplicaThatHasItsBlobs(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	m := d.fill()
	tids := d.blobs(m, 20, 21)
	m.Close()
	d.loseAllBlobs(0)
	d.cfg.Membership = &raidstorage.MemoryRegister{}
	m = mirrorfixture.Open(t, d.cfg)
	wantStates(t, m, "b2")
	wantBlob(t, m, 20, tids[0])
	if err := m.Recover(t.Context(), "b1"); err != nil {
		t.Fatal(err)
	}
	wantBlob(t, d.storage("b1"), 20, tids[0])
}

// A file that never had blobs is mirrored to an empty second backend. No blobs are reported
// missing.
func TestFileWithoutBlobsIsMirroredWithoutMissingBlobs(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	s, err := filestorage.Open(t.Context(), d.file(0), filestorage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	storagetest.Transact(t, s, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		return txn.Store(t.Context(), 0, 0, []byte(storagetest.Pickled("root")))
	})
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	m := mirrorfixture.Open(t, d.cfg)
	if err := m.Recover(t.Context(), "b2"); err != nil {
		t.Fatal(err)
	}
	d.cfg.WriteQuorum = 2
	for range 2 {
		m.Close()
		m = mirrorfixture.Open(t, d.cfg)
		wantStates(t, m, "b1", "b2")
	}
}

// If no replica has blobs, the mirror does not wait for them: there may never have been any.
func TestMirrorStartsIfNoReplicaHasBlobs(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	d.fill().Close()
	for i := range 2 {
		d.loseAllBlobs(i)
	}
	wantStates(t, mirrorfixture.Open(t, d.cfg), "b1", "b2")
}

// A storage without blob support cannot join backends that have blobs, and the reason includes a
// hint for the operator.
func TestRecoveryOfAStorageWithoutBlobSupportFailsWithAHint(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	m := d.fill()
	err := m.Add(t.Context(), raidstorage.Backend{Name: "b3", Open: func(ctx context.Context) (raidstorage.Storage, error) {
		return filestorage.Open(ctx, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{})
	}})
	if err != nil {
		t.Fatal(err)
	}
	err = m.Recover(t.Context(), "b3")
	mirrorfixture.WantErr[*raidstorage.UnsupportedError](t, "Recover", err)
	if !strings.Contains(err.Error(), "blob-dir") {
		t.Errorf("the error does not name blob-dir: %v", err)
	}
	d.wantInSync("b1", "b2")
}

// An operator moves the blobs of all backends with cp -a blobs/*, which omits the id of each directory.
// Once a scrub has found every blob, an unmounted disk is noticed again. An incomplete copy stays in doubt.
func TestScrubAcceptsBlobDirectoriesThatAllHaveMoved(t *testing.T) {
	t.Parallel()
	for what, complete := range map[string]bool{"with all blobs": true, "without blobs": false} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { testAllBlobDirectoriesMove(t, complete) })
		})
	}
}

func testAllBlobDirectoriesMove(t *testing.T, complete bool) {
	d := newDisks(t, 2)
	m := d.fill()
	d.blobs(m, 20, 21)
	m.Close()
	for i, dir := range d.dirs {
		if err := os.Remove(filepath.Join(dir, "blobs", ".raidstorage-id")); err != nil {
			t.Fatal(err)
		}
		if !complete {
			d.loseAllBlobs(i)
		}
	}
	d.cfg.Scrub.Interval = time.Hour
	m = mirrorfixture.Open(t, d.cfg)
	wantStates(t, m, "b1", "b2")
	time.Sleep(90 * time.Minute) // simulated time
	if m.Status().Scrub.Runs == 0 {
		t.Fatal("no scrub has run")
	}
	m.Close()

	d.loseAllBlobs(1)
	if m = mirrorfixture.Open(t, d.cfg); complete {
		wantStates(t, m, "b1")
	} else {
		wantStates(t, m, "b1", "b2") // b1 is no better
	}
}
