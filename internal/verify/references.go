package verify

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"github.com/zeoraid/raidstorage/internal/errtype"
	"github.com/zeoraid/raidstorage/internal/objgraph"
	"github.com/zeoraid/raidstorage/storage"
)

// References is the result of the search for dangling references.
type References struct {
	objgraph.References
	Error string // why the search is incomplete
}

// rememberObject adds a record on which all replicas agree to the graph, unless it was committed
// after the start of the verification.
func (v *verification) rememberObject(r *storage.Record) {
	if v.graph != nil && v.graph.Len() < v.opts.MaxObjects && r.TID <= v.report.Through && r.Data != nil {
		v.graph.Set(r.OID, bytes.Clone(r.Data)) // the graph retains it
	}
}

// checkReferences is the third phase: it follows the references from the root object, as of the start
// of the verification. The second phase has put most objects into the graph. The others are loaded:
// those that differ or have changed since, and all of them if there was no second phase.
//
// The result is no evidence about a replica. It therefore causes no finding, and a failed read only
// leaves the search incomplete.
func (v *verification) checkReferences(ctx context.Context) error {
	if v.graph == nil {
		return nil
	}
	walk := v.graph.Walk(v.loadObject)
	err := walk.From(ctx, 0)
	v.report.References = &References{References: walk.References}
	if err != nil {
		v.report.References.Error = err.Error()
	}
	return ctx.Err()
}

// loadObject returns the revision of oid at the start of the verification, from a replica that is
// not known to be wrong. The object is missing only if all those replicas lack it (rule R2).
func (v *verification) loadObject(ctx context.Context, oid storage.OID) ([]byte, error) {
	if v.graph.Len() >= v.opts.MaxObjects {
		return nil, fmt.Errorf("the server examines at most %d objects; run zeoraid usage on a Data.fs instead", v.opts.MaxObjects)
	}
	var missing, failed error
	for _, x := range v.active() {
		if v.wrong[x.Name()] {
			continue
		}
		rev, err := x.Timed().LoadBefore(ctx, oid, v.report.Through+1)
		switch {
		case err == nil:
			v.bytesRead += int64(len(rev.Data) * len(v.sides)) // the limit is per replica
			return rev.Data, v.throttle(ctx)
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
