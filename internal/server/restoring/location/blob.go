package location

import (
	"context"
	"io"

	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// CopyBlob writes the blob of a revision to w. s is a file, a server or an [*Indexed]. A blob that is known to be
// damaged causes an error, possibly after its last byte.
func CopyBlob(ctx context.Context, w io.Writer, s storage.Storage, oid storage.OID, serial storage.TID) error {
	write := func(blob io.ReadCloser, err error) error {
		if err != nil {
			return err
		}
		defer blob.Close()
		_, err = io.Copy(w, blob)
		return err
	}
	indexed, isArchive := s.(*Indexed)
	if !isArchive {
		return write(storage.Forwarder{Inner: s}.OpenBlob(heal.ForCopy(ctx), oid, serial))
	}
	for txn, err := range indexed.source.Iterate(ctx, serial, serial) {
		if err != nil {
			return err
		}
		for rec, err := range txn.Records {
			if err != nil {
				return err
			}
			if rec.OID == oid && rec.OpenBlob != nil {
				return write(rec.OpenBlob(heal.ForCopy(ctx)))
			}
		}
	}
	return &storage.NotFoundError{OID: oid, Serial: serial}
}
