package raidstorage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
)

// compareObjects compares the current records.
func (v *verification) compareObjects(ctx context.Context) error {
	v.report.Phase = VerifyObjects
	failures, at := 0, v.report.OID
	for ctx.Err() == nil {
		sides := slices.DeleteFunc(v.alive(), func(x *side) bool { return !Supports(x.storage, reflect.TypeFor[RecordIterator]()) })
		if len(sides) < 2 {
			return nil // one alone has nothing to be compared with
		}
		err := v.compareObjectsOf(ctx, sides)
		i := slices.IndexFunc(sides, func(x *side) bool { return isOf(err, x.session) })
		if i < 0 {
			if err == nil || len(v.alive()) >= len(sides) {
				return err
			}
			continue // one was degraded
		}
		if v.report.OID > at {
			failures, at = 0, v.report.OID
		}
		if failures++; !v.again(ctx, sides[i], failures, err) {
			v.lost(ctx, sides[i], err)
			failures = 0
		}
	}
	return ctx.Err()
}

// errFewer ends a walk over the records of a side that is not compared any more.
var errFewer = errors.New("a backend was degraded")

func (v *verification) compareObjectsOf(ctx context.Context, sides []*side) error {
	sessions := make([]*session, len(sides))
	for i, x := range sides {
		sessions[i] = x.session
	}
	from := v.report.OID // compared before one was lost, or before a pause
	return walkCurrentFrom(ctx, v.m, sessions, from, func(oid OID, records []*Record) error {
		if oid != from || v.report.Objects == 0 {
			v.report.Objects++
		}
		v.report.OID = oid
		for i, r := range records {
			if r != nil {
				v.reads(sides[i], len(r.Data))
			}
		}
		if err := v.compareObject(ctx, sides, oid, records); err != nil {
			return err
		}
		if err := v.settleFindings(ctx); err != nil {
			return err
		}
		if slices.ContainsFunc(sides, func(x *side) bool { return x.failed }) {
			return errFewer
		}
		return v.pace(ctx)
	})
}

// compareObject compares the current records of one object. What differs is loaded as
// of the start: commits go on.
func (v *verification) compareObject(ctx context.Context, sides []*side, oid OID, records []*Record) error {
	if allEqual(records) {
		return nil // nearly always, and without a digest
	}
	sums, err := v.recordSums(ctx, sides, records)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(sums, func(d *digest) bool { return d == nil || *d != *orZero(sums[0]) }) {
		return nil
	}
	var judged []*side
	var votes []*digest
	var serials []TID // 0: it has none
	uneven := v.m.ledger.current().uneven()
	collected := false // by who is packed as the record says
	for _, x := range sides {
		rev, err := patient(ctx, v, x, func() (Revision, error) { return x.timely.LoadBefore(ctx, oid, v.report.Through+1) })
		switch {
		case isA[*NotFoundError](err):
			garbage := uneven && !x.uneven // the mirror has dropped it here
			if !garbage {
				if garbage, err = v.droppedAlone(ctx, sides, x, oid); err != nil {
					return err
				}
			}
			if !garbage {
				judged, votes, serials = append(judged, x), append(votes, nil), append(serials, 0)
			}
			collected = collected || !x.uneven
		case err != nil:
			return &BackendError{Backend: x.b.cfg.Name, Op: "load", Err: err}
		default:
			sum, err := recordDigest(ctx, Record{Data: rev.Data})
			if err != nil {
				return err
			}
			for i, b := range rev.Serial.Bytes() {
				sum[i] ^= b // two revisions with the same data differ
			}
			judged, votes, serials = append(judged, x), append(votes, &sum), append(serials, rev.Serial)
		}
	}
	// Those that a pack has left out may hold any revision of what it has dropped.
	left := len(judged) > 0 && !slices.ContainsFunc(judged, func(x *side) bool { return !x.uneven }) && slices.Max(serials) <= judged[0].horizon
	if left && collected {
		return nil
	}
	v.judge(judged, votes, Finding{Kind: FindingObject, OID: oid, TID: v.report.Through}, nil)
	switch {
	case len(v.found) == 0:
		return nil
	case slices.Min(serials) == slices.Max(serials):
		return v.mendObject(ctx, oid, serials[0])
	case left && slices.Min(serials) > 0: // else one lacks what is in use
		for i := range v.found {
			v.found[i].Wrong = false
		}
		return nil
	}
	return v.blameIndex(ctx, judged, serials, oid)
}

// mendObject has a current record mended that has changed since its transaction was
// compared.
func (v *verification) mendObject(ctx context.Context, oid OID, serial TID) error {
	if !v.mends() {
		found, err := v.proveRecord(ctx, oid, serial, v.found)
		v.found = found
		return err
	}
	found := slices.Clone(v.found)
	for i := range found {
		found[i].Kind, found[i].TID = FindingRecord, serial
	}
	decided, err := v.mendRecord(ctx, oid, serial, found)
	if err != nil {
		v.found = decided
		return v.settleRepaired(ctx, err)
	}
	if len(decided) > 0 { // else the logs are alike
		v.found = decided
	}
	return nil
}

// rebuildIndex tells an operator what to do about an index.
const rebuildIndex = "disable the backend, rebuild its index (for a file storage, remove the .index file, " +
	"which is rebuilt from the log), and recover it"

// blameIndex looks whether those that show an older revision of an object than others do
// have the later one in their logs: then it is not their data that are wrong, but an index
// or a pointer. That is told by logs alone, and nothing is repaired: who has made an index
// wrong may have made a log wrong.
func (v *verification) blameIndex(ctx context.Context, judged []*side, serials []TID, oid OID) error {
	latest := slices.Max(serials)
	if slices.Min(serials) == 0 {
		return nil // it may have been deleted since
	}
	logs := make([]Record, len(judged))
	for i, x := range judged {
		r, err := patient(ctx, v, x, func() (Record, error) { return recordAt(ctx, x.session, oid, latest) })
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil || r.TID != latest || r.Data == nil || !bytes.Equal(r.Data, logs[0].Data) && i > 0 {
			return nil // it is not about an index alone
		}
		logs[i] = r
	}
	v.found = v.found[:0]
	for i, x := range judged {
		if serials[i] < latest {
			v.note(Finding{Backend: x.b.cfg.Name, Kind: FindingObject, OID: oid, TID: v.report.Through, Wrong: true, Detail: fmt.Sprintf(
				"backend returns transaction %v, but its log holds the later transaction %v: its index or a record pointer is wrong; %s", serials[i], latest, rebuildIndex)})
		}
	}
	return nil
}

// allEqual tells whether the records are all there and the same, but for their blobs.
func allEqual(records []*Record) bool {
	return !slices.ContainsFunc(records, func(r *Record) bool {
		return r == nil || records[0] == nil || r.TID != records[0].TID || !bytes.Equal(r.Data, records[0].Data)
	})
}

func orZero(d *digest) *digest {
	if d == nil {
		return new(digest)
	}
	return d
}

// recordSums returns the digest of each record with its serial, nil for none. Blobs
// were compared with the log.
func (v *verification) recordSums(ctx context.Context, sides []*side, records []*Record) ([]*digest, error) {
	sums := make([]*digest, len(records))
	for i, r := range records {
		if r == nil {
			continue
		}
		sum, err := recordDigest(ctx, Record{Data: r.Data})
		if err != nil {
			return nil, &BackendError{Backend: sides[i].b.cfg.Name, Op: "compare", Err: err}
		}
		for n, b := range r.TID.Bytes() {
			sum[n] ^= b
		}
		sums[i] = &sum
	}
	return sums, nil
}
