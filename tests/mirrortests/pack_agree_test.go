package mirrortests

import (
	"maps"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// changeUnseen restarts the mirror after replaceRecord, without the sums that would show it.
func (d *disks) changeUnseen(i int, text, data string) {
	d.stop()
	d.replaceRecord(i, text, data)
	wantSame(d.t, "remove the sums", os.Remove(d.file(i)+".sums"), nil)
	d.m = mirrorfixture.Open(d.t, d.cfg)
}

// logs returns the contents of the data files and of those that a pack has kept.
func (d *disks) logs() map[string]string {
	all := make(map[string]string)
	for i := range d.dirs {
		for _, path := range []string{d.file(i), d.file(i) + ".old"} {
			b, _ := os.ReadFile(path) // a missing file counts as empty
			all[path] = string(b)
		}
	}
	return all
}

// Without rule K22: B1 has lost the revision of a folder that refers to a page. It finds the page to be garbage, and
// the pack removes it from B2 too.
func TestPackOfDifferentBackendsChangesNothing(t *testing.T) {
	t.Parallel()
	for change, data := range map[string]string{"lost": "", "altered": storagetest.Pickled("filled", siteOther)} {
		for _, place := range []string{"unpacked", "packed", "superseded after the pack time", "packed and superseded", "on the second backend"} {
			t.Run(change+", "+place, func(t *testing.T) {
				onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
					m, wrong := d.fillSite(0), 0
					if strings.HasPrefix(place, "packed") {
						mustPack(t, m, raidstorage.MaxTID)
					}
					through := d.put(map[raidstorage.OID]string{siteOther: storagetest.Pickled("later")})
					if strings.Contains(place, "superseded") {
						d.put(map[raidstorage.OID]string{siteFolder: storagetest.Pickled("emptied")})
					} else if strings.HasPrefix(place, "on the second") {
						wrong = 1
					}
					d.changeUnseen(wrong, "filled", data)
					before := d.logs()
					var refusal *raidstorage.DifferenceError
					for _, gc := range []bool{true, false} {
						err := d.m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: gc})
						refusal = mirrorfixture.WantErr[*raidstorage.DifferenceError](t, "Pack", err)
						wantSame(t, "object", refusal.OID, siteFolder)
					}
					if place == "packed" {
						mirrorfixture.WantErr[*raidstorage.DifferenceError](t, "Pack with nothing to do", d.m.Pack(t.Context(), raidstorage.PackOptions{Through: 1}))
					}
					wantSame(t, "files are unchanged", maps.Equal(d.logs(), before), true)
					d.wantServing("b1", "b2")

					if strings.Contains(refusal.Hint, "empty storage") {
						d.disable(refusal.Backend)
						wantSame(t, "remove", os.Remove(d.file(wrong)), nil)
					} else {
						wantSame(t, "the hint finds it", d.repair().Findings > 0, true)
						d.disable(mirrorfixture.Name(wrong))
					}
					wantSame(t, "recover", d.m.RecoverWith(t.Context(), mirrorfixture.Name(wrong), raidstorage.RecoverOptions{Full: true, Rollback: true}), nil)
					mustPack(t, d.m, through)
					d.wantOnFile(wrong, sitePage, storagetest.Pickled("page"))
				})
			})
		}
	}
}

func TestDifferenceInWhatAPackRemovesDoesNotStopIt(t *testing.T) {
	t.Parallel()
	for _, text := range []string{"garbage", "empty"} {
		t.Run(text, func(t *testing.T) {
			onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
				d.fillSite(0)
				d.changeUnseen(0, text, storagetest.Pickled("altered"))
				d.wantPageAfterPack()
				wantSame(t, "findings", d.repair().Findings, 0)
			})
		})
	}
}

func TestBackendThatCatchesUpOnAPackIsComparedFirst(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fillSite(0)
		d.disable("b2")
		d.changeUnseen(0, "page", storagetest.Pickled("pagf"))
		mustPack(t, d.m, raidstorage.MaxTID)
		before := d.logs()
		mirrorfixture.WantErr[*raidstorage.DifferenceError](t, "Recover", d.m.Recover(t.Context(), "b2"))
		wantSame(t, "files are unchanged", maps.Equal(d.logs(), before), true)
	})
}

func TestFollowerKeepsWhatOnlyTheMirrorTakesForGarbage(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.cfg.Backends[1].Role = raidstorage.RoleAsync
		d.fillSite(0)
		letPass(time.Second)
		d.changeUnseen(0, "filled", "")
		letPass(time.Second)
		mustPack(t, d.m, raidstorage.MaxTID)
		letPass(time.Minute)
		d.wantOnFile(1, sitePage, storagetest.Pickled("page"))
		wantSame(t, "state", d.m.Status().Backends[1].State, raidstorage.StateFailed)
	})
}
