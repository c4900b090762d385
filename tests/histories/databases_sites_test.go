package histories_test

import (
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/inspect/sites"
)

// The kinds of declaration in a history.
const (
	declaredRightly = iota
	declaredNot
	lineForgotten
	nameMistyped
	declarationKinds
)

// chooseSites gives the server one or two sites. Each calls its databases by the names of any storages.
func (r *dbRun) chooseSites() {
	sizes := [][]int{{2}, {3}, {2, 1}, {2, 1}, {2, 2}, {2, 2}, {3, 1}}[r.rng.IntN(7)]
	for site, n := range sizes {
		section := sites.Site{Name: fmt.Sprint(site)}
		for _, i := range r.rng.Perm(5)[:n] {
			d := sites.Database{Name: string(rune('A' + i)), Storage: string(rune('A' + len(r.siteOf)))}
			section.Databases, r.clientNames, r.siteOf = append(section.Databases, d), append(r.clientNames, d.Name), append(r.siteOf, site)
		}
		r.declared = append(r.declared, section)
	}
	lines := &r.declared[r.rng.IntN(len(sizes))].Databases
	switch i := r.rng.IntN(len(*lines)); r.declaration {
	case declaredNot:
		r.declared = nil
	case lineForgotten:
		*lines = slices.Delete(*lines, i, i+1)
	case nameMistyped:
		(*lines)[i].Name += "x"
	}
	r.note("the sites: %v; declared: %v", r.siteOf, r.declared)
}

// siteMap returns the declaration of a server that has only the given storages.
func (r *dbRun) siteMap(storages []string) *sites.Map {
	declared := slices.Clone(r.declared)
	for i, site := range declared {
		declared[i].Databases = slices.DeleteFunc(slices.Clone(site.Databases), func(d sites.Database) bool { return !slices.Contains(storages, d.Storage) })
	}
	return sites.New(storages, declared)
}

// packWithout takes d out of the configuration for one round of packs.
func (r *dbRun) packWithout(d *database) {
	r.finishAll()
	r.tasks.Wait()
	r.crash() // ends any outage
	r.pause(dbRecoveryTime)
	r.absent = d
	r.note("%v is left out", d)
	r.crash()
	for _, other := range r.dbs {
		if other != d {
			r.startPack(r.ctx, other, other.last())
			r.awaitPack(other)
		}
	}
	r.absent = nil
	r.crash()
}

// noteDangling records whether a reference dangles for good, as after a crash between two finishes or an undo in
// one database. In a database with few references, that is evidence against a right declaration.
func (r *dbRun) noteDangling() {
	for _, o := range r.oracle.objects {
		for _, ref := range r.oracle.at(o, raidstorage.MaxTID).refs {
			isMissing := r.oracle.at(ref.to, raidstorage.MaxTID).data == "" && r.dbs[ref.to.db].voted == nil
			r.dangled = r.dangled || isMissing && ref.to.db != o.db
		}
	}
}

// isExact reports whether each site must behave as it would alone on the server.
func (r *dbRun) isExact() bool { return r.declaration == declaredRightly && !r.dangled }

// checkWarnings checks that a healthy server raises no alarm about its sites.
func (r *dbRun) checkWarnings() {
	for _, d := range r.dbs {
		for _, w := range d.mirror.Status().Warnings {
			if w.Kind == "referrer-missing" || w.Kind == "site-mismatch" && r.isExact() {
				r.failf("%v warns: %s", d, w.Message)
			}
		}
	}
}
