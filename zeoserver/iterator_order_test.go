package zeoserver_test

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

var fiveObjects = []storage.OID{1, 2, 3, 4, 5}

// fileInOrder returns a backend whose transactions each write the given objects in that order.
func fileInOrder(t *testing.T, name string, txns int, order []storage.OID) storage.Backend {
	t.Helper()
	ctx, path := t.Context(), filepath.Join(t.TempDir(), "Data.fs")
	file, err := filestorage.Open(ctx, path, filestorage.Options{Durability: filestorage.NoSync})
	testutil.Must(t, err)
	for n := range storage.TID(txns) {
		tid := 0x03e0000000000000 + n
		txn, err := file.Begin(ctx, storage.Meta{TID: tid})
		testutil.Must(t, err)
		for _, oid := range order {
			testutil.Must(t, txn.Restore(ctx, storage.Record{OID: oid, TID: tid, Data: []byte("cm\nC\n.N.")}))
		}
		_, err = txn.Vote(ctx)
		testutil.Must(t, err)
		_, err = txn.Finish(ctx)
		testutil.Must(t, err)
	}
	testutil.Must(t, file.Close())
	return filestorage.Backend(name, path, filestorage.Options{})
}

// twoOrders configures a server with a healthy mirror. Its iterations alternate between two backends that order their records differently.
func twoOrders(t *testing.T, txns int) zeoserver.Config {
	t.Helper()
	backends := []storage.Backend{
		fileInOrder(t, "forward", txns, fiveObjects),
		fileInOrder(t, "backward", txns, []storage.OID{5, 4, 3, 2, 1}),
	}
	mirror, err := raidstorage.Open(t.Context(), raidstorage.Config{Backends: backends, StateDir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { mirror.Close() })
	if report, err := mirror.Verify(t.Context(), raidstorage.VerifyOptions{}); err != nil || report.Findings != 0 {
		t.Fatalf("%d findings: %v", report.Findings, err)
	}
	return zeoserver.Config{Storages: map[string]storage.Storage{"1": mirror}}
}

func TestParkedRecordIteratorContinuesInAnotherOrder(t *testing.T) {
	t.Parallel()
	c := serve(t, twoOrders(t, 1)).connect(t)
	id := c.must("iterator_start", zeowire.None(), zeowire.None())
	txn, _ := c.must("iterator_next", id).Items()
	for _, others := range []int{50, 51} { // one of these ends on the other backend
		parked := c.must("iterator_record_start", id, txn[0])
		var got []storage.OID
		for range 3 { // the last of them has the same position in both orders
			rec, _ := c.must("iterator_record_next", parked).Items()
			oid, _ := rec[0].OID()
			got = append(got, oid)
		}
		for range others {
			c.must("iterator_record_next", c.must("iterator_record_start", id, txn[0]))
		}
		got = append(got, c.recordsOf(parked)...)
		if !slices.Equal(slices.Sorted(slices.Values(got)), fiveObjects) {
			t.Errorf("after %d other iterators, it has returned the objects %v", others, got)
		}
	}
}

// Package zeoclient advances the transaction iterator before it has all records, so they come from two iterations.
func TestClientIteratesOverBackendsThatOrderTheirRecordsDifferently(t *testing.T) {
	t.Parallel()
	const txns = 100
	client, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{serve(t, twoOrders(t, txns)).addr}})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	var read int
	for txn, err := range client.Iterate(t.Context(), 0, storage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
		var got []storage.OID
		for rec, err := range txn.Records {
			if err != nil {
				t.Fatal(err)
			}
			got = append(got, rec.OID)
		}
		if !slices.Equal(slices.Sorted(slices.Values(got)), fiveObjects) {
			t.Errorf("transaction %v has the objects %v", txn.TID, got)
		}
		read++
	}
	if read != txns {
		t.Errorf("%d transactions, want %d", read, txns)
	}
}
