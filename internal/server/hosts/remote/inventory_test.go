//go:build long

package remote_test

import (
	"slices"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func unsyncedFile(t *testing.T) *storagetest.FaultyStorage {
	t.Helper()
	s, err := inFile(t.TempDir(), filestorage.Options{Durability: filestorage.NoSync})(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return storagetest.Faulty(s)
}

func loads(s *storagetest.FaultyStorage) (n int) {
	for _, c := range s.Calls() {
		if c.Call == storagetest.CallLoad || c.Call == storagetest.CallCurrentRecords {
			n++
		}
	}
	return n
}

// The objects of another host are compared without loading them. A host that does not offer
// inventories, as those before version 0.5, is compared by loads.
func TestComparisonWithAnotherHost(t *testing.T) {
	t.Parallel()
	for _, offers := range []bool{true, false} {
		file := unsyncedFile(t)
		var exported storage.Storage = file
		if !offers {
			exported = storage.Forwarder{Inner: file}
		}
		address := serve(t, nil, map[string]*remote.Exporter{"main/a": newExporter(t, opened(exported))})
		m := mirrorOf(t, opened(unsyncedFile(t)), opened(dial(t, dialOptions(t, address, 1))))
		for _, n := range []storage.OID{100, 400} {
			storeObjects(t, m, n, n)
			before := loads(file)
			if err := m.Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID}); err != nil {
				t.Fatal(err)
			}
			r, err := m.Verify(t.Context(), raidstorage.VerifyOptions{})
			if err != nil || r.Findings != 0 || len(r.Unread) != 0 || r.Objects < int64(n) {
				t.Errorf("report %+v, error %v", r, err)
			}
			if calls := loads(file) - before; offers != (calls < 10) {
				t.Errorf("%d calls for %d objects; the host offers inventories: %v", calls, n, offers)
			}
		}
	}
}

func TestRemoteInventoryMatchesTheLocalOneUntilItIsFenced(t *testing.T) {
	t.Parallel()
	ctx, file := t.Context(), unsyncedFile(t)
	then := storeObjects(t, file, 1<<40, 3)
	storeObjects(t, file, 0, inventory.MaxListed)
	storagetest.Transact(t, file, storage.Meta{}, func(txn storage.Txn) error { return txn.Delete(ctx, 1<<40, then) })
	exporter := newExporter(t, opened(file))
	client := dial(t, dialOptions(t, serve(t, nil, map[string]*remote.Exporter{"main/a": exporter}), 1))
	limit := inventory.Limit{Bytes: 1 << 30, Time: time.Hour}
	var taken [2]inventory.Inventory
	for i, s := range []storage.Storage{file, client} {
		taker, err := storage.Can[inventory.Taker](s)
		if err == nil {
			taken[i], err = taker.TakeInventory(ctx, then)
		}
		if err != nil {
			t.Fatal(err)
		}
		defer taken[i].Close()
		if done, err := taken[i].Scan(ctx, limit); err != nil || done.Read == 0 || done.Left != 0 {
			t.Fatalf("scanned %+v, error %v", done, err)
		}
	}
	storeObjects(t, client, 1<<50, 1)
	for from, n := range map[storage.OID]int{0: inventory.MaxListed, 1 << 40: 4, 1 << 60: 0} {
		want, _ := taken[0].List(ctx, from, limit)
		if got, err := taken[1].List(ctx, from, limit); err != nil || len(got) != n || !slices.Equal(got, want) {
			t.Errorf("from %v: got %d entries, error %v; want the %d local ones", from, len(got), err, n)
		}
	}
	next := export(t, exporter, 2)
	defer next.Close()
	if _, err := taken[1].List(ctx, 0, limit); err == nil {
		t.Error("a leader of an earlier term can list the objects")
	}
	_, err := client.(inventory.Taker).TakeInventory(ctx, 0)
	mirrorfixture.WantErr[*raidstorage.DeposedError](t, "an inventory of the term before", err)
}
