package show

import (
	"cmp"
	"context"
	"errors"

	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zodb"
)

// Object prints the object or value at path, as it was after transaction at. A tree is followed by its buckets.
func (p *Printer) Object(ctx context.Context, at storage.TID, path Path) error {
	r := p.resolverAt(at)
	end, _, err := r.resolve(ctx, path)
	if err == nil {
		err = p.printPlace(end)
	}
	if err == nil && end.isObject() {
		err = r.printBuckets(ctx, end.object)
	}
	return cmp.Or(p.checkNotPacked(ctx, at), p.printRecordError(err, nil))
}

func (p *Printer) printPlace(at place) error {
	l := newLine(nil, at.oid, at.rev.Serial, nil)
	if at.isObject() {
		l.object(at.object)
	} else {
		l.encoded(`,"value":`, l.encode(at.value))
	}
	return p.write(p.finish(&l))
}

func (r *resolver) printBuckets(ctx context.Context, tree *zodb.Object) error {
	seen := make(objgraph.Set)
	for next, more := firstBucket(tree); more; {
		if !seen.Add(next.OID) {
			return &recordError{oid: next.OID, cause: errors.New("the buckets of the tree form a cycle")}
		}
		bucket, err := r.open(ctx, next.OID)
		if err == nil {
			err = r.printPlace(bucket)
		}
		if err != nil {
			return err
		}
		next, more = element(bucket.object.State, 1).(zodb.Ref)
	}
	return nil
}

// printRecordError prints the line of a [*recordError], and returns any other error.
func (p *Printer) printRecordError(err error, transaction []byte) error {
	bad, ok := errors.AsType[*recordError](err)
	if !ok {
		return err
	}
	l := newLine(nil, bad.oid, bad.tid, transaction)
	l.err = bad.cause
	return p.write(p.finish(&l))
}
