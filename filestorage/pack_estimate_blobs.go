package filestorage

import (
	"context"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/storage"
)

// blobEstimate sums up the blobs that a pack would remove. It looks up only those of dropped records, so the blobs
// that stay cost nothing. Its methods accept a nil receiver.
type blobEstimate struct {
	store  *blobstore.Store
	filter *blobstore.Filter
	bytes  int64

	// The blobs that are counted for transaction tid. runzeo writes two records for each blob, which share its file.
	// That stays if the second record does.
	tid     storage.TID
	counted map[storage.OID]int64
}

// newBlobEstimate returns nil if a pack would remove no blobs.
func (s *Storage) newBlobEstimate() *blobEstimate {
	if s.blobs == nil || s.blobs.HasOtherWriter() { // see sharesBlobDir
		return nil
	}
	return &blobEstimate{store: s.blobs, filter: s.blobs.NewFilter()}
}

// drop counts the blob of a dropped record, if it has one.
func (b *blobEstimate) drop(ctx context.Context, rec datafs.RecordHeader) {
	if b == nil || b.filter.HasNoDirectory(rec.OID) {
		return
	}
	if rec.TID != b.tid {
		b.tid, b.counted = rec.TID, make(map[storage.OID]int64)
	}
	if b.counted[rec.OID] == 0 {
		b.counted[rec.OID] = b.store.Weigh(ctx, blobstore.Name{OID: rec.OID, TID: rec.TID})
		b.bytes += b.counted[rec.OID]
	}
}

// keep takes back the blob that a retained record shares with a dropped one.
func (b *blobEstimate) keep(rec datafs.RecordHeader) {
	if b != nil && rec.TID == b.tid {
		b.bytes -= b.counted[rec.OID]
		delete(b.counted, rec.OID)
	}
}
