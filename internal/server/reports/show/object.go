package show

import (
	"cmp"
	"context"
	"errors"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/internal/server/reports/objpath"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zodb"
)

// Object prints the object or value at path, as it was after transaction at. A tree is followed by its buckets.
func (p *Printer) Object(ctx context.Context, at storage.TID, path Path) error {
	r := &resolver{Printer: p, reader: &objpath.Reader{LoadBefore: p.load}, at: at}
	end, err := r.resolve(ctx, path)
	if err == nil {
		err = p.printPlace(end)
	}
	if err == nil && end.IsObject() {
		err = r.printBuckets(ctx, end.Object)
	}
	return cmp.Or(p.checkNotPacked(ctx, at), p.printRecordError(err))
}

func (p *Printer) printPlace(at objpath.Place) error {
	l := newLine(nil, at.OID, at.Serial, nil)
	l.memory = at.Memory
	if at.IsObject() {
		l.object(at.Object)
	} else {
		l.value(`,"value":`, at.Value)
	}
	return p.write(p.finish(&l))
}

func (r *resolver) printBuckets(ctx context.Context, tree *zodb.Object) error {
	seen := make(objgraph.Set)
	for next, more := firstBucket(tree); more; {
		if !seen.Add(next.OID) {
			return &objpath.RecordError{OID: next.OID, Cause: errors.New("the buckets of the tree form a cycle")}
		}
		bucket, err := r.opener(ctx).Start(next.OID)
		if err == nil {
			err = r.printPlace(bucket)
		}
		if err != nil {
			return err
		}
		state, _ := bucket.Object.State.(zodb.Tuple)
		if more = len(state) > 1; more {
			next, more = state[1].(zodb.Ref)
		}
	}
	return nil
}

// firstBucket returns the first bucket of o, if o is a tree whose keys are in other records.
func firstBucket(o *zodb.Object) (zodb.Ref, bool) {
	_, first, _ := opening.Private[*zodb.Decoder]().Entries(o)
	ref, ok := first.(zodb.Ref)
	return ref, ok
}

// printRecordError prints the line of a [*objpath.RecordError], and returns any other error.
func (p *Printer) printRecordError(err error) error {
	bad, ok := errors.AsType[*objpath.RecordError](err)
	if !ok {
		return err
	}
	l := newLine(nil, bad.OID, bad.TID, nil)
	l.err = bad.Cause
	return p.write(p.finish(&l))
}
