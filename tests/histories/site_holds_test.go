package histories_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/memstorage"
)

// This file checks that the mirror by itself writes nothing below a mount point (rule O10) or over a
// restore to an earlier time (rule O4), and overwrites any other older state with a warning (rule O9).

// siteRestore is an older state that was put on a disk.
type siteRestore struct {
	store  *memstorage.Storage
	end    raidstorage.TID
	marker string // the id of the restore, if it has left a marker
	// watched is set until an operator touches the disk, or the mirror serves the state as it is.
	watched bool
}

// unchanged reports whether d still has the older state.
func (d *siteDisk) unchanged() bool {
	last, _ := d.store.Another("witness").LastTID(context.Background())
	return d.restored.store == d.store && last == d.restored.end
}

// release notes that an operator has decided about d.
func (d *siteDisk) release() { d.guarded, d.restored.watched = nil, false }

// watchRestore notes that d has just been given an older state.
func (r *siteRun) watchRestore(d *siteDisk, rng *rand.Rand) {
	end, _ := d.store.Another("witness").LastTID(context.Background())
	record := r.reg.record()
	d.restored = siteRestore{store: d.store, end: end}
	if end > 0 && r.marksRestores {
		d.restored.marker, d.restored.watched = fmt.Sprint(rng.Uint64()), true
		r.note("      the restore has left its marker")
	} else if end > 0 && record.Last != nil { // only then does the record know that the state is older
		d.restored.watched = slices.Contains(record.InSync, d.name) && end < record.Last.TID && !r.unclear
	}
}

func (r *siteRun) checkRestores() {
	if r.m == nil {
		return
	}
	status := r.m.Status()
	for _, b := range status.Backends {
		d := r.disk(b.Name)
		warned := slices.ContainsFunc(status.Warnings, func(w raidstorage.Warning) bool {
			return w.Backend == d.name && strings.Contains(w.Hint, "rewind -to "+d.restored.end.String())
		})
		switch {
		case !d.restored.watched:
		case d.restored.store != d.store, d.unchanged() && b.State == raidstorage.StateInSync:
			d.restored.watched = false
		case d.unchanged():
		case d.restored.marker != "":
			r.failf("the restore on %s was undone", d.name)
		case !warned && !r.packs && !r.unclear:
			r.failf("the older state of %s was overwritten, and the warnings are %v", d.name, status.Warnings)
		}
	}
}

// open opens d, and reports whether it is mounted and has a marker.
func (d *siteDisk) open(ctx context.Context, gen *propGen) (raidstorage.Storage, error) {
	origin := mounts.Origin{Dir: d.path, Point: d.path, Inner: "/"}
	if d.aside != nil {
		origin = mounts.Origin{Dir: d.path, Inner: d.path}
	}
	found := placement.State{Origins: []mounts.Origin{origin}}
	d.mu.Lock()
	if d.unchanged() {
		found.Restore.ID = d.restored.marker
	}
	d.mu.Unlock()
	openargs.Of(ctx).Report(found)
	return gen.open(ctx, &d.propDisk)
}

// guard notes that d, which has just been unmounted, must stay empty. That requires a record that
// knows its mount point, and knows that the database is not empty.
func (r *siteRun) guard(d *siteDisk) {
	record := r.reg.record()
	if d.guarded = nil; record.Last != nil && len(record.Placements[d.name].Origins) > 0 {
		d.guarded = d.store
	}
}

func (r *siteRun) checkMountPoints() {
	for _, d := range r.disks {
		if d.guarded != d.store { // mounted, or filled by hand
			d.guarded = nil
		} else if log := r.on(d); len(log) > 0 {
			r.failf("%v were written below the mount point of %s", log, d.name)
		}
	}
}
