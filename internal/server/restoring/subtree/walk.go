package subtree

import (
	"context"
	"errors"
	"fmt"

	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/storage"
)

// object is a revision that a walk has reached. Its Data is nil if the object does not exist.
type object struct {
	storage.Revision
	oid  storage.OID
	refs []storage.OID // valid only during the visit
	weak bool          // it also has weak or cross-database references
	err  error         // of its load; nil if the object does not exist

	later   bool             // it exists, but only at later tids
	current storage.Revision // in the destination; only undeleter.loadBoth sets it
}

// A loader returns a batch of objects, without their references.
type loader func(context.Context, []storage.OID) []object

func (o object) isBlob() bool {
	data, _ := pickleref.Prefix(o.Data, pickleref.MaxClassPickle) // the walk has already decoded it once
	return pickleref.IsBlob(data)
}

// Results of a visit that are not failures.
var (
	errSkip = errors.New("do not follow the object's references")
	errStop = errors.New("end the walk")
)

// concurrentLoads hides the latency of a server, and bounds the records in memory.
const concurrentLoads = 16

// walk visits the objects in queue and then, breadth-first, those that they reference, as of before.
// It adds each object to seen, and follows no reference to an object that is already there.
func (r *reader) walk(ctx context.Context, s storage.Storage, before storage.TID, seen objgraph.Set, queue []storage.OID, visit func(object) error) error {
	from := func(ctx context.Context, oids []storage.OID) []object { return loadAll(ctx, s, oids, before) }
	return r.walkWith(ctx, from, seen, queue, visit)
}

// walkWith is walk with any loader.
func (r *reader) walkWith(ctx context.Context, from loader, seen objgraph.Set, queue []storage.OID, visit func(object) error) error {
	for _, oid := range queue {
		seen.Add(oid)
	}
	var scanner pickleref.Scanner
	var refs []storage.OID
	for len(queue) > 0 {
		batch := queue[:min(len(queue), concurrentLoads)]
		queue = queue[len(batch):]
		for _, o := range from(ctx, batch) {
			err := o.err
			if o.Data != nil && err == nil {
				refs, err = scanner.References(refs[:0], o.Data)
				o.refs, o.weak = refs, scanner.Omitted()
			}
			if err == nil {
				err = visit(o)
			}
			switch err {
			case nil:
			case errSkip:
				continue
			case errStop:
				return nil
			default:
				return fmt.Errorf("object %v: %w", o.oid, err)
			}
			for _, ref := range o.refs {
				if seen.Add(ref) {
					queue = append(queue, ref)
				}
			}
		}
		r.read += int64(len(batch))
		if r.Progress != nil {
			r.Progress(r.read)
		}
	}
	return nil
}
