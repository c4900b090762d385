package mirrortests

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A backend with an unreadable record blocks neither a pack nor a dry run, as long as another
// backend can determine the garbage.
func TestDamageOfOneBackendBlocksNoPack(t *testing.T) {
	damage := &raidstorage.CorruptError{Storage: "disk", Offset: 4, OID: 1, Reason: "its references cannot be read"}
	for _, nested := range []bool{false, true} {
		for _, damaged := range [][]string{{"b1"}, {"b2"}, {"b1", "b2"}} {
			scenarioIn(t, 2, func(t *testing.T, w *world) {
				outer := w
				if nested {
					w, _ = w.nest()
				}
				m := outer.Start()
				through := outer.tree(m)[2]
				for _, name := range damaged {
					w.Backend(name).Inject(storagetest.Fault{Call: storagetest.CallFindGarbage, Err: damage})
				}
				if nested {
					outer.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallFindGarbage, Err: damage})
				}
				opts := raidstorage.PackOptions{Through: through, GC: true}
				_, estimateErr := m.EstimatePack(t.Context(), opts)
				err := m.Pack(t.Context(), opts)
				if len(damaged) < 2 {
					if err := errors.Join(estimateErr, err); err != nil {
						t.Fatalf("nested %v, %v damaged: %v", nested, damaged, err)
					}
					outer.wantPacked(through)
					mirrorfixture.WantData(t, m, 10, "")
					return
				}
				mirrorfixture.WantErr[*raidstorage.CorruptError](t, "EstimatePack", estimateErr)
				mirrorfixture.WantErr[*raidstorage.CorruptError](t, "Pack", err)
				mirrorfixture.WantData(t, m, 10, storagetest.Pickled("garbage", 11))
			})
		}
	}
}

// Objects that the intact replicas reference survive this pack and the next one, when the damaged
// backend has also been packed.
//
// Without rule K8: One flipped bit on one disk removes live objects from every backend.
func TestCorruptReferenceLosesNoObjects(t *testing.T) {
	t.Parallel()
	for _, n := range []int{2, 3} {
		d := newDisks(t, n)
		d.durability = filestorage.Sync // with checksums
		m := mirrorfixture.Open(t, d.cfg)
		commit := func(oid raidstorage.OID, data string) {
			if _, err := mirrorfixture.Commit(m, oid, data); err != nil {
				t.Fatal(err)
			}
		}
		root := storagetest.Pickled("root", 7)
		commit(7, storagetest.Pickled("in use"))
		commit(9, storagetest.Pickled("garbage"))
		commit(0, root)
		d.corruptFile(0, root, strings.Index(root, "\x00\x00\x07")+2, "\x47")
		for k := range 2 {
			commit(8, storagetest.Pickled(fmt.Sprint("garbage ", k)))
			mustPack(t, m, raidstorage.MaxTID)
			for i := range n {
				mirrorfixture.WantData(t, d.storage(mirrorfixture.Name(i)), 7, storagetest.Pickled("in use"))
				mirrorfixture.WantData(t, d.storage(mirrorfixture.Name(i)), 9, "")
			}
		}
		if r := verify(t, m, raidstorage.VerifyOptions{Repair: true}); r.Repaired != 1 || r.Findings != 1 {
			t.Errorf("the verification reported %+v, want one finding and one repair", r)
		}
		mirrorfixture.WantData(t, d.storage("b1"), 0, root)
	}
}
