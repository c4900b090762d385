package mirrortests

import (
	"errors"
	"fmt"
	"os"
	"slices"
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

// Objects that the intact replicas reference survive the pack during which the damage appears, and the next
// one is refused.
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
		d.faulty("b1").Inject(storagetest.Fault{Call: storagetest.CallFindGarbage, Kind: storagetest.Observe, Times: 1,
			Hook: func() { d.corruptFile(0, root, strings.Index(root, "\x00\x00\x07")+2, "\x47") }}) // after the first comparison
		for k := range 2 {
			commit(8, storagetest.Pickled(fmt.Sprint("garbage ", k)))
			if k == 0 {
				mustPack(t, m, raidstorage.MaxTID)
			} else {
				err := m.Pack(t.Context(), raidstorage.PackOptions{Through: raidstorage.MaxTID, GC: true})
				wantSame(t, "damaged backend", mirrorfixture.WantErr[*raidstorage.DifferenceError](t, "Pack", err).Backend, "b1")
			}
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

// startWithFolder opens a mirror with checksums. Only the returned record of object 2 refers to object 7.
func (d *disks) startWithFolder() (m *raidstorage.Mirror, folder string) {
	d.durability = filestorage.Sync
	m, folder = mirrorfixture.Open(d.t, d.cfg), storagetest.Pickled("folder", 7)
	storagetest.Commit(d.t, m, map[raidstorage.OID]string{0: storagetest.Pickled("old root")})
	storagetest.Commit(d.t, m, map[raidstorage.OID]string{2: folder, 7: storagetest.Pickled("in use")})
	for range 2 {
		storagetest.Commit(d.t, m, map[raidstorage.OID]string{0: storagetest.Pickled("root", 2)})
	}
	return m, folder
}

func wantDamageWarning(t *testing.T, m *raidstorage.Mirror) {
	t.Helper()
	if all := m.Status().Warnings; !slices.ContainsFunc(all, func(w raidstorage.Warning) bool { return w.Kind == raidstorage.WarningDamage }) {
		t.Errorf("the status has the warnings %v, want one of damage", all)
	}
}

func TestDamageOnAllBackendsOutlastsPacks(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	m, folder := d.startWithFolder()
	for i := range 2 {
		d.corruptFile(i, folder, strings.Index(folder, "\x00\x00\x07")+2, "\x47")
	}
	if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: raidstorage.MaxTID}); err != nil {
		t.Fatal(err)
	}
	wantDamageWarning(t, m)
	mirrorfixture.WantErr[*raidstorage.CorruptError](t, "Pack", m.Pack(t.Context(), raidstorage.PackOptions{Through: raidstorage.MaxTID, GC: true}))
	mirrorfixture.WantData(t, m, 7, storagetest.Pickled("in use"))
	wantDamageWarning(t, m)
}

// An index that was rebuilt from the damaged log has an object that the intact backend lacks.
func TestFlippedOIDDoesNotDegradeTheIntactBackend(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	m, folder := d.startWithFolder()
	storagetest.Commit(t, m, map[raidstorage.OID]string{2: storagetest.Pickled("renamed", 7)})
	if err := errors.Join(m.Close(), os.Remove(d.file(1)+".index")); err != nil {
		t.Fatal(err)
	}
	const oidFromData = -35
	d.corruptFile(1, folder, oidFromData, "\x03")
	m = mirrorfixture.Open(t, d.cfg)
	wantDamageWarning(t, m)
	mirrorfixture.WantErr[*raidstorage.DifferenceError](t, "Pack", m.Pack(t.Context(), raidstorage.PackOptions{Through: raidstorage.MaxTID, GC: true}))
	tid := storagetest.Commit(t, m, map[raidstorage.OID]string{2: folder})
	if last, err := d.storage("b1").LastTID(t.Context()); last != tid {
		t.Errorf("the intact backend has missed a commit: %v", err)
	}
	wantDamageWarning(t, m)
}

func TestZEOServersCollectNoGarbageFromCopiedDamage(t *testing.T) {
	scenarioIn(t, 2, func(t *testing.T, w *world) {
		w.MakeZEOLike("b1", "b2")
		m := w.Start()
		w.tree(m)
		mirrorfixture.CopyDamagedRoot(t, m)
		verify(t, m, raidstorage.VerifyOptions{})
		w.observe("b1", storagetest.CallFindGarbage, func() { t.Error("the server was packed") })
		mirrorfixture.WantErr[*raidstorage.InvalidError](t, "Pack", m.Pack(t.Context(), raidstorage.PackOptions{Through: raidstorage.MaxTID, GC: true}))
	})
}

// A host with an older version would ignore the mark, and take the objects for garbage.
func TestBackendWithKnownDamageIsNotAskedForGarbage(t *testing.T) {
	scenarioIn(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.tree(m)
		mirrorfixture.CopyDamagedRoot(t, m)
		verify(t, m, raidstorage.VerifyOptions{})
		w.observe("b2", storagetest.CallFindGarbage, func() { t.Error("the backend was asked") })
		mirrorfixture.WantErr[*raidstorage.CorruptError](t, "Pack", m.Pack(t.Context(), raidstorage.PackOptions{Through: raidstorage.MaxTID, GC: true}))
	})
}
