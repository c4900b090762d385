package verify

import (
	"context"
	"errors"
	"fmt"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// References is the result of the search for dangling references.
type References struct {
	objgraph.References
	Error string // why the search is incomplete
}

// mapObject makes data the latest record of oid in the graph, if there is room. With nil data, the
// search loads the object.
func (v *verification) mapObject(oid storage.OID, data []byte) {
	if v.graph != nil && (data != nil && v.graph.Len() < v.opts.MaxObjects || v.graph.Has(oid)) {
		v.graph.Set(oid, data)
	}
}

// rememberObject confirms an object on which all replicas agree in the graph, unless it was committed
// after the start of the verification. mapped is the index of v.mapped in row, or -1.
func (v *verification) rememberObject(row compare.Row, mapped int) {
	switch {
	case v.graph == nil || row.Objects[0].TID > v.report.Through:
	case mapped >= 0 && row.Objects[mapped].Scanned: // a load would return what the log has supplied
		v.graph.Confirm(row.OID)
	case row.Data() != nil:
		v.mapObject(row.OID, row.Data())
		v.graph.Confirm(row.OID)
	}
}

// checkReferences is the third phase: it follows the references from the root object, as of the start
// of the verification. The earlier phases have put most objects into the graph. The others are loaded:
// those that differ or have changed since, and all of them if there was no second phase.
//
// The result is no evidence about a replica. It therefore causes no finding, and a failed read only
// leaves the search incomplete.
func (v *verification) checkReferences(ctx context.Context) error {
	if v.graph == nil {
		return nil
	}
	var found objgraph.References
	var err error
	if v.opts.Others == nil {
		found, err = v.graph.Search(ctx, v.loadObject)
	} else {
		found, err = v.graph.SearchAcross(ctx, v.loadObject, v.opts.Others, v.pace)
	}
	v.report.References = &References{References: found}
	if err != nil {
		v.report.References.Error = err.Error()
	}
	return ctx.Err()
}

// pace applies the rate limit to bytes that were read from one storage.
func (v *verification) pace(ctx context.Context, bytes int64) error {
	v.bytesRead += bytes * int64(len(v.sides)) // the limit is per replica
	return v.throttle(ctx)
}

// loadObject returns the revision of oid at the start of the verification, from a replica that is
// not known to be wrong. The object is missing only if all those replicas lack it (rule R2).
func (v *verification) loadObject(ctx context.Context, oid storage.OID) ([]byte, error) {
	if v.graph.Len() >= v.opts.MaxObjects && !v.graph.Has(oid) {
		return nil, fmt.Errorf("the server examines at most %d objects; run zeoraid usage on a Data.fs instead", v.opts.MaxObjects)
	}
	var missing, failed error
	for _, x := range v.active() {
		if v.wrong[x.Name()] {
			continue
		}
		rev, err := x.Storage().LoadBefore(ctx, oid, v.report.Through+1)
		switch {
		case err == nil:
			return rev.Data, v.pace(ctx, int64(len(rev.Data)))
		case errtype.Is[*storage.NotFoundError](err):
			missing = err
		default:
			failed = &storage.BackendError{Backend: x.Name(), Op: "load", Err: err}
		}
	}
	switch {
	case failed != nil:
		return nil, failed
	case missing == nil:
		return nil, errors.New("no backend is both readable and known to be correct")
	}
	return nil, missing
}
