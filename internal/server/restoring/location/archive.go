package location

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/server/setup/archiveurl"
	"github.com/zeoraid/raidstorage/storage"
)

// Store returns the store of the archive at l, and the options with its key.
func (l Location) Store() (store archive.Store, opts archive.Options, err error) {
	opts.TempDir = l.TempDir
	if l.KeyFile != "" {
		if opts.Key, err = os.ReadFile(l.KeyFile); err != nil {
			return nil, opts, fmt.Errorf("read key file: %w", err)
		}
	}
	store, err = archiveurl.Open(l.Target, archiveurl.Options{S3: l.S3, Files: l.Files})
	if err == nil && l.StoreFailures != nil {
		store = watchedStore{store, l.StoreFailures}
	}
	return store, opts, err
}

// OpenArchive opens the archive at l, and writes nothing.
func (l Location) OpenArchive(ctx context.Context) (*archive.Archive, error) {
	store, opts, err := l.Store()
	if err != nil {
		return nil, err
	}
	a, err := archive.Open(ctx, store, opts)
	if file := filepath.Join(l.Target, "Data.fs"); errors.Is(err, archive.ErrNotArchive) {
		if _, statErr := l.Files.Stat(file); statErr == nil {
			return nil, &Refusal{Err: err, Hint: "a directory names an archive; for the database in it, specify " + file}
		}
	}
	return a, err
}

// Read opens any location for reading its log. For an archive, it returns an [*Archived] that ends
// at target, in the run that l names. Files and servers ignore target.
func (l Location) Read(ctx context.Context, target archive.Target) (storage.Storage, error) {
	if l.Kind != Archive {
		return l.Open(ctx, false)
	}
	a, err := l.OpenArchive(ctx)
	if err != nil {
		return nil, err
	}
	target.Run, target.BaseBefore = l.Run, l.BaseBefore
	s := &Archived{Archive: a, Target: target}
	if err := s.Refresh(ctx); err != nil {
		return nil, err
	}
	return s, nil
}

// Archived presents a restore point as a read-only storage. It supports only iteration, because an
// archive has no index of objects.
type Archived struct {
	Archive *archive.Archive
	Target  archive.Target
	Point   *archive.Point
}

// Refresh resolves Target again. It must not run concurrently with other methods.
func (s *Archived) Refresh(ctx context.Context) error {
	point, err := s.Archive.Resolve(ctx, s.Target)
	if err == nil {
		s.Point = point
	}
	return err
}

// RestorePoint returns Point, in which a copy to another archive finds the replaced blobs.
func (s *Archived) RestorePoint() *archive.Point { return s.Point }

// Name returns the location of the archive.
func (s *Archived) Name() string { return s.Archive.Name() }

// LastTID returns the tid of the restore point.
func (s *Archived) LastTID(context.Context) (storage.TID, error) { return s.Point.TID, nil }

// Iterate yields the archived transactions in a range.
func (s *Archived) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return s.Point.Iterate(ctx, from, through)
}

// LoadBefore returns a [*storage.UnsupportedError].
func (s *Archived) LoadBefore(context.Context, storage.OID, storage.TID) (storage.Revision, error) {
	return storage.Revision{}, &storage.UnsupportedError{Storage: s.Name(), Capability: "LoadBefore"}
}

// NewOIDs returns a [*storage.ReadOnlyError].
func (s *Archived) NewOIDs(context.Context, int) ([]storage.OID, error) {
	return nil, &storage.ReadOnlyError{Storage: s.Name()}
}

// Begin returns a [*storage.ReadOnlyError].
func (s *Archived) Begin(context.Context, storage.Meta) (storage.Txn, error) {
	return nil, &storage.ReadOnlyError{Storage: s.Name()}
}

// Close does nothing.
func (s *Archived) Close() error { return nil }
