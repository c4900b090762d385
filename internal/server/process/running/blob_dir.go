package running

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/server/config"
)

// recordNewBlobDirs updates the membership record for file storages that were given a blob
// directory, provided that no blob was ever stored. Such a backend is as up to date as before, but
// its identity has changed, so the mirror would take it for another storage.
func recordNewBlobDirs(ctx context.Context, m *config.Mirror, logger *slog.Logger) (err error) {
	r, err := raidstorage.OpenFileRegister(m.StateDir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.Close()) }()
	record, err := r.Load(ctx)
	if err != nil {
		return fmt.Errorf("membership record: %w", err)
	}
	got := backendsWithNewBlobDir(m, record)
	if len(got) == 0 || mayHaveBlobs(m, record) {
		return nil
	}
	created := make([]bool, len(got))
	var wg sync.WaitGroup
	for i, v := range got {
		wg.Go(func() {
			err := createBlobDir(ctx, v.Kind.(*config.FileStorage))
			created[i] = err == nil
			if err != nil { // the mirror can start without this backend
				logger.Warn("cannot create blob directory", "backend", v.Name, "err", err)
			}
		})
	}
	wg.Wait()
	if !slices.Contains(created, true) {
		return nil
	}
	record.Reason = "blob directory added before the first blob:"
	for i, v := range got {
		if created[i] {
			record.Identities[v.Name] = config.BackendIdentity(v, m.StateDir)
			record.Reason += " " + v.Name
		}
	}
	// A checkpoint is valid only for the current epoch.
	if note, err := r.Noted(ctx); err != nil {
		return fmt.Errorf("membership record: %w", err)
	} else if note.Epoch == record.Epoch && note.Last.TID > 0 {
		record.Last = &note.Last
	}
	record.Epoch++
	record.Time = time.Now().UTC()
	if err := r.CompareAndSet(ctx, record); err != nil {
		return fmt.Errorf("membership record: %w", err)
	}
	logger.Info("membership changed", "epoch", record.Epoch, "in_sync", record.InSync, "reason", record.Reason)
	return nil
}

// backendsWithNewBlobDir returns the backends whose recorded identity is the same file without a
// blob directory.
func backendsWithNewBlobDir(m *config.Mirror, record raidstorage.Membership) []config.Storage {
	return slices.DeleteFunc(slices.Clone(m.Members), func(v config.Storage) bool {
		f, ok := v.Kind.(*config.FileStorage)
		if !ok || f.BlobDir == "" {
			return true
		}
		before := *f
		before.BlobDir = ""
		return record.Identities[v.Name] != config.BackendIdentity(config.Storage{Kind: &before}, m.StateDir)
	})
}

// mayHaveBlobs reports whether a backend has a blob, or may have blobs on a disk that is not
// mounted.
func mayHaveBlobs(m *config.Mirror, record raidstorage.Membership) bool {
	return slices.ContainsFunc(m.Members, func(v config.Storage) bool {
		f, ok := v.Kind.(*config.FileStorage)
		if !ok {
			return true // the blobs of a ZEO server cannot be inspected
		}
		if f.BlobDir == "" {
			return false
		}
		if record.Identities[v.Name] == config.BackendIdentity(v, m.StateDir) && slices.Contains(record.InSync, v.Name) {
			if unused, err := blobdir.IsNew(f.BlobDir); unused || err != nil {
				return true
			}
		}
		return hasBlob(f.BlobDir)
	})
}

// hasBlob reports whether dir may contain a blob. A symbolic link counts as one.
func hasBlob(dir string) bool {
	found := false
	err := fs.WalkDir(os.DirFS(dir), ".", func(path string, d fs.DirEntry, err error) error {
		if err == nil && (strings.HasSuffix(path, blobdir.Suffix) || d.Type() == fs.ModeSymlink) {
			found = true
			return fs.SkipAll
		}
		return err
	})
	return found || err != nil && !errors.Is(err, fs.ErrNotExist)
}

// createBlobDir creates the blob directory of an existing file by opening the storage.
func createBlobDir(ctx context.Context, f *config.FileStorage) error {
	s, err := filestorage.Open(ctx, f.Path, filestorage.Options{MustExist: true, BlobDir: f.BlobDir, UseUmask: f.UseUmask})
	if err != nil {
		return err
	}
	return s.Close()
}
