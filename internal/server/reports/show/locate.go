package show

import (
	"context"
	"strings"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/call/answer"
	"github.com/zeoraid/raidstorage/internal/server/reports/objpath"
	"github.com/zeoraid/raidstorage/storage"
)

// The limits for each record that the search for a path reads.
const (
	smallParent = 64 << 10 // while a whole batch searches
	maxParent   = 8 << 20
)

// locate sets the path of it, if it finds one. Unless it runs alone, it postpones it at a large record. It fails
// only if the source does.
func (pl *pipeline) locate(ctx context.Context, it *item, alone bool) (outage error) {
	if pl.parents == nil || !objpath.MayLocate(it.data) {
		return nil
	}
	ownBytes, parentBytes := smallParent, smallParent
	if alone {
		ownBytes, parentBytes = objpath.AnySize, maxParent
	}
	open := objpath.Opener(func(oid storage.OID) (*objpath.Record, error) {
		r, err := pl.parents.Open(ctx, oid, it.tid, parentBytes)
		if err != nil && !answer.IsNotFound(err) && !errtype.Is[*objpath.RecordError](err) {
			outage = err
		}
		return r, err
	})
	r, err := objpath.Decode(it.oid, storage.Revision{Data: it.data, Serial: it.tid}, ownBytes)
	if err == nil {
		var names []string
		if names, err = open.Locate(r); names != nil {
			it.path = "/" + strings.Join(names, "/")
		}
	}
	it.postponed = err != nil && !alone
	return outage
}
