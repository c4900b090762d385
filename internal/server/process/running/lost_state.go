package config

// Without its membership record, a standalone server cannot tell a new backend from the mount point of a disk that has the
// latest commits. If the mirror has run before, an empty backend therefore counts as unreachable (rule S3).

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/mirror/limits"
	"github.com/zeoraid/raidstorage/internal/state/migrate"
	"github.com/zeoraid/raidstorage/internal/state/statedir"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// marking wraps open, so that the data file at path shows that it has belonged to a mirror. A first start, which may yet
// be refused, leaves that to [migrate.FirstStart.Finish].
func (m *Mirror) marking(open openFunc, path string, logger *slog.Logger) openFunc {
	return func(ctx context.Context) (storage.Storage, error) {
		s, err := open(ctx)
		if err == nil && statedir.HasRecord(m.StateDir) {
			migrate.MarkMirrored(path, logger)
		}
		return s, err
	}
}

// startStandalone starts the mirror. mirrored is the result of [migrate.FirstStart.MirroredFile].
func (m *Mirror) startStandalone(
	ctx context.Context, cfg raidstorage.Config, start opening.Start, mirrored string,
) (*raidstorage.Mirror, error) {
	_, isRestored := start.Origins[cfg.Name] // the notes are then those of a file that is gone
	if mirrored == "" || len(cfg.Force) > 0 || isRestored {
		return startMirror(ctx, cfg, start)
	}
	var hasStarted atomic.Bool
	defer hasStarted.Store(true)
	cause := mayBeUnmounted(mirrored)
	cfg.Backends = slices.Clone(cfg.Backends)
	for i, v := range m.Members {
		if v.Role != storage.RoleFull || !isDurable(v) {
			continue
		}
		open := cfg.Backends[i].Open
		cfg.Backends[i].Open = func(ctx context.Context) (storage.Storage, error) {
			if hasStarted.Load() {
				return open(ctx)
			}
			return openUnlessEmpty(ctx, v, open, cause)
		}
	}
	return startMirror(ctx, cfg, start)
}

// mayBeUnmounted returns the error of an empty backend, given the data file that has belonged to a mirror.
func mayBeUnmounted(mirrored string) error {
	return fmt.Errorf("it is missing or empty, and the state directory has no membership record, but %s shows that the mirror has "+
		"run before; unless the backend is new, mount its disk, which may have later commits", plaintext.Line(mirrored+statekinds.NotesSuffix))
}

// emptyBackends announces the refusal of a first start, while an old server may still be running. It only warns,
// because the file is right for a forced start.
func (c checker) emptyBackends(name string, m *Mirror) {
	for _, v := range m.Members {
		f, isFile := v.Kind.(*FileStorage)
		if !isFile || f.Path == "" || v.Role != storage.RoleFull {
			continue
		}
		if isEmpty, _ := inspect(c, f.Path, func() (bool, error) { return f.opensEmpty(), nil }); !isEmpty { // a hang has been reported
			continue
		}
		if mirrored := m.migrating(name).MirroredFile(); mirrored != "" {
			c.key(c.warn, v.Pos, "path", fmt.Errorf("%s: %w; otherwise the first start needs -force", plaintext.Line(f.Path), mayBeUnmounted(mirrored)))
		}
	}
}

// openUnlessEmpty opens the backend v, or fails with cause if that holds no transaction.
func openUnlessEmpty(ctx context.Context, v Storage, open openFunc, cause error) (storage.Storage, error) {
	if f, isFile := v.Kind.(*FileStorage); isFile && f.opensEmpty() { // an open would leave files in the mount point
		return nil, fmt.Errorf("%s: %w", plaintext.Line(f.Path), cause)
	}
	s, err := open(ctx)
	if err != nil {
		return nil, err
	}
	last, err := s.LastTID(ctx)
	if err == nil && last == 0 {
		err = cause
	}
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// opensEmpty reports whether an open would create the data file, or find no transaction in it.
func (f *FileStorage) opensEmpty() bool {
	info, err := os.Stat(f.Path)
	if errors.Is(err, fs.ErrNotExist) {
		return f.MakeDirs || mayExist(filepath.Dir(f.Path))
	}
	return err == nil && info.Size() <= limits.EmptyFileBytes
}
