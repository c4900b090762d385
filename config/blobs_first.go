package config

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
	"github.com/zeoraid/raidstorage/internal/blobdir"
)

// firstBlobs has the mirror's record know the blob directories that files got since it was
// written, if no blob was ever stored. Such a file is the same storage, and as whole as
// before; but by its identity the mirror would take it for another one.
func (m *Mirror) firstBlobs(ctx context.Context, logger *slog.Logger) (err error) {
	r, err := raidstorage.OpenFileRegister(m.StateDir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.Close()) }()
	record, err := r.Load(ctx)
	if err != nil {
		return fmt.Errorf("membership record: %w", err)
	}
	got := m.gotBlobDir(record)
	if len(got) == 0 || m.mayHaveBlobs(record) {
		return nil
	}
	begun := make([]bool, len(got))
	var wg sync.WaitGroup
	for i, v := range got {
		wg.Go(func() {
			err := beginBlobs(ctx, v.Kind.(*FileStorage))
			if begun[i] = err == nil; err != nil { // the others can do without it
				logger.Warn("cannot create blob directory", "backend", v.Name, "err", err)
			}
		})
	}
	wg.Wait()
	if !slices.Contains(begun, true) {
		return nil
	}
	record.Reason = "blob directory added before the first blob:"
	for i, v := range got {
		if begun[i] {
			record.Identities[v.Name] = identity(v, m.StateDir)
			record.Reason += " " + v.Name
		}
	}
	// What was noted counts for this epoch only.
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

// gotBlobDir returns the members whose files are those that the record knows, without blobs.
func (m *Mirror) gotBlobDir(record raidstorage.Membership) []Storage {
	return slices.DeleteFunc(slices.Clone(m.Members), func(v Storage) bool {
		f, ok := v.Kind.(*FileStorage)
		if !ok || f.BlobDir == "" {
			return true
		}
		before := *f
		before.BlobDir = ""
		return record.Identities[v.Name] != identity(Storage{Kind: &before}, m.StateDir)
	})
}

// mayHaveBlobs tells whether a member has a blob, or the disk with its blobs may be missing.
func (m *Mirror) mayHaveBlobs(record raidstorage.Membership) bool {
	return slices.ContainsFunc(m.Members, func(v Storage) bool {
		f, ok := v.Kind.(*FileStorage)
		if !ok {
			return true // a server may have some
		}
		if f.BlobDir == "" {
			return false
		}
		if record.Identities[v.Name] == identity(v, m.StateDir) && slices.Contains(record.InSync, v.Name) {
			if unused, err := blobdir.IsNew(f.BlobDir); unused || err != nil {
				return true
			}
		}
		return hasBlob(f.BlobDir)
	})
}

// hasBlob tells whether there may be a blob in dir. What is behind a link is taken for one.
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

// beginBlobs makes the blob directory of a file that is there: opening it does.
func beginBlobs(ctx context.Context, f *FileStorage) error {
	s, err := filestorage.Open(ctx, f.Path, filestorage.Options{MustExist: true, BlobDir: f.BlobDir, UseUmask: f.UseUmask})
	if err != nil {
		return err
	}
	return s.Close()
}
