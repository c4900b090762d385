package filestorage

import (
	"context"
	"os"

	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/disk/rescue"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
)

// offerRescue lets the caller of Open save the data file if it is deleted (rule O8).
func (s *Storage) offerRescue(ctx context.Context) {
	if f, release := s.data.ShareIfUnlinked(); f != nil {
		release()
		return // this file system does not count links
	}
	offer := rescue.Source{Path: mounts.Resolve(s.path), Log: s.log, Closed: s.done, Deleted: s.deletedFile, SaveSums: s.saveSumsOfDeleted}
	if s.blobs != nil {
		offer.BlobDir = mounts.Resolve(s.blobs.Dir())
	}
	openargs.Of(ctx).Offer(offer)
}

// deletedFile implements rescue.Source.Deleted.
func (s *Storage) deletedFile() (_ *os.File, release func()) {
	f, release := s.data.ShareIfUnlinked()
	if f == nil {
		return nil, nil
	}
	release()
	if named, _ := s.pathMatches(); named { // a pack was replacing the file
		return nil, nil
	}
	return s.data.ShareIfUnlinked()
}

// saveSumsOfDeleted implements rescue.Source.SaveSums.
func (s *Storage) saveSumsOfDeleted(path string) {
	s.mu.RLock()
	src := s.f
	s.mu.RUnlock()
	s.saveSumsBeside(path, src)
	if err := s.blobs.CopySums(path); err != nil {
		s.log.Warn("failed to save the blob checksums", "backend", s.path, "path", path, "err", err)
	}
}
