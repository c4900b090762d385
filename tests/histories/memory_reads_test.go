package histories_test

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/zeoraid/raidstorage"
)

// This file compares reads and listings with the model.

// read loads an object and compares it with the model.
func (r *propRun) read(rng *rand.Rand) {
	if r.m == nil || r.gen.killed() || r.err != nil {
		return
	}
	oid := r.pickOID(rng)
	last := r.model.last()
	before := raidstorage.MaxTID
	switch revs := r.model.revs[oid]; rng.IntN(5) {
	case 0:
		before = last + 1
	case 1, 2:
		if len(revs) > 0 {
			before = revs[rng.IntN(len(revs))].tid + raidstorage.TID(rng.IntN(2))
		}
	case 3:
		before = last + 1 + raidstorage.TID(rng.IntN(3))
	}
	ctx, cancel := r.bounded(rng)
	defer cancel()
	rev, err := r.m.LoadBefore(ctx, oid, before)
	r.note("read %x before %s: %s %v", uint64(oid), shortTID(before), shortTID(rev.Serial), propShort(err))
	r.checkInvariants()
	if r.gen.killed() || r.err != nil {
		return
	}
	if err != nil && raidstorage.Classify(err) != raidstorage.ClassAnswer {
		r.allowed("load", err)
		return
	}
	var wrong error
	for _, v := range r.between(last) {
		want, wantErr := r.model.load(oid, before, v)
		if wrong = r.compareRevision(rev, err, want, wantErr); wrong == nil {
			return
		}
	}
	r.failf("load %v before %v: %w", oid, before, wrong)
}

func (r *propRun) compareRevision(got raidstorage.Revision, err error, want raidstorage.Revision, wantErr error) error {
	if err != nil || wantErr != nil {
		if err == nil || wantErr == nil || err.Error() != wantErr.Error() {
			return fmt.Errorf("got %v (%v) instead of %v (%v)", err, got.Serial, wantErr, want.Serial)
		}
		return nil
	}
	if got.Serial != want.Serial || got.Next != want.Next || !bytes.Equal(got.Data, want.Data) && !r.tainted {
		return fmt.Errorf("got %q %v next %v instead of %q %v next %v", got.Data, got.Serial, got.Next, want.Data, want.Serial, want.Next)
	}
	return nil
}

// lists compares a random listing with the model.
func (r *propRun) lists(rng *rand.Rand) {
	if r.m == nil || r.gen.killed() || r.err != nil {
		return
	}
	last := r.model.last()
	ctx, cancel := r.bounded(rng)
	defer cancel()
	list := []func(context.Context, *rand.Rand) propListing{r.listLog, r.listHistory, r.listUndo, r.listRecords}[rng.IntN(4)]
	l := list(ctx, rng)
	what, got, err := l.what, l.got, l.err
	r.note("%s: %d, %v", what, len(got), propShort(err))
	r.checkInvariants()
	if r.gen.killed() || r.err != nil {
		return
	}
	answer := err == nil || raidstorage.Classify(err) == raidstorage.ClassAnswer
	if !answer {
		r.allowed(what, err)
	}
	var wanted []string
	for _, v := range r.between(last) {
		var wantErr error
		wanted, wantErr = l.want(v)
		switch {
		case !answer && len(got) <= len(wanted) && slices.Equal(got, wanted[:len(got)]):
			return
		case answer && slices.Equal(got, wanted) && propShort(err) == propShort(wantErr):
			return
		}
	}
	if r.tainted && what[:4] == "curr" {
		return
	}
	r.failf("%s: got %v, %v instead of %v", what, got, err, wanted)
}

// propListing is the result of a listing, and its expected result for a given last tid.
type propListing struct {
	what string
	got  []string
	err  error
	want func(last raidstorage.TID) ([]string, error)
}

func (r *propRun) listLog(ctx context.Context, rng *rand.Rand) (l propListing) {
	from, through := raidstorage.TID(0), raidstorage.MaxTID
	if log := r.model.log; len(log) > 0 && rng.IntN(2) == 0 {
		i := rng.IntN(len(log))
		from, through = log[i].tid, log[i+rng.IntN(len(log)-i)].tid
	}
	line := func(tid raidstorage.TID, id string, oid raidstorage.OID, data []byte) string {
		return fmt.Sprintf("%v %s %v %q", tid, id, oid, data)
	}
	for txn, err := range r.m.Iterate(ctx, from, through) {
		if l.err = err; err != nil {
			break
		}
		var lines []string
		for rec, err := range txn.Records {
			if l.err = err; err != nil {
				break
			}
			lines = append(lines, line(txn.TID, string(txn.Description), rec.OID, rec.Data))
		}
		slices.Sort(lines) // an interrupted transaction is truncated below
		if l.err != nil {
			break
		}
		l.got = append(l.got, lines...)
	}
	l.what = fmt.Sprintf("iterate %s to %s", shortTID(from), shortTID(through))
	l.want = func(last raidstorage.TID) (all []string, _ error) {
		for _, t := range r.model.log {
			if t.tid < from || t.tid > through || t.tid > last {
				continue
			}
			var lines []string
			for _, rec := range t.recs {
				lines = append(lines, line(t.tid, t.id, rec.oid, rec.data))
			}
			slices.Sort(lines)
			all = append(all, lines...)
		}
		return all, nil
	}
	return l
}

func (r *propRun) listHistory(ctx context.Context, rng *rand.Rand) (l propListing) {
	oid, limit := r.pickOID(rng), 1+rng.IntN(4)
	if rng.IntN(4) == 0 && len(r.model.handed) > 0 { // possibly an object that only a pending transaction has
		oid = r.model.handed[rng.IntN(len(r.model.handed))]
	}
	var infos []raidstorage.TxnInfo
	infos, l.err = r.m.History(ctx, oid, limit)
	for _, i := range infos {
		l.got = append(l.got, i.TID.String())
	}
	l.what = fmt.Sprintf("history of %x, limit %d", uint64(oid), limit)
	l.want = func(last raidstorage.TID) (all []string, _ error) {
		for _, rev := range slices.Backward(r.model.revs[oid]) {
			if rev.tid <= last {
				all = append(all, rev.tid.String())
			}
		}
		if len(all) == 0 {
			return nil, &raidstorage.NotFoundError{OID: oid}
		}
		return all[:min(len(all), limit)], nil
	}
	return l
}

func (r *propRun) listUndo(ctx context.Context, rng *rand.Rand) (l propListing) {
	skip, limit := rng.IntN(3), 1+rng.IntN(5)
	var infos []raidstorage.TxnInfo
	infos, l.err = r.m.UndoLog(ctx, skip, limit, nil)
	for _, i := range infos {
		l.got = append(l.got, i.TID.String())
	}
	l.what = fmt.Sprintf("undo log, skip %d, limit %d", skip, limit)
	l.want = func(last raidstorage.TID) (all []string, _ error) {
		for _, t := range slices.Backward(r.model.log) {
			if t.tid <= last {
				all = append(all, t.tid.String())
			}
		}
		all = all[min(skip, len(all)):]
		return all[:min(len(all), limit)], nil
	}
	return l
}

func (r *propRun) listRecords(ctx context.Context, rng *rand.Rand) (l propListing) {
	var from raidstorage.OID
	if rng.IntN(2) == 0 {
		from = r.pickOID(rng)
	}
	for rec, err := range r.m.CurrentRecords(ctx, from) {
		if l.err = err; err != nil {
			break
		}
		l.got = append(l.got, fmt.Sprintf("%v %v %q", rec.OID, rec.TID, rec.Data))
	}
	l.what = fmt.Sprintf("current records from %x", uint64(from))
	l.want = func(last raidstorage.TID) (all []string, _ error) {
		for _, oid := range slices.Sorted(slices.Values(r.model.oids)) {
			if rev, _ := r.model.at(oid, last+1, last); oid >= from && rev != nil && rev.data != nil {
				all = append(all, fmt.Sprintf("%v %v %q", oid, rev.tid, rev.data))
			}
		}
		return all, nil
	}
	return l
}
