//go:build long

package mirrortests

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/storagetest"
)

const (
	sectorBlock = 4096
	sectorMark  = "a bad sector"
)

// markedSectors fails to read a block that begins with sectorMark, so rewriting the block cures it.
type markedSectors struct{ heal.Peers }

// ReadAt implements heal.TestDisk.
func (markedSectors) ReadAt(f *os.File, b []byte, off int64) (int, error) {
	for at := off - off%sectorBlock; at < off+int64(len(b)); at += sectorBlock {
		var mark [len(sectorMark)]byte
		if f.ReadAt(mark[:], at); string(mark[:]) == sectorMark {
			n, _ := f.ReadAt(b[:max(0, at-off)], off)
			return n, &os.PathError{Op: "read", Path: f.Name(), Err: syscall.EIO}
		}
	}
	return f.ReadAt(b, off)
}

// fillWithPages opens a mirror whose transactions span a few blocks each. In a migrated one, only the second file has
// transaction checksums, so its records lie elsewhere.
func (d *disks) fillWithPages(migrated bool) *raidstorage.Mirror {
	for i, b := range d.cfg.Backends {
		d.cfg.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			return b.Open(openargs.WithPeers(ctx, markedSectors{openargs.Of(ctx).Peers}))
		}
	}
	s, err := filestorage.Open(d.t.Context(), d.file(0), filestorage.Options{Durability: map[bool]filestorage.Durability{true: filestorage.NoSync}[migrated]})
	wantSame(d.t, "open", err, nil)
	for i := range pageTransactions {
		pages := make(map[raidstorage.OID]string)
		for oid := range raidstorage.OID(4) {
			pages[raidstorage.OID(4*i)+oid] = storagetest.Pickled(strings.Repeat(fmt.Sprint("page ", i, int(oid)), 400))
		}
		storagetest.Commit(d.t, s, pages)
	}
	wantSame(d.t, "close", s.Close(), nil)
	d.m, err = raidstorage.Open(d.t.Context(), d.cfg)
	wantSame(d.t, "open", err, nil)
	verify(d.t, d.restartAndIdle(), raidstorage.VerifyOptions{Blobs: true})
	d.cfg.AutoRecover = raidstorage.AutoRecoverOff
	return d.restartAndIdle()
}

const pageTransactions = 12

// breakSector returns a function that reports whether the file is as before.
func (d *disks) breakSector(i int, block int64) (isRepaired func() bool) {
	before, err := os.ReadFile(d.file(i))
	wantSame(d.t, "read", err, nil)
	f, err := os.OpenFile(d.file(i), os.O_WRONLY, 0)
	wantSame(d.t, "open", err, nil)
	_, err = f.WriteAt([]byte(sectorMark), block*sectorBlock)
	wantSame(d.t, "write", errors.Join(err, f.Close()), nil)
	return func() bool { now, _ := os.ReadFile(d.file(i)); return string(now) == string(before) }
}

// eachSector calls f for the blocks of two transactions.
func eachSector(t *testing.T, f func(t *testing.T, d *disks, block int64)) {
	for _, migrated := range []bool{false, true} {
		for block := int64(8); block < 15; block++ {
			t.Run(fmt.Sprint("migrated=", migrated, ", block ", block), func(t *testing.T) {
				onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
					d.fillWithPages(migrated)
					f(t, d, block)
				})
			})
		}
	}
}

func TestBadSectorsInOneTransactionOfBothBackendsAreRepaired(t *testing.T) {
	eachSector(t, func(t *testing.T, d *disks, block int64) {
		for _, distance := range []int64{-2, 2, -1} {
			first, second := d.breakSector(0, block), d.breakSector(1, block+distance)
			r := verify(t, d.m, raidstorage.VerifyOptions{})
			// A header that lies in both blocks is lost, but neither backend is the worse one.
			sharesHeader := distance == -1 && block == 13
			isRepaired := first() && second() && r.Findings == r.Repaired && len(r.Unread) == 0
			if !isRepaired && !sharesHeader || len(r.Degraded) > 0 {
				t.Fatalf("at a distance of %d blocks: %v, unread: %v", distance, r.Listed, r.Unread)
			}
			wantNoFaults(t, d.m)
		}
	})
}

func TestVerificationContinuesBehindASectorThatIsBadOnAllBackends(t *testing.T) {
	eachSector(t, func(t *testing.T, d *disks, block int64) {
		d.breakSector(0, block)
		d.breakSector(1, block)
		d.breakSector(1, 30)
		r := verify(t, d.m, raidstorage.VerifyOptions{KeepAll: true})
		wantContains(t, "findings", fmt.Sprint(r.Listed), fmt.Sprint("at offset ", 30*sectorBlock))
		wantSame(t, "the last transaction and the findings", fmt.Sprint(r.TID, r.Findings), fmt.Sprint(r.Through, 3))
		wantNoFaults(t, d.m)
	})
}

func TestKeepAllNamesTheBackendThatFailsItsSums(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		m := d.fillWithPages(true)
		d.corruptFile(0, "page 5", 0, "P")
		r := verify(t, m, raidstorage.VerifyOptions{KeepAll: true})
		wantContains(t, "findings", fmt.Sprint(r.Listed), "checksum error in "+d.file(0))
	})
}

func TestDamagedListOfDamageIsMadeAgain(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.cfg.Membership, d.cfg.StateDir, d.cfg.Scrub.Interval = nil, t.TempDir(), 30*24*time.Hour
		m := d.fill()
		d.cutBlob(0, 4)
		d.cutBlob(1, 4)
		verify(t, m, raidstorage.VerifyOptions{Blobs: true, KeepAll: true})
		wantSame(t, "damage the list", errors.Join(m.Close(), os.Truncate(d.cfg.StateDir+"/faults.json", 10)), nil)
		wantContains(t, "warning", damageMessage(d.restartAndIdle()), d.blobFiles(0)[0])
	})
}
