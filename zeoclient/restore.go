package zeoclient

import (
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// keepSuperseded keeps the next restore of oid from replacing an earlier one. Python writes several records
// of an object if one transaction undoes several of its changes, and a copy on its server has them all.
//
// The earlier record loses its blob, because a revision has only one. It also loses its back pointer: older
// versions of ZODB resolve a later pointer to the first record, and compare the data only if that has its own.
func (t *txn) keepSuperseded(oid storage.OID) {
	i, twice := t.changes[oid]
	if !twice || !t.s.capabilities().python {
		return
	}
	// Older versions of ZODB would take a record without data for a pointer.
	if o := &t.ops[i]; (o.kind == opRestore || o.current) && o.data != nil {
		t.closeBlob(o)
		o.kind, o.current, o.dataTID = opRestore, false, 0
		delete(t.changes, oid)
	}
}

// maxSerialQueries limits the concurrent queries of findReplaced, whose replies are small.
const maxSerialQueries = 4096

// findReplaced sets op.replaces for the restored records of objects that a replica's readers may have cached.
// Python's server invalidates only what is stored, and a store needs the current serial. That server runs
// calls in order, so the queries need not wait for the previous finish.
// As a side effect, an undo leaves two equal records of each object on the replica.
func (t *txn) findReplaced(ctx context.Context) error {
	if !opening.Args(&t.s.opts).Replica || !t.c.info.python {
		return nil
	}
	var restored []*op
	for i := range t.ops {
		if o := &t.ops[i]; o.kind == opRestore && o.data != nil && t.changes[o.oid] == i {
			restored = append(restored, o)
		}
	}
	for batch := range slices.Chunk(restored, maxSerialQueries) {
		serials := make([]*future[storage.TID], len(batch))
		for i, o := range batch {
			serials[i] = newFuture(t.c, zeowire.GetTID, decodeSerial)
			if err := t.c.start(ctx, serials[i].call, zeowire.OID(o.oid)); err != nil {
				return err
			}
		}
		for i, o := range batch {
			if err := t.c.wait(ctx, serials[i].call); err != nil && !isNotFound(err) {
				return t.c.mapError(zeowire.GetTID, err)
			}
			o.replaces = serials[i].value
		}
	}
	return nil
}

func decodeSerial(v zeowire.Value) (storage.TID, error) {
	tid, ok := v.TID()
	if !ok {
		return 0, violation("expected a tid")
	}
	return tid, nil
}
