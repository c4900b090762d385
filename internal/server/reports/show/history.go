package show

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/call/answer"
	"github.com/zeoraid/raidstorage/internal/server/reports/objpath"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zodb"
)

// History prints the changes of what path leads to, up to transaction at, newest first. The path need not exist
// any longer. Before it first existed, the history follows the objects on it to their earlier places.
func (p *Printer) History(ctx context.Context, at storage.TID, path Path) error {
	h := history{Printer: p, reader: &objpath.Reader{LoadBefore: p.load}}
	return p.printRecordError(h.print(ctx, at, path))
}

// history walks back through the revisions of the records on a path.
type history struct {
	*Printer
	reader          *objpath.Reader
	versions        int64
	warnedOfBuckets bool
	closest         *version // the missing version that came closest to the end of the path
}

// version is what a path leads to at one time.
type version struct {
	objpath.Place
	since   storage.TID // the last change of a record on the path, or 0 if there is none
	trail   []Path      // the path itself, and then its rest from each object on the way
	last    storage.OID // the record in which the path has ended
	missing error       // why the path leads nowhere
	left    int         // the names that it could not follow
	deleted bool        // the object last does not exist
	bad     *objpath.RecordError
}

// value returns what a line prints for v, which is a reference for an object.
func (v *version) value() any {
	switch {
	case v.Record == nil:
		return absent{}
	case v.IsObject():
		return zodb.Ref{OID: v.OID, Class: v.Object.Class}
	}
	return v.Value
}

func (h *history) print(ctx context.Context, at storage.TID, path Path) error {
	now, err := h.versionAt(ctx, at, path)
	if err != nil {
		return err
	}
	if now.missing != nil {
		gap, before, err := h.previous(ctx, at, now.trail)
		if err != nil {
			return err
		}
		if before == nil {
			if h.mayBePacked(ctx) {
				h.Warn("the path has no known history; " + PackedHint)
			}
			return h.closest.missing
		}
		if more, err := h.printChange(ctx, before, gap); !more {
			return err
		}
		now = before
	}
	for now != nil {
		gap, before, err := h.previous(ctx, now.since-1, now.trail)
		if err != nil {
			return err
		}
		more, err := h.printChange(ctx, cmp.Or(gap, before), now)
		if more && gap != nil && before != nil {
			more, err = h.printChange(ctx, before, gap)
		}
		if !more {
			return err
		}
		now = before
	}
	return nil
}

// previous returns the newest version up to transaction at that is not missing, for the first of paths that has
// one. If there is a gap after that version, it also returns the gap's oldest version, which is the removal. If no
// path has ever led anywhere, it returns only a gap.
func (h *history) previous(ctx context.Context, at storage.TID, paths []Path) (gap, found *version, _ error) {
	// While a path leads through the start of a later one, that one is missing too, and needs no second search.
	gaps := make([]*version, len(paths))
	for i, path := range paths {
		for gap = gaps[i]; gap == nil || gap.since != 0; {
			t := at
			if gap != nil {
				t = gap.since - 1
			}
			v, err := h.versionAt(ctx, t, path)
			if err != nil || v.missing == nil {
				return gap, v, err
			}
			for j := i + 1; j < len(paths); j++ {
				if gaps[j] == gap && slices.ContainsFunc(v.trail, paths[j].equal) {
					gaps[j] = v
				}
			}
			gap = v
		}
	}
	return gap, nil, nil
}

// versionAt returns a [*objpath.RecordError] only if the transaction of the unreadable record is unknown.
func (h *history) versionAt(ctx context.Context, at storage.TID, path Path) (*version, error) {
	h.versions++
	h.Progress(h.versions, 0)
	r := resolver{Printer: h.Printer, reader: h.reader, at: at}
	end, err := r.resolve(ctx, path)
	v := &version{Place: end, since: r.newest, trail: r.trail, last: r.last, left: r.left}
	if bad, ok := errors.AsType[*objpath.RecordError](err); ok && bad.TID != 0 {
		v.bad, err = bad, nil
	} else if errors.Is(err, errMissing) {
		v.missing, v.deleted, err = err, r.lastErr != nil, nil
		if h.closest == nil || v.left < h.closest.left {
			h.closest = v
		}
	} else if err == nil {
		v.last = end.OID
	}
	if v.deleted {
		var deletion storage.TID
		deletion, err = h.deletionOf(ctx, v.last, at)
		v.since = max(v.since, deletion)
	}
	return v, err
}

// deletionOf returns the transaction that has deleted an object which is missing after transaction at, or 0.
func (h *history) deletionOf(ctx context.Context, oid storage.OID, at storage.TID) (storage.TID, error) {
	const maxRevisions = 1 << 19
	_, err := h.Source.LoadBefore(ctx, oid, at+1)
	if missing, ok := errors.AsType[*storage.NotFoundError](err); !ok {
		return 0, err
	} else if missing.Later {
		return 0, nil
	}
	for limit := 16; limit <= maxRevisions; limit *= 8 {
		revisions, err := storage.Forwarder{Inner: h.Source}.History(ctx, oid, limit)
		if errors.Is(err, errors.ErrUnsupported) {
			break
		}
		if err != nil && !answer.IsNotFound(err) {
			return 0, err
		}
		for _, rev := range revisions {
			if rev.TID <= at {
				return rev.TID, nil
			}
		}
		if len(revisions) < limit {
			return 0, nil
		}
	}
	h.Warn(fmt.Sprintf("object %v may have been deleted before transaction %v; for its earlier history, add -before with a time when it existed", oid, at+1))
	return 0, nil
}

// printChange prints the line for the step from before to now, if that is a change. It reports whether the
// history continues.
func (h *history) printChange(ctx context.Context, before, now *version) (bool, error) {
	var body line
	changed, err := h.describeChange(ctx, &body, before, now)
	if !changed || err != nil {
		return err == nil, err
	}
	about, err := h.describeUnpacked(ctx, now.since)
	if about == nil {
		return false, err
	}
	oid := now.last
	if now.missing != nil {
		oid = before.last
	}
	l := newLine(nil, oid, now.since, about)
	if l.err = body.err; l.err == nil {
		l.buf = slices.Insert(body.buf, 0, l.buf...)
	}
	err = h.write(h.finish(&l))
	return err == nil, err
}

// describeChange appends to l how now differs from before, and reports whether it does.
func (h *history) describeChange(ctx context.Context, l *line, before, now *version) (bool, error) {
	for _, v := range []*version{before, now} {
		if v.Record != nil {
			l.memory += v.Memory
		}
		h.warnOfBuckets(v)
	}
	switch {
	case now.bad != nil:
		l.err = now.bad.Cause
		return before.bad == nil || before.bad.OID != now.bad.OID || before.bad.TID != now.bad.TID, nil
	case before.bad != nil:
		l.err = fmt.Errorf("previous revision: %w", before.bad)
		return true, nil
	case before.IsObject() && now.IsObject() && before.OID == now.OID:
		isBlob := now.Object.Class == zodb.Class{Module: "ZODB.blob", Name: "Blob"} // its contents are not in the record
		return before.Serial != now.Serial && (l.compare(before.Object, now.Object) || isBlob), nil
	case before.IsObject() && now.deleted && before.OID == now.last:
		return l.compare(before.Object, nil), nil
	case now.IsObject() && now.Serial == now.since:
		earlier, err := h.load(ctx, now.OID, now.Serial)
		if err != nil {
			return false, err
		}
		if created := earlier.Data == nil; created {
			l.compare(nil, now.Object)
			if before.missing != nil {
				return true, nil
			}
		}
	}
	values := opening.Private[*zodb.Decoder]().NewComparer()
	if values.Equal(before.value(), now.value()) {
		return false, nil
	}
	l.err = cmp.Or(l.err, values.Err())
	l.value(`,"old":`, before.value())
	l.value(`,"new":`, now.value())
	return true, nil
}

func (h *history) warnOfBuckets(v *version) {
	if v.IsObject() && !h.warnedOfBuckets {
		if _, h.warnedOfBuckets = firstBucket(v.Object); h.warnedOfBuckets {
			h.Warn("the items of this tree are in its buckets, each of which has its own history; for one item, add its key to the path")
		}
	}
}

// mayBePacked reports false if the source is known to have its whole history.
func (h *history) mayBePacked(ctx context.Context) bool {
	for first, err := range h.Source.Iterate(loadhint.HeadersOnly(ctx), 0, storage.MaxTID) {
		return err != nil || first.Status == storage.StatusPacked
	}
	return false
}

// describeUnpacked returns the result of describeTransaction for tid. If a pack has reached tid, it warns
// and returns nil: the user of that transaction need not be the one who made the change.
func (p *Printer) describeUnpacked(ctx context.Context, tid storage.TID) ([]byte, error) {
	for txn, err := range p.Source.Iterate(loadhint.HeadersOnly(ctx), tid, tid) {
		if err != nil {
			return nil, err
		}
		if txn.Status != storage.StatusPacked {
			return describeTransaction(txn.Meta), nil
		}
	}
	p.Warn("the changes up to " + pointintime.Describe(tid, time.Local) + " are unknown; " + PackedHint)
	return nil, nil
}
