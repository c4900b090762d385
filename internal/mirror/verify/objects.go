package verify

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// beginSurvey prepares the second phase, so that the first one does most of its reading.
//
// The inventories do not outlive a call of Run. After an interruption in the first phase, the second
// reads the logs once more. If that is interrupted too, the rest of the objects are loaded, because
// a verification that starts its scan over each time might never end.
func (v *verification) beginSurvey(ctx context.Context) {
	v.survey = compare.Survey[*side]{Env: v.mirror, Rate: v.opts.BytesPerSecond, LoadsOnly: v.report.Phase == PhaseObjects}
	v.survey.Scanned = func(bytes int64) error {
		for _, x := range v.sides {
			v.countRead(x, int(bytes))
		}
		return v.throttle(ctx)
	}
	sides := v.active()
	sequential := except(sides, func(x *side) bool { return !v.survey.Sequential(x) })
	if v.graph != nil && v.report.TID == 0 && len(sequential) > 0 {
		v.mapped = sequential[0]
	}
	v.survey.Begin(ctx, sides)
	v.beginDigests(sides)
	v.gauge.work, v.gauge.sequential = v.survey.Work, len(sequential) == len(sides)
}

// compareObjects is the second phase: it compares the current records. When a replica fails or is
// degraded, the walk restarts at the current object.
func (v *verification) compareObjects(ctx context.Context) error {
	v.gauge.update(&v.report.Progress)
	v.report.Phase = PhaseObjects
	v.gauge.begin(v.report.Progress)
	failures, failedAt := 0, v.report.OID
	for ctx.Err() == nil {
		sides := slices.DeleteFunc(v.active(), func(x *side) bool {
			return x.gaps.inObjects || !storage.Supports(x.Storage(), reflect.TypeFor[storage.RecordIterator]())
		})
		if len(sides) < 2 && !slices.ContainsFunc(sides, v.survey.Sequential) { // a scan needs nothing to compare with
			return nil
		}
		err := v.walkObjects(ctx, sides)
		i := slices.IndexFunc(sides, func(x *side) bool { return compare.Blames(err, x.Name()) })
		if i < 0 {
			if err == nil || len(v.active()) >= len(sides) {
				return err
			}
			continue // a replica was degraded
		}
		if v.report.OID > failedAt {
			failures, failedAt = 0, v.report.OID
		}
		if heal.IsConfined(err) {
			v.report.Unread[sides[i].Name()], sides[i].gaps.inObjects = err.Error(), true
		} else if failures++; !v.awaitRetry(ctx, sides[i], failures, err) {
			v.readFailed(ctx, sides[i], err)
			failures = 0
		}
	}
	return ctx.Err()
}

// listedPerReport spaces the looks at the clock, which takes longer than an object that needs no read.
const listedPerReport = 256

// errDegraded stops a walk that includes a replica that is no longer compared.
var errDegraded = errors.New("a backend was degraded")

// walkObjects compares the current records of sides, starting at report.OID.
func (v *verification) walkObjects(ctx context.Context, sides []*side) error {
	from := v.report.OID
	mapped := slices.Index(sides, v.mapped)
	return v.survey.Walk(ctx, sides, from, func(row compare.Row) error {
		if row.OID != from || v.report.Objects == 0 { // an earlier walk has counted from
			v.report.Objects++
		}
		v.report.OID = row.OID
		for i, o := range row.Objects {
			if o != nil {
				v.countRead(sides[i], int(o.Read))
			}
		}
		if row.Same() { // their blobs were compared with the logs
			v.rememberObject(row, mapped)
			if n := v.report.Objects; row.Read() == 0 && n > listedPerReport && n%listedPerReport != 0 {
				return nil
			}
		} else if err := v.verifyObject(ctx, sides, row); err != nil {
			return err
		}
		if err := v.flushFindings(ctx); err != nil {
			return err
		}
		if slices.ContainsFunc(sides, func(x *side) bool { return x.excluded }) {
			return errDegraded
		}
		return v.throttle(ctx)
	})
}

// verifyObject examines an object whose current records differ. A concurrent commit may be the
// cause, so it compares the revisions as of the start of the verification.
func (v *verification) verifyObject(ctx context.Context, sides []*side, row compare.Row) error {
	oid := row.OID
	var votes []vote
	var serials []storage.TID // of the votes; 0 if the replica lacks the object
	mayBePackedDifferently := v.mirror.Membership().MayBePackedDifferently
	collected := false // a replica that the mirror packed lacks the object
	for i, x := range sides {
		rev, err := v.revisionOf(ctx, x, row, i)
		switch {
		case errtype.Is[*storage.NotFoundError](err):
			garbage := mayBePackedDifferently && !x.unpacked // the mirror's pack removed it here
			if !garbage {
				if garbage, err = v.collectedAlone(ctx, sides, x, oid); err != nil {
					return err
				}
			}
			if !garbage {
				votes, serials = append(votes, vote{side: x, missing: ObjectDiffers}), append(serials, 0)
			}
			collected = collected || !x.unpacked
		case err != nil:
			return &storage.BackendError{Backend: x.Name(), Op: "load", Err: err}
		default:
			votes, serials = append(votes, vote{side: x, digest: revisionDigest(rev)}), append(serials, rev.Serial)
		}
	}
	// Replicas that a pack skipped may hold any revision of an object that it removed.
	leftOver := len(votes) > 0 && !slices.ContainsFunc(votes, func(b vote) bool { return !b.side.unpacked }) &&
		slices.Max(serials) <= votes[0].side.horizon
	if leftOver && collected {
		return nil
	}
	v.found = append(v.found, v.judge(votes, Finding{Kind: ObjectDiffers, OID: oid, TID: v.report.Through})...)
	switch {
	case len(v.found) == 0:
		return nil
	case slices.Min(serials) == slices.Max(serials):
		return v.repairObject(ctx, oid, serials[0])
	case slices.Min(serials) == 0:
		return nil // an object is missing, perhaps by deletion, so the index cannot be blamed
	case leftOver:
		for i := range v.found {
			v.found[i].Wrong = false
		}
		return nil
	}
	return v.blameIndex(ctx, votes, serials, oid)
}

// revisionOf returns the revision of an object on x, side i of row, as of the start of the
// verification. Replicas that were packed differently differ in all their garbage, so it loads nothing
// that x is known to lack, or that no other side has to compare it with.
func (v *verification) revisionOf(ctx context.Context, x *side, row compare.Row, i int) (storage.Revision, error) {
	before, alone := v.report.Through+1, true
	for j := range row.Objects {
		serial, known := row.SerialBefore(j, before)
		alone = alone && known && (serial == 0 || j == i)
	}
	switch serial, known := row.SerialBefore(i, before); {
	case known && serial == 0:
		return storage.Revision{}, &storage.NotFoundError{OID: row.OID}
	case alone:
		return storage.Revision{Serial: serial}, nil
	}
	return retry(ctx, v, x, func() (storage.Revision, error) { return x.Storage().LoadBefore(ctx, row.OID, before) })
}

// revisionDigest returns a digest of the data and the serial of a revision.
func revisionDigest(rev storage.Revision) compare.Digest {
	digest := compare.DataDigest(rev.Data)
	for i, b := range rev.Serial.Bytes() {
		digest[i] ^= b
	}
	return digest
}

// repairObject handles a current record that has changed since its transaction was compared.
func (v *verification) repairObject(ctx context.Context, oid storage.OID, serial storage.TID) (err error) {
	if !v.repairs() {
		v.found, err = v.judgeByChecksums(ctx, oid, serial, v.found)
		return err
	}
	found := slices.Clone(v.found)
	for i := range found {
		found[i].Kind, found[i].TID = RecordDiffers, serial
	}
	decided, err := v.repairRecord(ctx, oid, serial, found)
	if err != nil {
		v.found = decided
		return v.abortRepairs(ctx, err)
	}
	if len(decided) > 0 { // otherwise the logs agree, and the original findings stand
		v.found = decided
	}
	return nil
}

// blameIndex checks whether the replicas that return an older revision of an object have the latest
// revision in their logs. If so, their index or a record pointer is wrong, not their data. Nothing
// is repaired in that case, because whatever damaged the index may also have damaged the log.
func (v *verification) blameIndex(ctx context.Context, votes []vote, serials []storage.TID, oid storage.OID) error {
	latest := slices.Max(serials)
	var data []byte
	for i, b := range votes {
		r, err := retry(ctx, v, b.side, func() (storage.Record, error) { return compare.RecordAt(ctx, b.side.Storage(), oid, latest) })
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil || r.TID != latest || r.Data == nil || i > 0 && !bytes.Equal(r.Data, data) {
			return nil // the logs differ too
		}
		data = r.Data
	}
	v.found = v.found[:0]
	for i, b := range votes {
		if serials[i] < latest {
			detail := fmt.Sprintf("backend returns transaction %v, but its log holds the later transaction %v: "+
				"its index or a record pointer is wrong; %s", serials[i], latest, rebuildIndexHint)
			v.found = append(v.found, Finding{
				Backend: b.side.Name(),
				Kind:    ObjectDiffers,
				OID:     oid,
				TID:     v.report.Through,
				Detail:  detail,
				Wrong:   true,
			})
		}
	}
	return nil
}

// collectedAlone reports whether an object that x lacks is garbage that a pack of x alone has
// removed (rule K7). The first call determines all such objects from oid on, because that costs no
// more than determining one.
// Until the mirror's next pack, this costs each verification a second read of one file, without a rate limit. The
// mirror also refuses undo once such a backend has needed a resync.
func (v *verification) collectedAlone(ctx context.Context, sides []*side, x *side, oid storage.OID) (bool, error) {
	if x.packedAlone > 0 && !x.collectedKnown {
		others := except(sides, func(o *side) bool { return o == x })
		missing, err := v.missingObjects(ctx, x, others, oid)
		if err != nil {
			return false, err
		}
		used, err := compare.InUse(ctx, v.mirror, x, others, missing, x.packedAlone, func(r *storage.Record) error {
			v.countRead(x, len(r.Data))
			return v.throttle(ctx)
		})
		if err != nil {
			return false, err
		}
		x.collected, x.collectedKnown = compare.Except(missing, used), true
	}
	_, found := slices.BinarySearch(x.collected, oid)
	return found, nil
}

// missingObjects returns the objects, starting at from, that x lacks and that were last written on
// the other replicas at or before x.packedAlone.
func (v *verification) missingObjects(ctx context.Context, x *side, others []*side, from storage.OID) (missing []storage.OID, err error) {
	sides := append([]*side{x}, others...)
	err = v.survey.Walk(ctx, sides, from, func(row compare.Row) error {
		later := false
		for _, o := range row.Objects {
			if o != nil {
				v.bytesRead += int64(o.Read)
				later = later || o.TID > x.packedAlone
			}
		}
		if row.Objects[0] == nil && !later {
			missing = append(missing, row.OID)
		}
		return v.throttle(ctx)
	})
	return missing, err
}
