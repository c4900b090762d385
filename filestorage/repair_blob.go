package filestorage

import (
	"context"
	"io"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// BlobStamp returns a string that identifies the current state of a blob file, so that a
// repair can detect concurrent changes. It implements [storage.Mender].
func (s *Storage) BlobStamp(ctx context.Context, oid storage.OID, tid storage.TID) (string, error) {
	if err := s.enterContext(ctx); err != nil {
		return "", err
	}
	defer s.calls.Done()
	if s.blobs == nil {
		return "", &storage.UnsupportedError{Storage: s.path, Capability: "BlobLoader"}
	}
	return s.blobs.Stamp(ctx, oid, tid)
}

// blobRepair implements storage.BlobMend.
type blobRepair struct {
	*blobstore.Repair
	s   *Storage
	oid storage.OID
	tid storage.TID
}

// StageBlob copies the replacement for a damaged blob to a temporary file. It implements
// [storage.Mender].
func (s *Storage) StageBlob(ctx context.Context, oid storage.OID, tid storage.TID, good storage.BlobSum, blob io.Reader) (storage.BlobMend, error) {
	if s.blobs == nil {
		return nil, &storage.UnsupportedError{Storage: s.path, Capability: "BlobLoader"}
	}
	if tid == heal.SampleTID {
		return heal.StageSample(s.path, blob)
	}
	repair, err := s.blobs.StageRepair(ctx, oid, tid, good, blob)
	if err != nil {
		return nil, err
	}
	return &blobRepair{repair, s, oid, tid}, nil
}

// Place implements storage.BlobMend.
func (m *blobRepair) Place(ctx context.Context, damaged string) (kept string, err error) {
	s := m.s
	end, err := s.beginRepair(ctx)
	if err != nil {
		return "", err
	}
	defer end()
	if found, _ := s.hasRevision(ctx, m.oid, m.tid); !found { // the search of the log reads the whole transaction
		if _, err := s.findRecord(ctx, m.oid, m.tid); err != nil {
			return "", err
		}
	}
	if damaged != "" && !m.MatchesSums() {
		s.noteReplacedBlob(m.tid)
	}
	return m.Repair.Place(ctx, damaged)
}

// noteReplacedBlob marks the saved logs whose histories share a blob of the transaction tid, which is about to get other
// contents. The caller holds the commit lock.
func (s *Storage) noteReplacedBlob(tid storage.TID) {
	s.blobReplacedAt = s.last
	for _, path := range savedlog.List(s.path) {
		if note, _ := savedlog.ReadNote(path); tid <= note.After {
			s.markReplacedBlobs(path)
		}
	}
}

func (s *Storage) markReplacedBlobs(path string) {
	if err := savedlog.MarkReplacedBlobs(path); err != nil {
		s.log.Warn("failed to record that blobs of a saved history were replaced", "backend", s.path, "path", path, "err", err)
	}
}
