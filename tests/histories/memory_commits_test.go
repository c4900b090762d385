package histories_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// This file holds the commit steps of the in-memory histories.

// pickOID returns an oid that was written, if there is one.
func (r *propRun) pickOID(rng *rand.Rand) raidstorage.OID {
	if len(r.model.oids) == 0 {
		return 1 << 40
	}
	return r.model.oids[rng.IntN(len(r.model.oids))]
}

// changes chooses what a transaction does.
func (r *propRun) changes(rng *rand.Rand, id string) []propChange {
	last := r.model.last()
	if len(r.model.log) > 0 && rng.IntN(6) == 0 {
		log := r.model.log
		tid := log[len(log)-1-rng.IntN(min(len(log), 4))].tid
		if !r.model.repeatsDeletion(tid) {
			return []propChange{{kind: "undo", serial: tid}}
		}
	}
	var all []propChange
	used := make(map[raidstorage.OID]bool)
	for range 1 + rng.IntN(4) {
		c := propChange{kind: []string{"new", "store", "store", "store", "delete", "check"}[rng.IntN(6)]}
		if len(r.model.oids) == 0 || c.kind == "new" {
			c.kind, c.oid = "store", r.newOID(rng)
		} else {
			c.oid = r.pickOID(rng)
			if cur, _ := r.model.at(c.oid, last+1, last); cur != nil {
				c.serial = cur.tid
			}
			if rng.IntN(8) == 0 { // stale, or never read
				c.serial = 0
				if revs := r.model.revs[c.oid]; len(revs) > 1 {
					c.serial = revs[len(revs)-2].tid
				}
			}
		}
		if c.oid == 0 || used[c.oid] {
			continue
		}
		used[c.oid] = true
		if c.kind == "store" {
			c.data = fmt.Appendf(nil, "%s of %x", id, uint64(c.oid))
		}
		all = append(all, c)
	}
	return all
}

// newOID allocates an oid, or returns 0 on failure.
func (r *propRun) newOID(rng *rand.Rand) raidstorage.OID {
	n := 1 + rng.IntN(3)
	oids, err := r.m.NewOIDs(context.Background(), n)
	if err != nil {
		r.allowed("new oids", err)
		return 0
	}
	for i, oid := range oids {
		if oid == 0 || r.model.given[oid] || r.model.revs[oid] != nil || i > 0 && oid <= oids[i-1] || len(oids) != n {
			r.failf("oids %v for %d; given before, or used: %v", oids, n, r.model.given[oid])
		}
		r.model.given[oid] = true
		r.model.handed = append(r.model.handed, oid)
	}
	return oids[rng.IntN(n)]
}

// bounded returns a context that sometimes has a short timeout.
func (r *propRun) bounded(rng *rand.Rand) (context.Context, context.CancelFunc) {
	if !r.calm && rng.IntN(6) == 0 {
		return context.WithTimeout(context.Background(), time.Duration(rng.IntN(2500))*time.Millisecond)
	}
	return context.WithCancel(context.Background())
}

// vote begins a transaction and votes. It returns nil if either fails.
func (r *propRun) vote(rng *rand.Rand, changes []propChange, id string) (raidstorage.Txn, *propTxn) {
	t := &propTxn{id: id, gen: r.gen.n, fate: propOut}
	r.model.all[id] = t
	ctx, cancel := r.bounded(rng)
	defer cancel()
	txn, err := r.m.Begin(ctx, raidstorage.Meta{Description: []byte(id)})
	if err != nil {
		r.allowed("begin", err)
		return nil, nil
	}
	for _, c := range changes {
		switch c.kind {
		case "store":
			err = txn.Store(ctx, c.oid, c.serial, c.data)
		case "delete":
			err = txn.Delete(ctx, c.oid, c.serial)
		case "check":
			err = txn.CheckCurrent(ctx, c.oid, c.serial)
		case "undo":
			err = raidstorage.Undo(ctx, txn, c.serial)
		}
		if err != nil {
			r.allowed(c.kind, err)
			_ = txn.Abort(ctx) // Abort is always safe, and its result is irrelevant
			return nil, nil
		}
	}
	if rng.IntN(16) == 0 {
		r.note("      aborted before the vote")
		if err := txn.Abort(ctx); err != nil {
			r.failf("abort before the vote: %w", err)
		}
		return nil, nil
	}
	before := r.model.last()
	r.readUnchecked(rng)
	v, err := txn.Vote(ctx)
	if err != nil || len(r.model.unsettled()) > 0 || rng.IntN(2) == 0 {
		r.checkInvariants()
	} else {
		r.readUnchecked(rng) // then finishes without waiting for background work
	}
	if r.gen.killed() && err != nil || r.err != nil {
		return nil, nil
	}
	if err != nil {
		r.refused(before, changes, err)
		_ = txn.Abort(ctx)
		return nil, nil
	}
	recs, refusals := r.model.vote(changes, v.Last)
	t.after = v.Last
	behind := r.model.inFlight(v.Last, r.gen.n)
	switch {
	case behind != nil && behind.overlap(changes):
		r.failf("the vote on %s succeeded, behind %s in flight, which changes the same", id, behind.id)
	case !r.gen.killed() && v.Last != r.model.last() && behind == nil:
		r.failf("the vote returned last tid %v, but the last visible tid is %v", v.Last, r.model.last())
	case len(refusals) > 0:
		r.failf("the vote on %s succeeded, but must be refused: %w", id, refusals[0])
	}
	t.recs, t.fate = recs, propPending
	return txn, t
}

// readUnchecked reads and ignores the result, so that faults are detected during a commit.
func (r *propRun) readUnchecked(rng *rand.Rand) {
	for range max(rng.IntN(8)-4, 0) {
		_, err := r.m.LoadBefore(context.Background(), r.pickOID(rng), raidstorage.MaxTID)
		if err != nil && raidstorage.Classify(err) != raidstorage.ClassAnswer {
			r.allowed("load", err)
		}
	}
}

// refused checks that the model also rejects the transaction.
func (r *propRun) refused(before raidstorage.TID, changes []propChange, err error) {
	r.note("      vote: %s", propShort(err))
	if raidstorage.Classify(err) != raidstorage.ClassAnswer {
		r.allowed("vote", err)
		return
	}
	for _, last := range r.between(before) {
		if _, refusals := r.model.vote(changes, last); isAcceptableError(err, refusals) {
			return
		}
	}
	r.failf("the vote was refused without reason: %w", err)
}

// finished records the outcome of a commit.
func (r *propRun) finished(t *propTxn, tid raidstorage.TID, err error) {
	unknown, isUnknown := errors.AsType[*raidstorage.OutcomeUnknownError](err)
	switch {
	case err == nil:
		t.tid = tid
		r.note("      acknowledged %s (%s)", t.id, shortTID(tid))
	case isUnknown:
		t.tid, t.fate = unknown.TID, propUnknown
		r.note("      %s", propShort(err))
		r.allowed("finish", err)
	case r.gen.killed():
		t.fate = propUnknown
		r.note("      %s", propShort(err))
		return
	default:
		t.fate = propOut
		r.note("      %s", propShort(err))
		r.allowed("finish", err)
		return
	}
	if t.tid <= r.model.greatest {
		r.failf("%s got tid %v, not after %v", t.id, t.tid, r.model.greatest)
	}
	r.model.greatest = max(r.model.greatest, t.tid)
	if err == nil {
		r.markCommitted(t.after)
		if err := r.model.settleIn(t); err != nil {
			r.failf("%w", err)
		}
	}
}

// markCommitted records that a successor of tid was acknowledged. If tid was in flight with an unknown
// outcome, it is therefore committed, and so are its predecessors (rule L2).
func (r *propRun) markCommitted(tid raidstorage.TID) {
	t := r.model.inFlight(tid, r.gen.n)
	if t == nil {
		return
	}
	r.markCommitted(t.after)
	if err := r.model.settleIn(t); err != nil {
		r.failf("%w", err)
		return
	}
	r.note("      %s (%s) is in", t.id, shortTID(t.tid))
	r.wantInvalidation(t)
}

// commit runs one transaction and ends it in a random way.
func (r *propRun) commit(rng *rand.Rand) {
	if !r.running() {
		return
	}
	r.ids++
	id := fmt.Sprintf("t%d", r.ids)
	changes := r.changes(rng, id)
	r.note("%s: commit %v", id, changes)
	if r.gen.killed() {
		return
	}
	txn, t := r.vote(rng, changes, id)
	if txn == nil {
		return
	}
	switch way := rng.IntN(20); {
	case way == 0:
		r.note("      aborted after the vote")
		t.fate = propOut
		if err := txn.Abort(context.Background()); err != nil {
			r.failf("abort after the vote: %w", err)
		}
	case way == 1 && !r.calm:
		r.note("      crash between vote and finish")
		r.crash()
		t.fate = propOut // nothing was sent
	case way < 7 && !r.calm:
		r.finishSlowly(rng, txn, t)
	default:
		ctx, cancel := r.bounded(rng)
		tid, err := txn.Finish(ctx)
		cancel()
		r.finished(t, tid, err)
	}
	_ = txn.Abort(context.Background()) // no effect on an ended transaction
}

// propHeld is a backend whose next finish blocks.
type propHeld struct {
	d *propDisk
	f *storagetest.FaultyStorage
}

// finishSlowly blocks the finish on some backends, checks that the mirror waits for them (rule C7),
// and then continues.
func (r *propRun) finishSlowly(rng *rand.Rand, txn raidstorage.Txn, t *propTxn) {
	kind := []storagetest.Kind{storagetest.Hang, storagetest.HangHard}[rng.IntN(2)]
	var held []propHeld
	for _, d := range r.disks {
		if all := r.gen.on(d); len(all) > 0 && rng.IntN(2) == 0 {
			f := all[len(all)-1]
			f.Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: kind, Times: 1})
			held = append(held, propHeld{d, f})
			r.note("      %v finish at %s", kind, d.name)
		}
	}
	type result struct {
		tid raidstorage.TID
		err error
	}
	done := make(chan result, 1)
	ctx, cancel := r.bounded(rng)
	defer cancel()
	go func() {
		tid, err := txn.Finish(ctx)
		done <- result{tid, err}
	}()
	waiting := true
	r.poll = func() { // called before each comparison with the model
		select {
		case res := <-done:
			waiting, r.poll = false, nil
			r.finished(t, res.tid, res.err)
		default:
		}
	}
	propSettle()
	gen := r.gen
	if len(done) == 0 && !gen.killed() {
		r.checkInvariants()
		r.read(rng)
		r.lists(rng)
	}
	switch way := rng.IntN(4); {
	case gen.killed():
	case way == 0:
		r.note("      crash in the middle of finish")
		r.crash() // t's outcome is the result of Finish, or unknown
	case way == 1:
		r.note("      the held up go on")
		for _, h := range held {
			h.f.Release()
		}
	case way == 2:
		r.note("      the held up are cut off")
		for _, h := range held {
			gen.cut(h.d, rng.IntN(2) == 0)
		}
	}
	r.poll = nil
	if waiting {
		res := <-done
		r.finished(t, res.tid, res.err)
	}
	for _, h := range held {
		h.f.Release()
	}
}
