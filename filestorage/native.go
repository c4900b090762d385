package filestorage

import (
	"context"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/internal/base/txlink"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/storage"
)

// offerNative declares what s offers to a mirror.
func (s *Storage) offerNative() {
	b := native.Backend{Certifier: certifier{s}}
	if !s.readOnly {
		s.sumKeeper.s = s
		b.Sums, b.Bytes = &s.sumKeeper, byteCopier{s}
		b.SavedBlobs = func(from storage.TID) []string { return s.blobs.SavedDirs(from) }
		b.Prompt = true // rule D2
	}
	native.Offer(s, b)
}

// offerHooks declares what s offers to transactions, once it is open.
func (s *Storage) offerHooks(blobDir string) {
	hooks := txlink.Hooks{Copies: true}
	if !s.readOnly { // otherwise another process may pack the file, and remove its blobs
		s.stamper.Renew()
		hooks.Stamp = s.stamper.Stamp
		hooks.NewBlobFilter = func() txlink.BlobFilter { return s.blobs.NewLazyFilter() }
	}
	if s.readOnly || blobDir != "" || osfile.Exists(s.path+blobdir.SumsSuffix) { // otherwise nothing can create that while s is open
		hooks.BlobList = s.listsBlob
	}
	txlink.Set(s, hooks)
}

// listsBlob lets a transaction or a copy that has no access to the blobs find out which revisions have one (rule E9).
func (s *Storage) listsBlob(_ context.Context, oid, tid uint64) (bool, error) {
	return blobstore.IsListed(s.path, blobstore.Name{OID: storage.OID(oid), TID: storage.TID(tid)}), nil
}
