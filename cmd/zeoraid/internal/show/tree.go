package show

import (
	"context"
	"math/big"
	"strconv"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zodb"
)

// findBucket returns the bucket of a tree that has the key name.
func (r *resolver) findBucket(ctx context.Context, tree place, name string) (bucket place, found bool, err error) {
	sample, err := r.anyKey(ctx, tree.object)
	if err != nil {
		return bucket, false, err
	}
	var key any = name
	switch sample.(type) { // keys of different types have no order
	case int64, *big.Int:
		if key, err = strconv.ParseInt(name, 10, 64); err != nil {
			return bucket, false, nil
		}
	case zodb.Bytes:
		key = zodb.Bytes(name)
	}
	source := &loadTracker{Forwarder: storage.Forwarder{Inner: r.Source}, last: tree.oid}
	err = storage.ViewAt(ctx, source, r.at, func(tx *storage.Tx) error {
		t, err := zodb.OpenTree(tx, tree.oid)
		if err == nil {
			_, found, err = t.Get(key)
		}
		return err
	})
	r.newest = max(r.newest, source.newest)
	bucket, unreadable := r.open(ctx, source.last)
	if err == nil || errtype.Is[*recordError](unreadable) {
		err = unreadable
	}
	return bucket, found, err
}

// anyKey returns one of the keys of a tree that has buckets.
func (r *resolver) anyKey(ctx context.Context, tree *zodb.Object) (any, error) {
	if separator := element(element(tree.State, 0), 1); separator != nil {
		return separator, nil
	}
	first, _ := firstBucket(tree)
	bucket, err := r.open(ctx, first.OID)
	if err != nil {
		return nil, err
	}
	return element(element(bucket.object.State, 0), 0), nil
}

// loadTracker observes the search of a tree, which ends with a bucket.
type loadTracker struct {
	storage.Forwarder
	last   storage.OID
	newest storage.TID
}

func (t *loadTracker) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	rev, err := t.Inner.LoadBefore(ctx, oid, before)
	t.last, t.newest = oid, max(t.newest, rev.Serial)
	return rev, err
}
