package filestorage_test

import (
	"math/rand/v2"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/seeded"
	"github.com/zeoraid/raidstorage/storage"
)

// syncTime is simulated, as all time here.
const syncTime = 2 * time.Millisecond

// pacedDisk is a file whose syncs take syncTime, with the storage that has it.
type pacedDisk struct {
	filestorage.File
	store *filestorage.Storage
	oids  atomic.Uint64
}

func (d *pacedDisk) Sync() error {
	<-time.After(syncTime)
	return nil
}

func onPacedDisk(t *testing.T, test func(*testing.T, *pacedDisk)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := &pacedDisk{}
		var err error
		d.store, err = filestorage.OpenWith(t.Context(), filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{},
			func(f filestorage.File) filestorage.File {
				d.File = f
				return d
			})
		if err != nil {
			t.Fatal(err)
		}
		defer d.store.Close()
		d.commit(t) // the first one of a file takes two syncs
		test(t, d)
	})
}

// commit commits a new object, and returns how long that took.
func (d *pacedDisk) commit(t *testing.T) time.Duration {
	began := time.Now()
	txn, err := d.store.Begin(t.Context(), storage.Meta{})
	if err == nil {
		err = txn.Store(t.Context(), storage.OID(d.oids.Add(1)), 0, []byte("x"))
	}
	if err == nil {
		_, err = txn.Vote(t.Context())
	}
	if err == nil {
		_, err = txn.Finish(t.Context())
	}
	if err != nil {
		t.Error(err)
	}
	return time.Since(began)
}

// crowd has eight commit n times each, with a short pause in between, and returns how long that took.
func (d *pacedDisk) crowd(t *testing.T, n int) time.Duration {
	began := time.Now()
	var all sync.WaitGroup
	for i := range 8 {
		all.Go(func() {
			for range n {
				<-time.After(time.Duration(i+1) * syncTime / 40)
				d.commit(t)
			}
		})
	}
	all.Wait()
	return time.Since(began)
}

// If the first one to come back began a sync, each commit would take two.
func TestThoseWhoComeBackTogetherShareOneSync(t *testing.T) {
	onPacedDisk(t, func(t *testing.T, d *pacedDisk) {
		if each := d.crowd(t, 300) / 300; each > syncTime*5/4 {
			t.Errorf("a commit took %v, and a sync %v", each, syncTime)
		}
	})
}

func TestWhoIsLeftAloneWaitsForOthersOnce(t *testing.T) {
	onPacedDisk(t, func(t *testing.T, d *pacedDisk) {
		d.crowd(t, 10)
		var waited time.Duration
		for range 20 {
			waited += d.commit(t) - syncTime
		}
		if waited > 5*syncTime {
			t.Errorf("20 commits took %v longer than their syncs", waited)
		}
	})
}

// Such a one waits for half of the sync that is under way, on average, and for its own.
func TestCommitsThatComeByChanceAreNotHeldUp(t *testing.T) {
	onPacedDisk(t, func(t *testing.T, d *pacedDisk) {
		const commits = 3000
		random := rand.New(rand.NewPCG(seeded.Seed(t), 0))
		var sum atomic.Int64
		var all sync.WaitGroup
		for range commits {
			<-time.After(time.Duration(random.ExpFloat64() * float64(syncTime/2)))
			all.Go(func() { sum.Add(int64(d.commit(t))) })
		}
		all.Wait()
		if each := time.Duration(sum.Load() / commits); each > syncTime*31/20 {
			t.Errorf("a commit took %v, and a sync %v", each, syncTime)
		}
	})
}
