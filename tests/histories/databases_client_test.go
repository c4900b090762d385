package histories_test

import (
	"fmt"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/storage"
)

// dbPart is the part of a transaction that has voted in one database.
type dbPart struct {
	txn    raidstorage.Txn
	writes map[raidstorage.OID]dbRevision
}

func (r *dbRun) anyOf(objects []dbObject) dbObject { return objects[r.rng.IntN(len(objects))] }

// edit makes one of the changes in kinds. Like a client, it refers only to what it can reach.
func (r *dbRun) edit(kinds string) {
	live, changes := r.oracle.live(false), map[dbObject][]dbRef{}
	refsOf := func(o dbObject) []dbRef {
		if refs, changed := changes[o]; changed {
			return refs
		}
		return slices.Clone(r.oracle.at(o, raidstorage.MaxTID).refs)
	}
	link := func(from, to dbObject, weak bool) { changes[from] = append(refsOf(from), dbRef{to, weak}) }
	a := r.anyOf(live)
	live = slices.DeleteFunc(live, func(o dbObject) bool { return r.siteOf[o.db] != r.siteOf[a.db] })
	b := r.anyOf(live)
	switch kind := kinds[r.rng.IntN(len(kinds))]; kind {
	case 'c', 'x': // create a child in the same database, or in any of the site
		child := dbObject{db: a.db}
		if kind == 'x' {
			child.db = r.anyOf(slices.DeleteFunc(slices.Clone(live), func(o dbObject) bool { return o.oid != 0 })).db
		}
		r.dbs[child.db].lastOID++
		child.oid = r.dbs[child.db].lastOID
		link(a, child, false)
		if changes[child] = nil; r.rng.IntN(2) == 0 {
			link(child, a, false)
		}
	case 'l', 'w': // link strongly or weakly
		link(a, b, kind == 'w')
	case 'd', 'm': // delete or move
		parents := slices.DeleteFunc(slices.Clone(live), func(o dbObject) bool { return len(refsOf(o)) == 0 })
		if len(parents) == 0 {
			return
		}
		a = r.anyOf(parents)
		i := r.rng.IntN(len(refsOf(a)))
		item := refsOf(a)[i].to
		if changes[a] = slices.Delete(refsOf(a), i, i+1); kind == 'm' && slices.Contains(live, item) {
			link(b, item, false)
			if r.rng.IntN(3) == 0 {
				link(item, b, false) // its __parent__
			}
		}
	}
	r.commit(changes)
}

// commit votes in all databases of the changes. It leaves some of the finishes for later.
func (r *dbRun) commit(changes map[dbObject][]dbRef) {
	r.commits++
	parts := map[*database]*dbPart{}
	for o, refs := range changes {
		d := r.dbs[o.db]
		if d.voted != nil {
			return
		}
		if parts[d] == nil {
			parts[d] = &dbPart{writes: map[raidstorage.OID]dbRevision{}}
		}
		parts[d].writes[o.oid] = dbRevision{refs: refs, data: dbPickle(fmt.Sprint(o, " in commit ", r.commits), o.db, r.clientNames, refs)}
	}
	var voted []*database
	for _, d := range r.dbs {
		part := parts[d]
		if part == nil {
			continue
		}
		_, err := r.vote(d, part, func(txn raidstorage.Txn) error {
			for _, oid := range slices.Sorted(maps.Keys(part.writes)) {
				serial := r.oracle.at(dbObject{d.index, oid}, raidstorage.MaxTID).tid
				if err := txn.Store(r.ctx, oid, serial, []byte(part.writes[oid].data)); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			r.unlessDisturbed(d, "vote", err)
			for _, d := range voted {
				r.abort(d)
			}
			return
		}
		voted = append(voted, d)
	}
	r.note("voted: %v", changes)
	for _, d := range voted {
		if r.rng.IntN(100) >= r.lateFinishes {
			r.finish(d)
		}
	}
	// Some transactions remain half finished for as long as a pack takes.
	finished := slices.DeleteFunc(slices.Clone(voted), func(d *database) bool { return d.voted != nil })
	if halfway := len(finished) > 0 && len(finished) < len(voted); halfway && r.rng.IntN(2) == 0 {
		r.startPack(r.ctx, finished[0], finished[0].last())
		r.pause(40 * dbStep)
	}
}

func (r *dbRun) vote(d *database, part *dbPart, stage func(raidstorage.Txn) error) (vote storage.Vote, err error) {
	if part.txn, err = d.mirror.Begin(r.ctx, raidstorage.Meta{}); err != nil {
		return vote, err
	}
	if err = stage(part.txn); err == nil {
		vote, err = part.txn.Vote(r.ctx)
	}
	if d.voted = part; err != nil {
		r.abort(d)
	}
	return vote, err
}

func (r *dbRun) abort(d *database) {
	if d.voted != nil {
		r.note("abort in %v: %s", d, propShort(d.voted.txn.Abort(r.ctx)))
		d.voted = nil
	}
}

func (r *dbRun) finish(d *database) {
	if d.voted == nil {
		return
	}
	tid, err := d.voted.txn.Finish(r.ctx)
	if err != nil {
		r.failf("finish in %v: %v", d, err)
		return
	}
	for _, oid := range slices.Sorted(maps.Keys(d.voted.writes)) {
		r.oracle.add(dbObject{d.index, oid}, tid, d.voted.writes[oid])
	}
	d.voted, d.tids = nil, append(d.tids, tid)
	r.note("finished %s", d.describe(tid))
}

// undo undoes a transaction, if the mirror allows it. The first one has created the root.
func (r *dbRun) undo(d *database, tid raidstorage.TID) {
	if d.voted != nil || tid == d.tids[0] {
		return
	}
	part := &dbPart{writes: map[raidstorage.OID]dbRevision{}}
	vote, err := r.vote(d, part, func(txn raidstorage.Txn) error { return storage.Undo(r.ctx, txn, tid) })
	r.note("undo %s: %v %s", d.describe(tid), vote.Changed, propShort(err))
	d.repeats = d.repeats || err == nil
	for _, oid := range vote.Changed {
		part.writes[oid] = r.oracle.at(dbObject{d.index, oid}, tid-1)
	}
	if r.rng.IntN(100) >= r.lateFinishes {
		r.finish(d)
	}
}

// rewind returns one database to a recent time, if the mirror allows it.
func (r *dbRun) rewind(d *database) {
	if d.voted != nil || d.unavailable {
		return
	}
	to := r.recent(d)
	report, err := past.MirrorOf(d.mirror).Rewind(r.ctx, past.RewindOptions{To: to})
	r.note("rewind to %s: %d objects, %s", d.describe(to), report.Objects, propShort(err))
	if report.TID == 0 {
		return
	}
	d.tids, d.repeats = append(d.tids, report.TID), true
	for _, o := range r.oracle.objects {
		if o.db == d.index && d.Serial(d.mirror, o.oid) == report.TID {
			r.oracle.add(o, report.TID, r.oracle.at(o, to))
		}
	}
}

// recent returns a transaction of d, most often the last.
func (r *dbRun) recent(d *database) raidstorage.TID {
	back := []int{0, 0, 0, 1, 1, 2, 3, 8}[r.rng.IntN(8)]
	return d.tids[max(len(d.tids)-1-back, 0)]
}
