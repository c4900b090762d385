//go:build long

package filestorage_test

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// scatter writes a chain of n objects in random order, and then half of them again. Every tenth
// object is garbage.
func scatter(t *testing.T, s storage.Storage, n int) {
	random := rand.New(rand.NewPCG(1, 2))
	for oids := range slices.Chunk(append(random.Perm(n), random.Perm(n)[:n/2]...), 100) {
		storeAll(t, s, oids, func(oid storage.OID) string {
			next := oid + 1
			if next%10 == 9 {
				next++
			}
			return storagetest.Pickled(strings.Repeat("x", 500), next%storage.OID(n))
		})
	}
}

// Without rule N3: a verification, and the comparison after a pack or of a backend that missed one,
// load each object in oid order. A file that is larger than memory is then read twenty times over.
func TestComparisonsReadSequentially(t *testing.T) {
	t.Parallel()
	const large = 6000
	reads := make(map[string]int64)
	for _, n := range []int{large / 3, large} {
		m := openMetered(t, t.TempDir())
		scatter(t, m, n)
		reopen := func() { // the file that a pack writes is not metered
			noErr(t, m.Close())
			m = openMetered(t, m.dir)
		}
		// measure checks the reads of f from file a, and its loads from both files.
		measure := func(what string, passes float64, f func()) {
			info, err := os.Stat(filepath.Join(m.dir, "a"))
			noErr(t, err)
			meter := &m.meters[0]
			bytes, calls := meter.bytes.Load(), meter.calls.Load()
			f()
			bytes, calls = meter.bytes.Load()-bytes, meter.calls.Load()-calls
			for _, c := range slices.Concat(m.calls[0].Calls(), m.calls[1].Calls()) {
				if c.Call == storagetest.CallLoad {
					calls++
				}
			}
			if got := float64(bytes) / float64(info.Size()); n == large && got > passes {
				t.Errorf("%s read %.2f times the size of the file, want at most %v", what, got, passes)
			}
			if more := calls - reads[what]; n == large && more > large/30 {
				t.Errorf("%s made %d more reads for %d more objects", what, more, large-large/3)
			}
			reads[what] = calls
		}
		verify := func() {
			r, err := m.Verify(t.Context(), raidstorage.VerifyOptions{})
			if err != nil || r.Findings != 0 || r.Objects < int64(n*9/10) || r.References.Dangling != 0 || r.References.Error != "" {
				t.Errorf("report %+v, references %+v, error %v", r, r.References, err)
			}
		}
		reopen()
		measure("verification", 1.2, verify)
		noErr(t, m.Disable(t.Context(), "b", "test"))
		noErr(t, m.Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID, GC: true}))
		reopen()
		measure("recovery after a missed pack", 3, func() { noErr(t, m.Recover(t.Context(), "b")) })
		reopen()
		measure("verification after a pack", 1.5, verify)
	}
}

// Whatever happens while an inventory is open, and whichever reader advances it, it lists what loads
// return.
func TestInventoryMatchesLoads(t *testing.T) {
	t.Parallel()
	ctx, scanned := t.Context(), 0
	for seed := range uint64(20) {
		random := rand.New(rand.NewPCG(seed, 0))
		s, err := filestorage.Open(ctx, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{Durability: filestorage.NoSync})
		noErr(t, err)
		var tids []storage.TID
		change := func() {
			oid := storage.OID(random.IntN(12))
			rev, _ := s.LoadBefore(ctx, oid, storage.MaxTID)
			switch choice := random.IntN(8); {
			case choice == 0 && rev.Serial != 0:
				tids = append(tids, storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) error { return txn.Delete(ctx, oid, rev.Serial) }))
			case choice == 1 && len(tids) > 0:
				tids = append(tids, storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) error { return storage.Undo(ctx, txn, tids[len(tids)-1]) }))
			default:
				tids = append(tids, storeAll(t, s, random.Perm(12)[:random.IntN(5)], func(storage.OID) string {
					return storagetest.Pickled(fmt.Sprint(random.Int(), strings.Repeat("x", 70000*random.IntN(2)*random.IntN(2))))
				}))
			}
		}
		for range 10 {
			change()
		}
		then := tids[5]
		v, err := s.TakeInventory(ctx, then)
		noErr(t, err)
		for range 30 {
			switch choice := random.IntN(100); {
			case choice < 40:
				change()
			case choice < 70:
				_, err = v.Scan(ctx, inventory.Limit{Bytes: 1})
			case choice < 98:
				left := random.IntN(60)
				for txn := range s.Iterate(ctx, tids[0]*storage.TID(random.IntN(2))+storage.TID(random.IntN(2)), storage.MaxTID) {
					for range txn.Records {
						if left--; left < 0 {
							break
						}
					}
				}
			case choice == 98:
				err, tids = s.TruncateAfter(ctx, tids[len(tids)-2], tids[len(tids)-1]), tids[:len(tids)-1]
			default:
				err = s.Pack(ctx, storage.PackOptions{Through: tids[3]})
			}
			noErr(t, err)
			scanned += checkInventory(t, seed, s, v, then)
		}
		v.Close()
		noErr(t, s.Close())
	}
	if scanned < 500 {
		t.Errorf("only %d entries came from a scan", scanned)
	}
}

// checkInventory compares the list of v with loads, and returns how many entries came from the scan.
func checkInventory(t *testing.T, seed uint64, s storage.Storage, v inventory.Inventory, then storage.TID) (scanned int) {
	t.Helper()
	entries, err := v.List(t.Context(), 0, inventory.Limit{Bytes: 1 << 30, Time: time.Hour})
	noErr(t, err)
	listed := make(map[storage.OID]inventory.Entry)
	for _, e := range entries {
		if listed[e.OID] = e; e.Scanned {
			scanned++
		}
	}
	for oid := range storage.OID(12) {
		e, ok := listed[oid]
		rev, err := s.LoadBefore(t.Context(), oid, storage.MaxTID)
		if exists := err == nil; exists != (ok && !e.Deleted) || exists && (e.TID != rev.Serial || e.Sum != inventory.Checksum(0).Add(rev.Data).Sum()) {
			t.Fatalf("seed %d: object %v is listed as %+v, but a load returns serial %v, error %v", seed, oid, e, rev.Serial, err)
		}
		if _, err = s.LoadBefore(t.Context(), oid, then+1); e.Then != inventory.Unknown && (e.Then == inventory.Present) != (err == nil) {
			t.Fatalf("seed %d: object %v is listed as %+v, but a load of its past returns %v", seed, oid, e, err)
		}
	}
	return scanned
}
