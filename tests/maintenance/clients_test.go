//go:build linux

package maintenance

import (
	"context"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/testkit/disktest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	clientObjects          = 660_000 // 250 MB
	largeBlobs, smallBlobs = 4, 200
	largeBlob, smallBlob   = 25e6, 100e3
	idleTime               = 8 * time.Second
)

func BenchmarkClients(b *testing.B) {
	db := &database{dirs: make(map[string]string), objects: clientObjects, uncached: true}
	for _, name := range []string{"first", "second"} {
		db.dirs[name] = filepath.Join(disktest.NewSlow(b, 2<<30).Dir, name)
	}
	defer db.remove(b)
	for _, mode := range []string{"alone", "clients"} {
		run := func(name string, job func(*testing.B)) {
			b.Run(mode+"/"+name, func(b *testing.B) { db.runBesideClients(b, mode == "clients", job) })
		}
		db.generate(b, summed)
		db.fill(b)
		db.addBlobs(b)
		run("idle", func(b *testing.B) { testutil.Must(b, backoff.Sleep(b.Context(), idleTime)) }) // the disks then no longer count as in use
		run("verify", db.verify)
		db.reach(b, summed)
		run("refill", db.fill)
		run("pack", db.pack)
		run("backup", db.backUp)
	}
}

func (db *database) addBlobs(b *testing.B) {
	const record = "\x80\x03cZODB.blob\nBlob\n.\x80\x03N."
	ctx, random := b.Context(), rand.NewChaCha8([32]byte{})
	for i := range largeBlobs + smallBlobs {
		size := int64(smallBlob)
		if i < largeBlobs {
			size = largeBlob
		}
		_, err := storage.Update(ctx, db.mirror, storage.Meta{}, func(txn storage.Txn) error {
			return storage.StoreBlob(ctx, txn, storage.OID(2*db.objects+i), 0, []byte(record), io.LimitReader(random, size))
		})
		testutil.Must(b, err)
	}
}

// backUp writes a first base to the machine's own disk.
func (db *database) backUp(b *testing.B) {
	store := archive.Dir(filepath.Join(b.TempDir(), "archive"))
	_, err := archive.Init(b.Context(), store, archive.Options{})
	testutil.Must(b, err)
	archiver, err := archive.NewArchiver(store, archive.Config{})
	testutil.Must(b, err)
	running, stop := context.WithTimeout(b.Context(), 10*time.Minute)
	var runs sync.WaitGroup
	defer runs.Wait()
	defer stop()
	runs.Go(func() {
		_ = archiver.Run(running, archive.Source{Storage: db.mirror, ID: db.mirror.Status().Membership.Mirror})
	})
	for archiver.Status().Restorable == (archive.Range{}) {
		testutil.Must(b, backoff.Sleep(running, 10*time.Millisecond))
	}
}

// runBesideClients times a job on uncached files. One client then loads, and another commits.
func (db *database) runBesideClients(b *testing.B, withClients bool, job func(*testing.B)) {
	b.StopTimer()
	timeCommand(b, "sync")
	for _, dir := range db.dirs {
		testutil.Must(b, filepath.WalkDir(dir, func(path string, entry os.DirEntry, err error) error {
			if err == nil && entry.Type().IsRegular() {
				evict(path)
			}
			return err
		}))
	}
	defer keepUncached(b, db.file("first"), db.file("second"))()
	running, stop := context.WithCancel(b.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer stop()
	var reporting sync.Mutex
	client := func(name string, pause time.Duration, call func(context.Context) error) {
		all := latencies(running, b, pause, call)
		reporting.Lock()
		defer reporting.Unlock()
		b.ReportMetric(all[len(all)/2].Seconds()*1e3, "p50-"+name+"-ms")
		b.ReportMetric(all[len(all)*99/100].Seconds()*1e3, "p99-"+name+"-ms")
	}
	if withClients {
		clients.Go(func() { client("load", 20*time.Millisecond, db.load) })
		clients.Go(func() { client("commit", 50*time.Millisecond, db.commit) })
	}
	defer usageSoFar(b).reportSince(b, db.size)
	b.StartTimer()
	job(b)
	b.StopTimer()
}
