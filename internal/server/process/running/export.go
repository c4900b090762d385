package running

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/turns"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/replica/recordcache"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// Export returns an exporter for each local backend of the named mirrors, keyed by MIRROR/BACKEND. No backend is
// opened until a leader requests it. They share the disks of the server that ctx belongs to. The caller must
// close them.
func Export(ctx context.Context, c *config.Config, names []string, logger *slog.Logger) (map[string]*remote.Exporter, error) {
	if err := c.CheckBackupLinks(); err != nil {
		return nil, err
	}
	all, disks := make(map[string]*remote.Exporter), cmp.Or(openargs.Of(ctx).Disks, new(turns.Disks))
	for name, m := range config.Mirrors(c.Here()) {
		if !slices.Contains(names, name) {
			continue
		}
		if err := config.CheckBlobSettings(m); err != nil {
			return nil, err
		}
		if err := makeStateDir(m); err != nil {
			return nil, fmt.Errorf("state-dir: %w", err)
		}
		records := recordcache.New(m.CacheBytes) // it stays warm when the leader changes
		for i, b := range m.Members {
			if err := createBackendDir(m, b); err != nil {
				return nil, err
			}
			logger := backendLogger(logger.With("storage", name), b)
			open, err := opener(b, m, logger, ownTempDirs(m))
			if err != nil {
				return nil, err
			}
			open = withReadTimeout(open, cmp.Or(m.Timeouts.Read, config.DefaultReadTimeout))
			open = withShared(open, records, disks)
			owner, dirs := b, tempDirs(b)
			if i == 0 { // one backend also cleans the mirror's own directories
				owner, dirs = config.Storage{Kind: m}, append(dirs, ownTempDirs(m)...)
			}
			left := findLeftovers(owner, dirs)
			_ = left.Close() // see LockTempDirs
			exporter := remote.NewExporter(withCleanup(open, left, logger))
			exporter.TempDirs = append(tempDirs(b), ownTempDirs(m)...)
			all[config.MemberName(name, b.Name)] = exporter
		}
	}
	c.NoteServerDir(logger)
	return all, nil
}

// withReadTimeout wraps open so that the storage fails reads from a hung disk, as it does when a mirror
// opens it directly.
func withReadTimeout(open openFunc, timeout time.Duration) openFunc {
	return func(ctx context.Context) (storage.Storage, error) {
		return open(openargs.With(ctx, func(a *openargs.Args) { a.ReadTimeout = func() time.Duration { return timeout } }))
	}
}

// withShared wraps open so that the storage uses records and disks, as it uses those of a mirror that opens it directly.
func withShared(open openFunc, records *recordcache.Cache, disks *turns.Disks) openFunc {
	return func(ctx context.Context) (storage.Storage, error) {
		return open(openargs.With(ctx, func(a *openargs.Args) { a.Cache, a.Disks = records, disks }))
	}
}

// withCleanup wraps open so that its first success removes the temporary files that a killed server
// has left. Only then is it certain that no other process uses the storage.
func withCleanup(open openFunc, left leftovers, logger *slog.Logger) openFunc {
	var once sync.Once
	return func(ctx context.Context) (storage.Storage, error) {
		s, err := open(ctx)
		if err == nil {
			once.Do(func() { left.remove(logger) })
		}
		return s, err
	}
}

// PortConfig returns the configuration of the cluster port that exports this host's backends.
func PortConfig(c *config.Config, exporters map[string]*remote.Exporter, logger *slog.Logger) remote.ServerConfig {
	return remote.ServerConfig{
		Exporter: func(backend string) *remote.Exporter { return exporters[backend] },
		ZEO: zeoserver.Config{
			MaxFrameBytes: c.Server.MaxMessageBytes, MemoryBytes: c.Server.ClientMemoryBytes,
			AllowPython2: true, Logger: logger,
		},
	}
}
