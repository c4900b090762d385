package show

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zodb"
)

// History prints the changes of the object or value at path up to transaction at, newest first.
func (p *Printer) History(ctx context.Context, at storage.TID, path Path) error {
	end, trail, err := resolver{p, at}.resolve(ctx, path)
	switch {
	case err != nil:
	case end.isObject():
		if _, large := firstBucket(end.object); large {
			p.Warn("the items of this tree are in its buckets, each of which has its own history")
		}
		err = p.objectHistory(ctx, end.oid, end.rev)
	default:
		err = p.valueHistory(ctx, end, trail)
	}
	return p.printRecordError(err)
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
		rev = earlier
	}
	return nil
}

func (p *Printer) valueHistory(ctx context.Context, now place, trail []Path) error {
	for revisions := int64(1); ; revisions++ {
		tid := now.rev.Serial
		before, earlierTrail, failure := resolver{p, tid - 1}.resolveNearest(ctx, trail)
		var l line
		c := change{new: l.encode(now.value)}
		switch {
		case failure != nil:
		case before.isObject():
			c.old = l.encode(zodb.Ref{OID: before.oid, Class: before.object.Class})
		default:
			c.old = l.encode(before.value)
		}
		if l.err != nil {
			return &recordError{now.oid, tid, l.err}
		}
		if c.old != c.new {
			about, err := p.describeUnpacked(ctx, tid)
			if about == nil {
				return err
			}
			if failure != nil && !errors.Is(failure, errMissing) {
				return failure
			}
			l = newLine(nil, now.oid, tid, about)
			l.encoded(`,"old":`, c.old)
			l.encoded(`,"new":`, c.new)
			if err := p.write(p.finish(&l)); err != nil {
				return err
			}
		}
		if failure != nil || before.isObject() {
			return nil
		}
		now, trail = before, earlierTrail
		p.Progress(revisions, 0)
	}
}

// resolveNearest resolves the last path of trail that leads somewhere. A value thus keeps its history when
// its page is moved, and also when its own record is replaced, as with every edit of Plone's rich text.
func (r resolver) resolveNearest(ctx context.Context, trail []Path) (place, []Path, error) {
	for i, path := range slices.Backward(trail) {
		if end, rest, err := r.resolve(ctx, path); !errors.Is(err, errMissing) {
			return end, slices.Concat(trail[:i], rest), err
		}
	}
	return place{}, nil, errMissing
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
