package filestorage

import (
	"context"
	"os"

	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/rescue"
)

// offerRescue lets the caller of Open save the data file if it is deleted (rule O8).
func (s *Storage) offerRescue(ctx context.Context) {
	if f, release := s.shareIfUnlinked(); f != nil {
		release()
		return // this file system does not count links
	}
	offer := rescue.Source{Path: mounts.Resolve(s.path), Log: s.log, Closed: s.done, Deleted: s.deletedFile}
	if s.blobs != nil {
		offer.BlobDir = mounts.Resolve(s.blobs.Dir())
	}
	rescue.Offer(ctx, offer)
}

// deletedFile implements rescue.Source.Deleted.
func (s *Storage) deletedFile() (_ *os.File, release func()) {
	f, release := s.shareIfUnlinked()
	if f == nil {
		return nil, nil
	}
	release()
	defer s.lockRenames()() // a pack may have been replacing the file
	if named, _ := s.pathMatches(); named {
		return nil, nil
	}
	return s.shareIfUnlinked()
}

func (s *Storage) shareIfUnlinked() (_ *os.File, release func()) {
	s.mu.RLock()
	src := s.f
	f, ok := src.file.(diskFile)
	if ok = ok && !s.closed; ok {
		src.sharers.Add(1)
	}
	s.mu.RUnlock()
	if !ok {
		return nil, nil
	}
	release = func() { _ = src.close() }
	if info, err := f.Stat(); err == nil && osfile.IsUnlinked(info) {
		return f.File, release
	}
	release()
	return nil, nil
}
