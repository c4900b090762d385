package running

// Without its membership record, a standalone server cannot tell a new backend from the mount point of a disk that has the
// latest commits. If the mirror has run before, an empty backend therefore counts as unreachable (rule S3).

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/restoring/migrate"
	"github.com/zeoraid/raidstorage/internal/state/statedir"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// marking wraps open, so that the data file at path shows that it has belonged to a mirror. A first start, which may yet
// be refused, leaves that to [migrate.FirstStart.Finish].
func marking(m *config.Mirror, open openFunc, path string, logger *slog.Logger) openFunc {
	return func(ctx context.Context) (storage.Storage, error) {
		s, err := open(ctx)
		if err == nil && statedir.HasRecord(m.StateDir) {
			migrate.MarkMirrored(path, logger)
		}
		return s, err
	}
}

// startStandalone starts the mirror. mirrored is the result of [migrate.FirstStart.MirroredFile].
func startStandalone(
	ctx context.Context, m *config.Mirror, cfg raidstorage.Config, start opening.Start, mirrored string,
) (*raidstorage.Mirror, error) {
	_, isRestored := start.Origins[cfg.Name] // the notes are then those of a file that is gone
	if mirrored == "" || len(cfg.Force) > 0 || isRestored {
		return startMirror(ctx, cfg, start)
	}
	var hasStarted atomic.Bool
	defer hasStarted.Store(true)
	cause := config.MayBeUnmounted(mirrored)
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

// openUnlessEmpty opens the backend v, or fails with cause if that holds no transaction.
func openUnlessEmpty(ctx context.Context, v config.Storage, open openFunc, cause error) (storage.Storage, error) {
	if f, isFile := v.Kind.(*config.FileStorage); isFile && config.OpensEmpty(f) { // an open would leave files in the mount point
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
