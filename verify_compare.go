package raidstorage

import (
	"context"
	"slices"
)

// compareLogs walks all logs side by side.
func (v *verification) compareLogs(ctx context.Context) error {
	v.report.Phase = VerifyLog
	for _, x := range v.alive() {
		defer x.end()
		v.advance(ctx, x)
	}
	for {
		var least TID
		for _, x := range v.alive() {
			if x.more && (least == 0 || x.id.tid < least) {
				least = x.id.tid
			}
		}
		if err := ctx.Err(); err != nil || least == 0 {
			return err
		}
		if err := v.compareTransaction(ctx, least); err != nil {
			return err
		}
		v.report.TID = least
		v.report.Transactions++
		if err := v.pace(ctx); err != nil {
			return err
		}
		for _, x := range v.alive() {
			if x.more && x.id.tid == least {
				v.advance(ctx, x)
			}
		}
	}
}

// compareTransaction compares one transaction of all sides. What differs is read again,
// from the beginning, before it counts: a reading error must not look like damage.
func (v *verification) compareTransaction(ctx context.Context, tid TID) error {
	err := v.compareAt(ctx, tid)
	if err == nil && len(v.found) > 0 {
		v.found = v.found[:0]
		for _, x := range v.alive() {
			if x.more && x.id.tid == tid {
				v.readAgain(ctx, x)
			}
		}
		err = v.compareAt(ctx, tid)
	}
	if err == nil && !v.mends() {
		err = v.prove(ctx, tid)
	}
	if err == nil {
		err = v.mend(ctx, tid)
	}
	if err != nil {
		return err
	}
	return v.settleFindings(ctx)
}

// compareAt notes what differs in one transaction.
func (v *verification) compareAt(ctx context.Context, tid TID) error {
	sides := v.alive()
	has := func(x *side) bool { return x.more && x.id.tid == tid }
	if !slices.ContainsFunc(sides, has) {
		return nil
	}
	first := sides[0]
	if !slices.ContainsFunc(sides, func(x *side) bool { return !has(x) || x.id.digest != first.id.digest || len(x.noBlob) > 0 }) {
		return nil
	}
	var oids []OID
	metas := make([]*digest, len(sides))
	for i, x := range sides {
		if has(x) {
			metas[i] = &x.id.meta
			for oid := range x.id.records {
				oids = append(oids, oid)
			}
		}
	}
	slices.Sort(oids)
	oids = slices.Compact(oids)
	kinds := make(map[*side]FindingKind)
	for i, x := range sides {
		kinds[x] = FindingTransaction
		if metas[i] == nil && (len(oids) > 0 || tid <= x.horizon) { // there are findings below, or it has packed it
			metas[i] = metas[slices.IndexFunc(metas, func(d *digest) bool { return d != nil })]
		}
	}
	v.judge(sides, metas, Finding{Kind: FindingMetadata, TID: tid}, kinds)
	whole := make([]bool, len(sides)) // the finding about the whole transaction is made
	for _, oid := range oids {
		if err := v.compareRecord(ctx, sides, has, oid, tid, whole); err != nil {
			return err
		}
	}
	return nil
}

// compareRecord compares one record of a transaction.
func (v *verification) compareRecord(ctx context.Context, all []*side, has func(*side) bool, oid OID, tid TID, whole []bool) error {
	var sides []*side
	var sums []*digest
	kinds := make(map[*side]FindingKind)
	for i, x := range all {
		var sum *digest
		if has(x) {
			if d, ok := x.id.records[oid]; ok {
				sum = &d
			}
		}
		if has(x) && x.noBlob[oid] {
			sum, kinds[x] = nil, FindingBlob
		} else if sum == nil {
			dropped, err := patient(ctx, v, x, func() (bool, error) { return superseded(ctx, x.timely, oid, tid, x.horizon) })
			if err != nil {
				v.lost(ctx, x, err)
			}
			if dropped || err != nil || whole[i] {
				continue
			}
			kinds[x] = FindingMissing
			if !has(x) {
				kinds[x], whole[i] = FindingTransaction, true
			}
			if x.uneven && tid <= x.horizon {
				switch alive, known := v.alivePacked(ctx, oid, tid); {
				case !known:
					v.note(Finding{Backend: x.b.cfg.Name, Kind: kinds[x], OID: oid, TID: tid, Detail: "the backend was skipped by a pack, and no packed backend is available for comparison"})
					continue
				case !alive:
					continue
				}
			}
		}
		sides, sums = append(sides, x), append(sums, sum)
	}
	if blobMissing(kinds) {
		v.askForBlob(ctx, sides, sums, kinds, LostBlob{oid, tid})
	}
	v.judge(sides, sums, Finding{Kind: FindingRecord, OID: oid, TID: tid}, kinds)
	return ctx.Err()
}

// alivePacked tells whether a backend that was packed as the record says still has an object
// of which tid wrote a record. If not, those that the pack has left out may hold any older
// revision of it, and lack later ones if they were recovered since.
func (v *verification) alivePacked(ctx context.Context, oid OID, tid TID) (alive, known bool) {
	for _, x := range v.alive() {
		if x.uneven || tid > x.horizon {
			continue
		}
		_, err := patient(ctx, v, x, func() (Revision, error) { return x.timely.LoadBefore(ctx, oid, x.horizon+1) })
		switch {
		case err == nil:
			return true, true
		case isA[*NotFoundError](err):
			known = true
		default:
			v.lost(ctx, x, err)
		}
	}
	return false, known
}

// judge compares what the sides have, nil for nothing, and notes who is wrong.
func (v *verification) judge(sides []*side, sums []*digest, f Finding, kinds map[*side]FindingKind) {
	votes := make(map[digest]int)
	missing := 0
	for _, sum := range sums {
		if sum == nil {
			missing++
		} else {
			votes[*sum]++
		}
	}
	if len(votes) == 0 && blobMissing(kinds) {
		for _, x := range sides {
			f.Backend, f.Kind, f.Detail = x.b.cfg.Name, FindingBlob, lostEverywhere
			v.note(f)
		}
		return
	}
	if missing == 0 && len(votes) <= 1 || len(votes) == 0 {
		return
	}
	// right is what more than half say, or what some say while others say nothing.
	var right *digest
	nothing := 2*missing > len(sums) && !blobMissing(kinds)
	for sum, n := range votes {
		if 2*n > len(sums) || len(votes) == 1 && !nothing {
			right = &sum
		}
	}
	for i, x := range sides {
		if sums[i] == nil && nothing || right != nil && sums[i] != nil && *sums[i] == *right {
			continue
		}
		f := f
		f.Backend, f.Wrong = x.b.cfg.Name, right != nil || nothing
		if kind, ok := kinds[x]; ok && sums[i] == nil {
			f.Kind = kind
		}
		v.note(f)
	}
}

// blobMissing tells whether some lack a blob. However many do: it was there when the
// transaction voted.
func blobMissing(kinds map[*side]FindingKind) bool {
	for _, kind := range kinds {
		if kind == FindingBlob {
			return true
		}
	}
	return false
}
