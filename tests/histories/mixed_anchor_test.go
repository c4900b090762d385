package histories_test

import (
	"time"

	"github.com/zeoraid/raidstorage"
)

// A pack that reaches the last transaction may rewrite the root object unchanged, and so does a
// forced start. No client made such an anchor transaction, so the model learns of it from the log.

// mixedAnchors returns the descriptions of anchor transactions.
func mixedAnchors() []string {
	const again = ": the root object is written again, unchanged"
	return []string{"before a pack" + again, "after a forced start" + again}
}

// mayAnchor reports whether a pack to through may rewrite the root.
func (r *mixedRun) mayAnchor(through raidstorage.TID) bool {
	return through.Time().Add(100 * time.Millisecond).After(r.model.last().Time())
}

// anchor returns the model's transaction for the anchor l.
func (r *mixedRun) anchor(l propLogged) *propTxn {
	t := &propTxn{id: l.id, gen: r.gens, fate: propUnknown, tid: l.tid}
	for _, rec := range l.records {
		t.recs = append(t.recs, propRec{oid: rec.OID, data: rec.Data})
	}
	return t
}

// adopt adds an anchor at the end of the log to the model.
func (r *mixedRun) adopt() {
	if r.m == nil || r.gen.killed() || r.failed() || len(r.model.unsettled()) > 0 {
		return
	}
	ctx, cancel := r.bounded()
	defer cancel()
	last, err := r.m.LastTID(ctx)
	if err == nil && last > r.model.last() {
		err = r.learn(ctx, last)
	}
	if err != nil {
		r.allowed("read the end of the log", err)
	}
}
