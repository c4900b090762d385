package objgraph_test

import (
	"context"
	"math/rand/v2"
	"reflect"
	"testing"

	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestLinksFindWhatAGraphFinds(t *testing.T) {
	t.Parallel()
	const objects = 2500
	for seed := range uint64(6) {
		random := rand.New(rand.NewPCG(seed, 0))
		someOID := func() storage.OID { return storage.OID(random.IntN(objects)) << (seed % 3 * 26) } // dense or sparse
		current := make(map[storage.OID][]byte)
		links, graph := objgraph.NewLinks(), objgraph.New()
		for range 4 * objects {
			oid, refs := someOID(), make([]storage.OID, random.IntN(12))
			for i := range refs {
				refs[i] = someOID()
			}
			data := []byte(storagetest.Pickled("", refs...))
			switch random.IntN(50) {
			case 0:
				data = nil
			case 1:
				data = data[:len(data)-1]
			}
			current[oid] = data
			graph.Set(oid, data)
			links.Set(oid, data)
		}
		for oid := range current {
			if oid%7 == 3 { // stale, and not confirmed
				links.Set(oid, []byte(storagetest.Pickled("", objects+1)))
			} else {
				links.Confirm(oid)
			}
		}
		want := graph.Walk(nil)
		if err := want.From(t.Context(), 0); err != nil {
			t.Fatal(err)
		}
		got, err := links.Search(t.Context(), func(_ context.Context, oid storage.OID) ([]byte, error) {
			if current[oid] == nil {
				return nil, &storage.NotFoundError{OID: oid}
			}
			return current[oid], nil
		})
		if err != nil || !reflect.DeepEqual(got, want.References) {
			t.Errorf("seed %d: got %+v, %v; want %+v", seed, got, err, want.References)
		}
	}
}
