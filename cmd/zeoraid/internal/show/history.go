package show

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zodb"
)

// History prints the changes of the object or value at path up to transaction at, newest first.
func (p *Printer) History(ctx context.Context, at storage.TID, path Path) error {
	err := p.readableHistory(ctx, at, path)
	for { // name the writer of a bad record, and continue before it
		bad, ok := errors.AsType[*recordError](err)
		if !ok || bad.tid == 0 {
			return p.printRecordError(err, nil)
		}
		about, failure := p.describeUnpacked(ctx, bad.tid)
		if failure = cmp.Or(failure, p.printRecordError(bad, about)); failure != nil || about == nil {
			return failure
		}
		if err = p.readableHistory(ctx, bad.tid-1, path); errors.Is(err, errMissing) {
			return nil
		}
	}
}

// readableHistory is like History, but stops if a record on the path is unreadable.
func (p *Printer) readableHistory(ctx context.Context, at storage.TID, path Path) error {
	now, err := p.findVersion(ctx, at, []Path{path})
	if err != nil {
		return err
	}
	if !now.isObject() {
		return p.valueHistory(ctx, now)
	}
	if _, large := firstBucket(now.object); large {
		p.Warn("the items of this tree are in its buckets, each of which has its own history")
	}
	return p.objectHistory(ctx, now.oid, now.rev)
}

func (p *Printer) objectHistory(ctx context.Context, oid storage.OID, rev storage.Revision) error {
	for rev.Data != nil {
		earlier, err := p.load(ctx, oid, rev.Serial)
		if err != nil {
			return err
		}
		about, err := p.describeUnpacked(ctx, rev.Serial)
		if about == nil {
			return err
		}
		if err := p.write(p.renderChange(nil, &item{oid: oid, tid: rev.Serial, data: rev.Data, earlier: earlier}, about)); err != nil {
			return err
		}
		if earlier.Data == nil {
			p.warnIfRecreated(ctx, oid, rev.Serial)
		}
		rev = earlier
	}
	return nil
}

// warnIfRecreated warns if an object that transaction tid has created had been deleted before.
func (p *Printer) warnIfRecreated(ctx context.Context, oid storage.OID, tid storage.TID) {
	_, err := p.Source.LoadBefore(ctx, oid, tid)
	if missing, ok := errors.AsType[*storage.NotFoundError](err); ok && !missing.Later {
		p.Warn(fmt.Sprintf("object %v had been deleted before transaction %v; for its earlier history, add -before with a time when it existed", oid, tid))
	}
}

// version is what a path leads to at one time.
type version struct {
	place
	json  string      // empty if the value is missing
	since storage.TID // the last change of a record on the path, or 0 if its start does not exist
	trail []Path      // where to look for the previous version
}

// findVersion resolves the first of paths that leads somewhere. A value thus keeps its history when a
// record on its path is replaced, and also when its page is moved. With errMissing, it describes the last path.
func (p *Printer) findVersion(ctx context.Context, at storage.TID, paths []Path) (v version, err error) {
	for _, path := range paths {
		r := p.resolverAt(at)
		v.place, v.trail, err = r.resolve(ctx, path)
		if v.since = r.newest; !errors.Is(err, errMissing) {
			break
		}
		v.oid, v.trail = path.start, []Path{path}
	}
	if err != nil {
		return v, err
	}
	value := v.value
	if v.isObject() {
		value = zodb.Ref{OID: v.oid, Class: v.object.Class}
	}
	var l line
	if v.json = l.encode(value); l.err != nil {
		return v, &recordError{v.oid, v.rev.Serial, l.err}
	}
	return v, nil
}

func (p *Printer) valueHistory(ctx context.Context, now version) error {
	for versions := int64(1); now.since != 0; versions++ {
		before, failure := p.findVersion(ctx, now.since-1, now.trail)
		if errors.Is(failure, errMissing) {
			failure = nil
		}
		if before.json != now.json || failure != nil {
			about, err := p.describeUnpacked(ctx, now.since)
			if about == nil {
				return err
			}
			l := newLine(nil, now.oid, now.since, about)
			if errtype.Is[*recordError](failure) {
				l.err = fmt.Errorf("previous revision: %w", failure)
			} else if failure != nil {
				return failure
			}
			l.encoded(`,"old":`, before.json)
			l.encoded(`,"new":`, now.json)
			if err := cmp.Or(p.write(p.finish(&l)), failure); err != nil {
				return err
			}
		}
		if before.since == 0 {
			p.warnIfRecreated(ctx, before.oid, now.since)
		}
		now = before
		p.Progress(versions, 0)
	}
	return nil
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
