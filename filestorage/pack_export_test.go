package filestorage

import (
	"context"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// FindGarbageWithin is FindGarbage with at most limit bytes of references in memory.
func FindGarbageWithin(ctx context.Context, s *Storage, through storage.TID, limit int64) ([]storage.OID, error) {
	in, err := s.openPackInput(ctx, packRequest{purpose: toFindGarbage, through: through, gc: true, referenceLimit: limit})
	if err != nil {
		return nil, err
	}
	defer in.close()
	garbage, _, err := in.findGarbage(func(context.Context) error { return nil }, nil)
	return garbage, err
}

// WritePackIndex writes the index file of a pack with n objects.
func WritePackIndex(s *Storage, n storage.OID) error {
	return s.saver.Stage(context.Background(), nil, s.encodeIndex(func(yield func(oidindex.Entry) bool) {
		for oid := storage.OID(0); oid < n && yield(oidindex.Entry{OID: oid, Pos: datafs.MagicLen}); oid++ {
		}
	}, datafs.MagicLen))
}
