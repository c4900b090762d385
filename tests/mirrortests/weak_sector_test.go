package mirrortests

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/storagetest"
)

// weakDisk has one sector that fails some reads, and then succeeds.
type weakDisk struct {
	mu     sync.Mutex
	path   string
	offset int64
	// failures is the number of reads of the sector's block alone that are still to fail. Larger reads fail until one has
	// been tried, and then as long as any are left.
	failures int
	tried    bool
	failed   int64
}

type weakPeers struct {
	heal.Peers
	heal.ReadErrorCounter
	*weakDisk
}

// ReadAt implements heal.TestDisk.
func (w *weakDisk) ReadAt(f *os.File, b []byte, off int64) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if f.Name() != w.path || w.offset < off || w.offset >= off+int64(len(b)) {
		return f.ReadAt(b, off)
	}
	isAlone := len(b) <= 4096
	if w.tried = w.tried || isAlone; w.tried && w.failures == 0 {
		return f.ReadAt(b, off)
	}
	if w.failed++; isAlone {
		w.failures--
	}
	return 0, &os.PathError{Op: "read", Path: f.Name(), Err: syscall.EIO}
}

func (w *weakDisk) weaken(path string, offset int64, failures int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.path, w.offset, w.failures, w.tried = path, offset, failures, false
}

// weakPlace is data with a weak sector, and the read of a client.
type weakPlace struct {
	locate func(d *disks) (path string, offset int64)
	read   func(d *disks) error
}

func weakPlaces() map[string]weakPlace {
	blob := func(oid raidstorage.OID, offset int64) weakPlace {
		return weakPlace{
			func(d *disks) (string, int64) { return d.blobOf(0, weakContents(oid)), offset },
			func(d *disks) error {
				r, err := d.m.OpenBlob(d.t.Context(), oid, d.tids[0])
				if err != nil {
					return err
				}
				defer r.Close()
				b, err := io.ReadAll(r)
				wantSame(d.t, "the blob is right", string(b) == weakContents(oid), true)
				return err
			},
		}
	}
	return map[string]weakPlace{
		"small blob": blob(1, 5000), "second chunk": blob(2, 1<<20+5000),
		"log": {
			func(d *disks) (string, int64) { return d.file(0), 20_000 },
			func(d *disks) error {
				rev, err := d.m.LoadBefore(d.t.Context(), 0, raidstorage.MaxTID)
				wantSame(d.t, "the record is right", string(rev.Data) == storagetest.Pickled(weakContents(0)), true)
				return err
			},
		},
	}
}

func weakContents(oid raidstorage.OID) string {
	return strings.Repeat("a", []int{50_000, 10_000, 1<<20 + 10_000}[oid])
}

// onWeakDisk calls f for each place, with a mirror of n backends whose first has a weak sector there.
func onWeakDisk(t *testing.T, n, failures int, f func(*testing.T, *disks, *weakDisk, weakPlace)) {
	for name, place := range weakPlaces() {
		t.Run(name, func(t *testing.T) {
			onCheckedFiles(t, n, func(t *testing.T, d *disks) {
				disk, open := new(weakDisk), d.cfg.Backends[0].Open
				d.cfg.Backends[0].Open = func(ctx context.Context) (raidstorage.Storage, error) {
					peers := openargs.Of(ctx).Peers
					return open(openargs.WithPeers(ctx, weakPeers{peers, peers.(heal.ReadErrorCounter), disk}))
				}
				var err error
				d.m, err = raidstorage.Open(t.Context(), d.cfg)
				wantSame(t, "open", err, nil)
				defer d.m.Close()
				d.tids = append(d.tids, storagetest.Transact(t, d.m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
					for oid := raidstorage.OID(1); oid <= 2; oid++ {
						err := raidstorage.StoreBlob(t.Context(), txn, oid, 0, []byte(blobRecord), strings.NewReader(weakContents(oid)))
						wantSame(t, "store", err, nil)
					}
					return txn.Store(t.Context(), 0, 0, []byte(storagetest.Pickled(weakContents(0))))
				}))
				synctest.Wait() // the background checks of the commit would otherwise take the failures
				path, offset := place.locate(d)
				disk.weaken(path, offset, failures)
				f(t, d, disk, place)
				wantNoFaults(t, d.m)
			})
		})
	}
}

func (d *disks) wantRepairsOfFirst(n int64) {
	d.t.Helper()
	wantSame(d.t, "repairs", d.m.Status().Backends[0].Counters.Repairs, n)
}

// Without rule Q16: a sector that fails three reads of four passes every verification, until it fails for good.
func TestWeakSectorIsRewrittenByAVerification(t *testing.T) {
	for _, failures := range []int{1, 2} {
		t.Run(fmt.Sprint(failures), func(t *testing.T) {
			onWeakDisk(t, 2, failures, func(t *testing.T, d *disks, _ *weakDisk, _ weakPlace) {
				r := verify(t, d.m, raidstorage.VerifyOptions{Blobs: true})
				wantContains(t, "findings", fmt.Sprint(r.Listed), "read error in ")
				wantSame(t, "findings and repairs", fmt.Sprint(r.Findings, r.Repaired), "1 1")
				wantSame(t, "later findings", verify(t, d.m, raidstorage.VerifyOptions{Blobs: true}).Findings, 0)
			})
		})
	}
}

func TestWeakSectorIsRewrittenByAClientsReadWithoutAnotherCopy(t *testing.T) {
	onWeakDisk(t, 1, 1, func(t *testing.T, d *disks, _ *weakDisk, place weakPlace) {
		for range 2 {
			wantSame(t, "read", place.read(d), nil)
			d.wantRepairsOfFirst(1)
		}
	})
}

func TestWeakSectorIsOnlyReportedWithKeepAll(t *testing.T) {
	onWeakDisk(t, 2, 1, func(t *testing.T, d *disks, disk *weakDisk, _ weakPlace) {
		r := verify(t, d.m, raidstorage.VerifyOptions{Blobs: true, KeepAll: true})
		wantContains(t, "findings", fmt.Sprint(r.Listed), "read error in "+disk.path)
		d.wantRepairsOfFirst(0)
	})
}

func TestFailedReadOfManyBlocksIsCountedButRewritesNothing(t *testing.T) {
	onWeakDisk(t, 2, 0, func(t *testing.T, d *disks, disk *weakDisk, place weakPlace) {
		wantSame(t, "findings", verify(t, d.m, raidstorage.VerifyOptions{Blobs: true}).Findings, 0)
		disk.weaken(disk.path, disk.offset, 0)
		wantSame(t, "read", place.read(d), nil)
		d.wantRepairsOfFirst(0)
		wantSame(t, "failed and counted reads", fmt.Sprint(disk.failed, d.m.Status().Backends[0].Counters.ChecksumErrors), "2 2")
	})
}
