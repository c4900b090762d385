package histories_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/memstorage"
)

// This file checks how a start treats the storages that it finds.

// begin starts the mirror, and checks either what it serves or that its refusal is justified.
func (r *siteRun) begin(rng *rand.Rand) {
	r.outdated()
	record := r.reg.record()
	logs := make(map[*siteDisk][]string)
	for _, d := range r.disks {
		if !d.down {
			logs[d] = r.on(d)
		}
	}
	err := r.start()
	r.note("start: %v", propShort(err))
	if err == nil {
		r.checkInvariants() // records which backends were reported as diverged
		r.complete(logs)
		return
	}
	if _, ok := errors.AsType[*raidstorage.StartError](err); !ok && record.Epoch > 0 {
		r.failf("the start is refused, but not with a StartError: %w", err)
	}
	for d, log := range logs {
		if len(log) > 0 && !strings.Contains(err.Error(), d.name) {
			r.failf("the start is refused, and %s with its %d transactions is not named: %w", d.name, len(log), err)
		}
		if slices.Contains(record.InSync, d.name) && r.covers(d, logs) {
			r.failf("the start is refused although %s is in sync and holds everything: %w", d.name, err)
		}
	}
	r.decide(rng, logs)
}

// complete checks that a start without force serves every transaction.
func (r *siteRun) complete(logs map[*siteDisk][]string) {
	served, _ := r.served()
	for _, id := range served { // includes discarded transactions whose disk is back
		r.txns[id].gone, r.txns[id].lost = false, false
	}
	for id, t := range r.txns {
		if t.gone || t.told || t.mayBeDropped() || slices.Contains(served, id) {
			continue
		}
		for d, log := range logs {
			if slices.Contains(log, id) && !d.renamed {
				r.failf("%s is on %s and was acknowledged; served is %v", id, d.name, served)
				return
			}
		}
		if t.noted {
			r.failf("%s was acknowledged before the mirror was closed, and is on a disk that is away; served is %v", id, served)
			return
		}
	}
}

// covers reports whether a disk has every acknowledged transaction that the other reachable disks
// hold, except for those that an operator has discarded.
func (r *siteRun) covers(d *siteDisk, logs map[*siteDisk][]string) bool {
	log, err := propLog(d.store.Another("witness"))
	has := func(id string) bool { return slices.ContainsFunc(log, func(l propLogged) bool { return l.id == id }) }
	for id, t := range r.txns {
		if !has(id) && (!t.gone && (!t.old || t.was) || t.lost) {
			return false
		}
	}
	for other := range logs {
		theirs, e := propLog(other.store.Another("witness"))
		err = errors.Join(err, e)
		if slices.ContainsFunc(theirs, func(l propLogged) bool { return !has(l.id) && (r.unclear || !r.txns[l.id].mayBeDropped()) }) {
			return false
		}
	}
	return err == nil && (len(log) > 0 || len(r.txns) == 0)
}

// decide responds to a refused start as an operator would: it mounts the disks again, or forces one
// backend.
func (r *siteRun) decide(rng *rand.Rand, logs map[*siteDisk][]string) {
	if rng.IntN(2) == 0 {
		return // an operator checks the disks first
	}
	d := r.pick(rng)
	if i := slices.IndexFunc(r.disks, func(other *siteDisk) bool { return len(logs[other]) > 0 }); i >= 0 && len(logs[d]) == 0 {
		if isEmpty(d.store) && r.start(d.name) == nil { // the operator slips, and then chooses a filled disk
			r.failf("the empty disk %s has replaced the database on %s", d.name, r.disks[i].name)
			return
		}
		d = r.disks[i]
	}
	if d.down {
		return
	}
	err := r.start(d.name)
	r.note("start with Force %s: %v", d.name, propShort(err))
	if err != nil && isEmpty(d.store) && slices.ContainsFunc(r.disks, func(other *siteDisk) bool { return other.down || !isEmpty(other.store) }) {
		return // another disk may hold the database (rule O5)
	}
	if err != nil {
		r.failf("a start that is forced to trust %s is refused: %w", d.name, err)
		return
	}
	r.unclear = true
	served, _ := r.served()
	if !slices.Equal(served, logs[d]) {
		r.failf("forced to trust %s with %v, the mirror serves %v", d.name, logs[d], served)
	}
	kept, err := propLog(r.m)
	if err != nil {
		r.failf("what %s has cannot be read: %w", d.name, err)
	}
	for id, t := range r.txns {
		t.gone, t.lost = !slices.ContainsFunc(kept, func(l propLogged) bool { return l.id == id }), false
		t.old, t.was = false, t.mayBeDropped()
	}
}

func isEmpty(s *memstorage.Storage) bool {
	last, err := s.Another("witness").LastTID(context.Background())
	return last == 0 && err == nil
}
