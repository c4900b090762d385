package mirrortests

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/disk/turns"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

const volumeLatency, volumeRate = 500 * time.Microsecond, 125e6

// volume is a server whose mirrors all read from one simulated cloud volume.
type volume struct {
	t     *testing.T
	disks turns.Disks

	mu   sync.Mutex
	free time.Time // when the queued reads end
}

type onVolume struct {
	heal.Peers
	v *volume
}

// ReadAt implements heal.TestDisk.
func (d onVolume) ReadAt(f *os.File, b []byte, off int64) (int, error) {
	v := d.v
	v.mu.Lock()
	v.free = time.Now().Add(max(0, time.Until(v.free)) + time.Duration(float64(len(b))/volumeRate*1e9))
	wait := max(volumeLatency, time.Until(v.free))
	v.mu.Unlock()
	time.Sleep(wait)
	return f.ReadAt(b, off)
}

// open returns a mirror of two files with pages of 100 kB, each in two revisions, and a blob of the same total size.
func (v *volume) open(pages int) *raidstorage.Mirror {
	t := v.t
	cfg := raidstorage.Config{Membership: &raidstorage.MemoryRegister{}, CacheBytes: -1, WriteQuorum: 1}
	for i := range 2 {
		dir := t.TempDir()
		b := filestorage.Backend(mirrorfixture.Name(i), filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "blobs")})
		open := b.Open
		b.Open = func(ctx context.Context) (raidstorage.Storage, error) {
			return open(openargs.WithPeers(ctx, onVolume{openargs.Of(ctx).Peers, v}))
		}
		cfg.Backends = append(cfg.Backends, b)
	}
	m, err := raidstorage.Open(openargs.With(t.Context(), func(a *openargs.Args) { a.Disks = &v.disks }), cfg)
	wantSame(t, "open", err, nil)
	t.Cleanup(func() { m.Close() })
	for revision := range 2 {
		objects := map[raidstorage.OID]string{0: storagetest.Pickled("root")}
		for oid := range raidstorage.OID(pages) {
			objects[2+oid] = storagetest.Pickled(fmt.Sprintf("%100000d", revision))
		}
		storagetest.Commit(t, m, objects)
	}
	storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		return raidstorage.StoreBlob(t.Context(), txn, 1, 0, []byte(blobRecord), strings.NewReader(strings.Repeat("b", pages*200_000)))
	})
	return m
}

// timeWithLoads returns how long job takes, and the sorted durations of the loads from client, which may be nil, during it.
func (v *volume) timeWithLoads(client *raidstorage.Mirror, job func()) (took time.Duration, loads []time.Duration) {
	letPass(10 * time.Second) // earlier clients are forgotten
	running, stop := context.WithCancel(v.t.Context())
	var loader sync.WaitGroup
	if client != nil {
		loader.Go(func() {
			for pauses := rand.New(rand.NewPCG(1, 2)); running.Err() == nil; time.Sleep(time.Duration(pauses.Int64N(1e7))) {
				began := time.Now()
				mirrorfixture.WantData(v.t, client, 0, storagetest.Pickled("root"))
				loads = append(loads, time.Since(began))
			}
		})
		synctest.Wait()
	}
	began := time.Now()
	job()
	took = time.Since(began)
	stop()
	loader.Wait()
	slices.Sort(loads)
	return took, loads
}

// Without rule N4: A job keeps the queue of the disk full, and every load of every database waits behind its requests.
func TestJobsTakeTurnsWithTheClientsOfAnotherMirror(t *testing.T) {
	t.Parallel()
	for name, job := range map[string]func(*testing.T, *raidstorage.Mirror){
		"verification": func(t *testing.T, m *raidstorage.Mirror) {
			report, err := m.Verify(t.Context(), raidstorage.VerifyOptions{Blobs: true})
			wantSame(t, "verify", err, nil)
			wantSame(t, "findings", report.Findings, 0)
		},
		"pack": func(t *testing.T, m *raidstorage.Mirror) {
			wantSame(t, "pack", m.Pack(t.Context(), raidstorage.PackOptions{Through: raidstorage.MaxTID}), nil)
			mirrorfixture.WantData(t, m, 2, storagetest.Pickled(fmt.Sprintf("%100000d", 1)))
		},
		"backup": backUpOnce,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				v := &volume{t: t, disks: turns.Disks{Latency: volumeLatency}}
				neighbor, first, second := v.open(0), v.open(30), v.open(30)
				alone, _ := v.timeWithLoads(nil, func() { job(t, first) })
				shared, loads := v.timeWithLoads(neighbor, func() { job(t, second) })
				if median, slowest := loads[len(loads)/2], loads[len(loads)-1]; median > volumeLatency || slowest > 3*time.Millisecond {
					t.Errorf("loads took %v in the median, and at most %v", median, slowest)
				}
				if shared <= alone || shared > 4*alone {
					t.Errorf("the job took %v with a client, and %v alone", shared, alone)
				}
			})
		})
	}
}

func TestOneCommitMakesAJobTakeTurns(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		v := &volume{t: t, disks: turns.Disks{Latency: volumeLatency}}
		neighbor, m := v.open(0), v.open(30)
		verify := func() {
			_, err := m.Verify(t.Context(), raidstorage.VerifyOptions{Blobs: true})
			wantSame(t, "verify", err, nil)
		}
		alone, _ := v.timeWithLoads(nil, verify)
		shared, _ := v.timeWithLoads(nil, func() {
			storagetest.Transact(t, neighbor, raidstorage.Meta{}, func(txn raidstorage.Txn) error { return txn.Store(t.Context(), 9, 0, []byte("new")) })
			verify()
		})
		if shared < 2*alone {
			t.Errorf("the verification took %v after a commit, and %v alone", shared, alone)
		}
	})
}

func backUpOnce(t *testing.T, m *raidstorage.Mirror) {
	store := archive.Dir(filepath.Join(t.TempDir(), "archive"))
	_, err := archive.Init(t.Context(), store, archive.Options{})
	wantSame(t, "init", err, nil)
	archiver, err := archive.NewArchiver(store, archive.Config{})
	wantSame(t, "archiver", err, nil)
	running, stop := context.WithTimeout(t.Context(), time.Minute)
	var runs sync.WaitGroup
	defer runs.Wait()
	defer stop()
	runs.Go(func() { _ = archiver.Run(running, archive.Source{Storage: m, ID: m.Status().Membership.Mirror}) })
	for archiver.Status().Restorable == (archive.Range{}) {
		wantSame(t, "wait for the base", running.Err(), nil)
		letPass(time.Millisecond)
	}
}

func TestResyncNeverRests(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		v := &volume{t: t, disks: turns.Disks{Latency: volumeLatency}}
		neighbor, m := v.open(0), v.open(30)
		resync := func() {
			wantSame(t, "disable", m.Disable(t.Context(), "b2", "test"), nil)
			wantSame(t, "recover", m.RecoverWith(t.Context(), "b2", raidstorage.RecoverOptions{Full: true}), nil)
		}
		alone, _ := v.timeWithLoads(nil, resync)
		if shared, _ := v.timeWithLoads(neighbor, resync); alone < 50*time.Millisecond || shared > alone*5/4 {
			t.Errorf("the resync took %v with a client, and %v alone", shared, alone)
		}
	})
}

// A rest under the commit slot would stop all commits.
func TestPackTakesNoTurnsWhileItBlocksCommits(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		through := w.tree(m)[2]
		ctx := loadhint.Background(t.Context())
		phases := []storagetest.Call{storagetest.CallStagePack, storagetest.CallSwitch, storagetest.CallEndPack}
		var takesTurns [3]atomic.Bool
		for i, call := range phases {
			w.Backend("b1").Inject(storagetest.Fault{Call: call, Kind: storagetest.Observe, Delay: time.Second})
			time.AfterFunc(time.Duration(i)*time.Second+time.Second/2, func() { takesTurns[i].Store(loadhint.JobOf(ctx).TakesTurns()) })
		}
		wantSame(t, "pack", m.Pack(ctx, raidstorage.PackOptions{Through: through}), nil)
		for i, call := range phases {
			wantSame(t, "turns during "+string(call), takesTurns[i].Load(), call != storagetest.CallSwitch)
		}
	})
}
