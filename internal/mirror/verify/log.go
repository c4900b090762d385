package verify

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// compareLogs is the first phase: it reads all logs side by side.
func (v *verification) compareLogs(ctx context.Context) error {
	v.report.Phase = PhaseLog
	v.gauge.begin(v.report.Progress)
	defer v.closeLogs()
	for {
		if err := v.skipEqual(ctx); err != nil {
			return err
		}
		v.advanceAll(ctx)
		var tid storage.TID
		for _, x := range v.active() {
			if x.more && (tid == 0 || x.txn.TID < tid) {
				tid = x.txn.TID
			}
		}
		if tid == 0 {
			tid = v.leaveGaps(ctx)
		}
		if err := ctx.Err(); err != nil || tid == 0 {
			return err
		}
		if err := v.verifyTransaction(ctx, tid); err != nil {
			return err
		}
		if err := v.completeTransaction(ctx, tid); err != nil {
			return err
		}
	}
}

// completeTransaction moves the verification past transaction tid.
func (v *verification) completeTransaction(ctx context.Context, tid storage.TID) error {
	v.report.TID = tid
	v.report.Transactions++
	for _, x := range v.sides {
		x.positioned = x.positioned && !x.at(tid)
		v.passGap(x, tid)
	}
	return v.throttle(ctx)
}

// verifyTransaction compares one transaction on all sides, repairs it if possible, and reports the
// findings. A transaction that differs is read again first, so that a transient read error is not
// taken for damage.
func (v *verification) verifyTransaction(ctx context.Context, tid storage.TID) error {
	if err := v.repairProven(ctx, tid); err != nil {
		return err
	}
	err := v.compareTransaction(ctx, tid)
	if err == nil && len(v.found) > 0 {
		v.disputes.unsteady = v.disputes.unsteady || slices.ContainsFunc(v.found, func(f Finding) bool { return !f.Lost })
		v.found = v.found[:0]
		for _, x := range v.active() {
			if x.at(tid) {
				v.reread(ctx, x)
			}
		}
		err = v.compareTransaction(ctx, tid)
	}
	for _, f := range v.found {
		v.mapObject(f.OID, nil) // the graph may have the wrong copy
	}
	if err == nil && !v.repairs() {
		err = v.applyChecksums(ctx, tid)
	}
	if err == nil {
		err = v.repairTransaction(ctx, tid)
	}
	if err == nil && slices.ContainsFunc(v.sides, func(x *side) bool { return x.at(tid) && x.txn.Damaged }) {
		err = v.settleDamage(ctx, tid)
	}
	if err != nil {
		return err
	}
	return v.flushFindings(ctx)
}

// compareTransaction adds the differences in one transaction to v.found.
func (v *verification) compareTransaction(ctx context.Context, tid storage.TID) error {
	if err := v.compareArchives(ctx, tid); err != nil {
		return err
	}
	sides := v.active()
	inferMissingBlobs(sides, tid)
	v.compareHeaders(sides, tid)
	first := slices.IndexFunc(sides, func(x *side) bool { return x.at(tid) })
	if first < 0 || !slices.ContainsFunc(sides, func(x *side) bool {
		return !x.at(tid) || x.txn.Digest != sides[first].txn.Digest || len(x.missingBlob)+len(x.unreadBlob) > 0
	}) {
		return nil
	}
	var oids []storage.OID
	for _, x := range sides {
		if x.at(tid) {
			oids = slices.AppendSeq(oids, maps.Keys(x.txn.Records))
		}
	}
	slices.Sort(oids)
	oids = slices.Compact(oids)
	votes := make([]vote, len(sides))
	for i, x := range sides {
		switch {
		case x.at(tid):
			votes[i] = vote{side: x, digest: x.txn.Meta}
		case len(oids) > 0 || tid <= x.horizon: // the records yield the finding, or a pack removed it
			votes[i] = vote{side: x, digest: sides[first].txn.Meta}
		default:
			votes[i] = vote{side: x, missing: TransactionMissing}
		}
	}
	v.found = append(v.found, v.judge(votes, Finding{Kind: MetadataDiffers, TID: tid})...)
	reported := make(map[*side]bool)
	for _, oid := range oids {
		if err := v.compareRecord(ctx, sides, oid, tid, reported); err != nil {
			return err
		}
	}
	return nil
}

// compareRecord adds the differences in one record to v.found. reported holds the sides that were
// already found to lack the entire transaction.
func (v *verification) compareRecord(ctx context.Context, sides []*side, oid storage.OID, tid storage.TID, reported map[*side]bool) error {
	var votes []vote
	anyUnread := false
	for _, x := range sides {
		digest, ok := x.txn.Records[oid]
		switch {
		case x.at(tid) && x.unreadBlob[oid] != nil:
			anyUnread = true
			v.found = append(v.found, v.unreadFinding(x, oid, tid))
			if hasOwnData(x, sides, oid, tid) {
				votes = append(votes, vote{side: x, digest: digest})
			}
		case x.at(tid) && x.missingBlob[oid]:
			votes = append(votes, vote{side: x, missing: BlobMissing})
		case x.at(tid) && ok:
			votes = append(votes, vote{side: x, digest: digest})
		default:
			if kind := v.explainMissingRecord(ctx, x, oid, tid, reported); kind != "" {
				votes = append(votes, vote{side: x, missing: kind})
			}
		}
	}
	if anyBlobMissing(votes) {
		v.probeBlob(ctx, votes, compare.BlobID{OID: oid, TID: tid})
	}
	found := v.judge(votes, Finding{Kind: RecordDiffers, OID: oid, TID: tid})
	for i, f := range found {
		if f.Lost && anyUnread {
			found[i].Lost, found[i].Detail = false, "the other copies cannot be read"
		}
	}
	if v.localErr != nil && slices.ContainsFunc(found, func(f Finding) bool { return f.Lost }) { // the excluded replica may have it
		return fmt.Errorf("look for the blob of object %v, transaction %v: %w", oid, tid, v.localErr)
	}
	v.found = append(v.found, found...)
	return ctx.Err()
}

// explainMissingRecord returns the kind of difference for a record that x lacks. It returns an
// empty kind if x abstains from the vote, typically because a pack may have removed the record.
func (v *verification) explainMissingRecord(ctx context.Context, x *side, oid storage.OID, tid storage.TID,
	reported map[*side]bool,
) FindingKind {
	removed, err := retry(ctx, v, x, func() (bool, error) { return compare.Superseded(ctx, x.Storage(), oid, tid, x.horizon) })
	if err != nil {
		v.readFailed(ctx, x, err)
	}
	if removed || err != nil || reported[x] {
		return ""
	}
	kind := RecordMissing
	if !x.at(tid) {
		kind, reported[x] = TransactionMissing, true
	}
	if x.unpacked && tid <= x.horizon {
		survived, known := v.survivedPack(ctx, oid, tid)
		if !known {
			v.found = append(v.found, Finding{Backend: x.Name(), Kind: kind, OID: oid, TID: tid,
				Detail: "the backend was skipped by a pack, and no packed backend is available for comparison"})
		}
		if !survived {
			return ""
		}
	}
	return kind
}

// survivedPack reports whether a replica that the mirror packed still has the object that
// transaction tid wrote. If not, replicas that the pack skipped may hold any older revision of it,
// and may lack later revisions if they were recovered since. known is false if no packed replica
// could be consulted.
func (v *verification) survivedPack(ctx context.Context, oid storage.OID, tid storage.TID) (survived, known bool) {
	for _, x := range v.active() {
		if x.unpacked || tid > x.horizon {
			continue
		}
		_, err := retry(ctx, v, x, func() (storage.Revision, error) { return x.Storage().LoadBefore(ctx, oid, x.horizon+1) })
		switch {
		case err == nil:
			return true, true
		case errtype.Is[*storage.NotFoundError](err):
			known = true
		default:
			v.readFailed(ctx, x, err)
		}
	}
	return false, known
}

// probeBlob looks for a blob that one replica has lost on the replicas that have not checked it
// yet, and corrects their votes (rule V9). These replicas must open a blob to see whether it
// exists, which is too expensive to do for every record.
func (v *verification) probeBlob(ctx context.Context, votes []vote, b compare.BlobID) {
	for i := range votes {
		x := votes[i].side
		if v.opts.Blobs || votes[i].missing != "" || repairerOf(x) != nil {
			continue
		}
		missing, err := retry(ctx, v, x, func() (bool, error) { return lacksBlob(ctx, x, b) })
		if err != nil {
			v.readFailed(ctx, x, err)
		}
		if missing {
			votes[i].missing = BlobMissing
		}
	}
}

// vote is one replica's version of a piece of data.
type vote struct {
	side    *side
	digest  compare.Digest // valid if missing is empty
	missing FindingKind    // if the replica lacks the data, the kind of the resulting finding
}

func anyBlobMissing(votes []vote) bool {
	return slices.ContainsFunc(votes, func(b vote) bool { return b.missing == BlobMissing })
}

// judge returns a finding, based on template, for each replica that is not known to be correct. It
// returns nil if all votes agree.
func (v *verification) judge(votes []vote, template Finding) (found []Finding) {
	counts := make(map[compare.Digest]int)
	missing := 0
	for _, b := range votes {
		if b.missing != "" {
			missing++
		} else {
			counts[b.digest]++
		}
	}
	if len(counts) == 0 && anyBlobMissing(votes) {
		for _, b := range votes {
			f := template
			f.Backend = b.side.Name()
			f.Kind = BlobMissing
			f.Lost = true
			f.Detail = detailLostEverywhere
			found = append(found, f)
		}
		return found
	}
	if len(counts) == 0 || len(counts) == 1 && missing == 0 {
		return nil
	}
	// A majority can establish that the data does not exist. That does not apply to a blob, which
	// existed when its transaction was voted.
	absent := 2*missing > len(votes) && !anyBlobMissing(votes)
	var correct *compare.Digest
	for digest, n := range counts {
		if 2*n > len(votes) || len(counts) == 1 && !absent {
			correct = &digest
		}
	}
	outcome := func(b vote) (Replica, bool) {
		isRightlyAbsent := b.missing != "" && absent
		hasCorrectData := b.missing == "" && correct != nil && b.digest == *correct
		return b.side.Replica, isRightlyAbsent || hasCorrectData
	}
	if restsOnUnconfirmed(v, except(votes, func(b vote) bool { return b.missing == BlobMissing }), outcome) {
		correct, absent, template.Detail = nil, false, detailUnconfirmed
	}
	for _, b := range votes {
		if _, wins := outcome(b); wins {
			continue
		}
		f := template
		f.Backend, f.Wrong = b.side.Name(), correct != nil || absent
		if b.missing != "" {
			f.Kind = b.missing
		}
		found = append(found, f)
	}
	return found
}
