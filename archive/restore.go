package archive

import (
	"context"
	"reflect"

	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/storage"
)

// Restore writes the history up to target into dst, with its tids and blobs, makes it durable, and
// returns the last tid. dst must be empty, and nothing else may write to it. A blob that the source
// had lost before it was archived is left out.
//
// Restore writes nothing unless [Archive.Resolve] and [Point.Check] succeed, and returns their
// errors. After a later error, dst is incomplete and should be discarded.
func (a *Archive) Restore(ctx context.Context, dst storage.Storage, target Target) (storage.TID, error) {
	switch last, err := dst.LastTID(ctx); {
	case err != nil:
		return 0, err
	case last != 0:
		return 0, &storage.InvalidError{Op: "restore archive " + a.Name(), Reason: "storage " + dst.Name() + " is not empty"}
	}
	p, err := a.Resolve(ctx, target)
	if err != nil {
		return 0, err
	}
	sum, err := p.Check(ctx)
	if err != nil {
		return 0, err
	}
	if sum.Blobs > sum.LostBlobs+sum.MissingBlobs && !storage.Supports(dst, reflect.TypeFor[storage.BlobLoader]()) {
		return 0, &storage.UnsupportedError{Storage: dst.Name(), Capability: "BlobLoader"}
	}
	return logcopy.AppendAll(ctx, dst, 0, p.Iterate(ctx, 0, p.TID))
}
