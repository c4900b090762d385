package mirrortests

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/mirrortest"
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

// The disk with a member's blobs is not mounted at a start, and its data file is whole. It is
// not in sync, at the next start neither, when the directory looks used, and a recovery gives
// all blobs back.
func TestTheDiskWithTheBlobsIsNotMounted(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	m := d.fill()
	tids := d.blobs(m, 20, 21)
	for range 2 {
		m.Close()
		if d.blobsOf(1) > 0 {
			d.loseAllBlobs(1)
		}
		m = mirrortest.Open(t, d.cfg)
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
	wantStates(t, mirrortest.Open(t, d.cfg), "b1", "b2")
}

func (d *disks) blobsOf(i int) int {
	d.t.Helper()
	found, err := filepath.Glob(filepath.Join(d.dirs[i], "blobs", "*", "*", "*", "*", "*", "*", "*", "*", "*.blob"))
	if err != nil {
		d.t.Fatal(err)
	}
	return len(found)
}

// The disk goes away while the mirror runs, and comes back when the blobs have been copied to
// the folder under it: it lacks those that were committed meanwhile.
func TestTheDiskWithTheBlobsComesBack(t *testing.T) {
	t.Parallel()
	for what, running := range map[string]bool{"between two starts": false, "under the running mirror": true} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { comesBack(t, running) })
		})
	}
}

func comesBack(t *testing.T, running bool) {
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
	m = mirrortest.Open(t, d.cfg)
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
		time.Sleep(time.Minute) // simulated
	} else {
		m = mirrortest.Open(t, d.cfg)
	}
	wantStates(t, m, "b1")
	if err := m.Recover(t.Context(), "b2"); err != nil {
		t.Fatal(err)
	}
	wantStates(t, m, "b1", "b2")
	wantBlob(t, d.storage("b2"), 21, tids[0])
}

// A start that is refused has opened the new directory. It is missed at the next start as well.
func TestARefusedStartDoesNotForgetThatBlobsAreGone(t *testing.T) {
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
		m = mirrortest.Open(t, d.cfg)
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		wantBlob(t, d.storage("b2"), 20, tids[0])
	})
}

// The only member in sync goes on without its blobs, as an operator wants it. The disk with the
// old ones comes back, and lacks those that were committed meanwhile.
func TestTheDiskWithTheOldBlobsComesBack(t *testing.T) {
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
		m = mirrortest.Open(t, d.cfg)
		tids := d.blobs(m, 21)
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		m.Close()
		if err := errors.Join(os.RemoveAll(mount), os.Rename(disk, mount)); err != nil {
			t.Fatal(err)
		}
		m = mirrortest.Open(t, d.cfg)
		wantStates(t, m, "b2")
		wantBlob(t, m, 21, tids[0])
		if err := m.Recover(t.Context(), "b1"); err != nil {
			t.Fatal(err)
		}
		wantBlob(t, d.storage("b1"), 21, tids[0])
	})
}

// A recovery that fails while it gives blobs back does not count: neither does the directory
// that it has made look like the right one afterwards.
func TestBlobsAreGivenBackByASecondRecovery(t *testing.T) {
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
	if released { // which knows no places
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
	m = mirrortest.Open(t, d.cfg)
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

// The disk comes back after a recovery that has broken off: what it had copied lies in the folder below.
func TestTheDiskWithTheBlobsComesBackAfterAnInterruptedRecovery(t *testing.T) {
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

// Of two that have blobs each has lost another one: the third gets both.
func TestARecoveryGetsBlobsFromWhoeverHasThem(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 3)
	m := d.fill()
	tids := d.blobs(m, 20, 21)
	m.Close()
	d.loseAllBlobs(2)
	d.lose(0, 21, tids[1])
	d.lose(1, 20, tids[0])
	m = mirrortest.Open(t, d.cfg)
	wantStates(t, m, "b1", "b2")
	if err := m.Recover(t.Context(), "b3"); err != nil {
		t.Fatal(err)
	}
	for i, tid := range tids {
		wantBlob(t, d.storage("b3"), raidstorage.OID(20+i), tid)
	}
}

// The mirror had to start with a member that lacks its blobs. When another one comes back with them, the first one gets
// them, too, and stays in sync.
func TestWhoServedWithoutBlobsGetsThemFromWhoComesBack(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 2)
		m := d.fill()
		tids := d.blobs(m, 20, 21)
		m.Close()
		d.loseAllBlobs(0)
		second, away := d.cfg.Backends[1].Open, new(atomic.Bool)
		away.Store(true)
		d.cfg.Backends[1].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			if away.Load() {
				return nil, errors.New("its host is not up yet")
			}
			return second(ctx)
		}
		d.cfg.AutoRecover, d.cfg.RetryMin, d.cfg.RetryMax = raidstorage.AutoRecoverOn, time.Second, time.Minute
		m = mirrortest.Open(t, d.cfg)
		time.Sleep(5 * d.cfg.RetryMax) // simulated
		wantStates(t, m, "b1")
		away.Store(false)
		for range 2 {
			time.Sleep(5 * d.cfg.RetryMax) // simulated
			wantStates(t, m, "b1", "b2")
			for i, tid := range tids {
				wantBlob(t, d.storage("b1"), raidstorage.OID(20+i), tid)
			}
			m.Close()
			m = mirrortest.Open(t, d.cfg)
			wantStates(t, m, "b1", "b2") // as it is known that they are back
		}
	})
}

// Copies that somebody else has made are compared as a whole after the first start, also one that is away for a while then.
func TestTheFirstComparisonWaitsForWhoIsAway(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 2)
		m := d.fill()
		tids := d.blobs(m, 20, 21)
		m.Close()
		d.lose(1, 20, tids[0])
		d.cfg.Membership = &raidstorage.MemoryRegister{}
		d.cfg.AutoRecover, d.cfg.RetryMin, d.cfg.RetryMax = raidstorage.AutoRecoverOn, time.Second, time.Minute
		second, away := d.cfg.Backends[1].Open, new(atomic.Bool)
		d.cfg.Backends[1].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			if away.Load() {
				return nil, errors.New("its host restarts")
			}
			return second(ctx)
		}
		d.cfg.Scrub.BytesPerSecond = 100
		m = mirrortest.Open(t, d.cfg)
		wantStates(t, m, "b1", "b2")
		away.Store(true)
		d.faulty("b2").CutOff()
		time.Sleep(5 * d.cfg.RetryMax) // simulated
		wantStates(t, m, "b1")
		away.Store(false)
		time.Sleep(5 * d.cfg.RetryMax) // simulated
		wantStates(t, m, "b1", "b2")
		wantBlob(t, d.storage("b2"), 20, tids[0])
	})
}

// The server dies in the middle of a commit that only one member has, and then the disk with its blobs is not mounted. That is
// no reason to refuse the start, nor to wait for a person.
func TestADiskIsNotMountedAfterACrashInACommit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 2)
		m := d.fill()
		last := d.blobs(m, 20)[0]
		m.Close()
		note, err := d.reg.Noted(t.Context())
		if note.End = 0; err == nil { // as if it had not been closed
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
		m = mirrortest.Open(t, d.cfg)
		wantStates(t, m, "b1")
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Error(err)
		}
		wantBlob(t, d.storage("b2"), 20, last)
	})
}

// An asynchronous member gets its blobs back, too.
func TestTheDiskWithTheBlobsOfAFollowerIsNotMounted(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 3)
		d.cfg.Backends[2].Role = raidstorage.RoleAsync
		m := d.fill()
		tids := d.blobs(m, 20)
		for range 2 {
			time.Sleep(time.Minute) // simulated
			wantBlob(t, d.storage("b3"), 20, tids[0])
			m.Close()
			d.loseAllBlobs(2)
			m = mirrortest.Open(t, d.cfg)
		}
	})
}

// At a first start the copy that has its blobs is the one that the others are compared with,
// although it is not the first one.
func TestFirstStartWhereOneCopyLacksAllBlobs(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	m := d.fill()
	tids := d.blobs(m, 20, 21)
	m.Close()
	d.loseAllBlobs(0)
	d.cfg.Membership = &raidstorage.MemoryRegister{}
	m = mirrortest.Open(t, d.cfg)
	wantStates(t, m, "b2")
	wantBlob(t, m, 20, tids[0])
	if err := m.Recover(t.Context(), "b1"); err != nil {
		t.Fatal(err)
	}
	wantBlob(t, d.storage("b1"), 20, tids[0])
}

// A file that never had blobs gets a mirror, with an empty second member. Nothing is missed.
func TestAFileWithoutBlobsBecomesAMember(t *testing.T) {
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
	m := mirrortest.Open(t, d.cfg)
	if err := m.Recover(t.Context(), "b2"); err != nil {
		t.Fatal(err)
	}
	d.cfg.WriteQuorum = 2
	for range 2 {
		m.Close()
		m = mirrortest.Open(t, d.cfg)
		wantStates(t, m, "b1", "b2")
	}
}

// Where no copy has its blobs there is nothing to wait for: there may never have been any.
func TestNoCopyHasBlobs(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	d.fill().Close()
	for i := range 2 {
		d.loseAllBlobs(i)
	}
	wantStates(t, mirrortest.Open(t, d.cfg), "b1", "b2")
}

// A storage that cannot keep the blobs that the others have does not come in, and the reason
// says what to do.
func TestARecoveryOfAStorageWithoutBlobsSaysWhatToDo(t *testing.T) {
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
	mirrortest.WantErr[*raidstorage.UnsupportedError](t, "Recover", err)
	if !strings.Contains(err.Error(), "blob-dir") {
		t.Errorf("it says %v", err)
	}
	d.wantInSync("b1", "b2")
}
