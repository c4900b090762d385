package histories_test

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
)

// This file holds the pack steps of site histories.

// pack has the mirror drop old revisions.
func (r *siteRun) pack(*rand.Rand) {
	r.packs = true
	r.outdated()
	r.note("pack: %v", propShort(r.m.Pack(context.Background(), raidstorage.PackOptions{Through: raidstorage.MaxTID})))
}

// packExternally packs one backend outside the mirror. It is not combined with older states, because a
// transaction that a packed log lacks may have been garbage, so the mirror cannot detect its loss.
func (r *siteRun) packExternally(rng *rand.Rand) {
	d := r.pick(rng)
	log := r.on(d)
	for id, t := range r.txns {
		if !t.gone && !t.old && !slices.Contains(log, id) {
			return
		}
	}
	if d.down || len(log) == 0 {
		return
	}
	time.Sleep(time.Second)
	r.packs, r.packedAlone = true, true
	d.release()
	r.outdated()
	s := d.store.Another("alone")
	last, err := s.LastTID(context.Background())
	if err == nil {
		err = s.Pack(context.Background(), raidstorage.PackOptions{Through: last})
	}
	r.note("%s is packed alone: %v", d.name, propShort(err))
}

// outdated marks the transactions that may be dropped by a pack, or by a recovery that packs its
// target like the others.
func (r *siteRun) outdated() {
	for _, d := range r.disks {
		log, err := propLog(d.store.Another("witness"))
		if !r.packs || err != nil {
			return
		}
		// seen holds the objects that were overwritten later. counts holds those overwritten by a
		// transaction that no operator has discarded.
		seen, counts := make(map[raidstorage.OID]bool), make(map[raidstorage.OID]bool)
		for _, l := range slices.Backward(log) {
			t := r.txns[l.id]
			here, old := true, true
			for _, rec := range l.records {
				here, old = here && seen[rec.OID], old && counts[rec.OID]
				seen[rec.OID] = true
				counts[rec.OID] = counts[rec.OID] || t == nil || !t.gone
			}
			if t != nil {
				t.old, t.was = t.old || old, t.was || here && !old
			}
		}
	}
}
