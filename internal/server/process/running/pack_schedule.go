package running

import (
	"context"
	"log/slog"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/autopack"
	"github.com/zeoraid/raidstorage/monitor"
	"github.com/zeoraid/raidstorage/storage"
)

// startScheduler starts the pack scheduler of an open mirror, after its monitor and backups. It runs
// even without a schedule, because a reload may add one.
func (o *Opened) startScheduler(name string, k *config.Mirror, logger *slog.Logger) error {
	s, err := autopack.New(autopack.Config{
		Mirror: o.Mirrors[name], Schedule: k.PackSchedule, PackLimit: o.backups[name].PackLimit, Logger: logger.With("storage", name),
		DiskUsage: diskUsageOf(o.Mirrors[name], o.Monitors[name]),
	})
	if err != nil {
		return err
	}
	o.Schedulers[name] = s
	return nil
}

// diskUsageOf returns [autopack.Config.DiskUsage]. It measures a backend that the monitor has not measured yet,
// because a pack can be due at the start.
func diskUsageOf(mirror *raidstorage.Mirror, disks *monitor.Monitor) func(context.Context, string) storage.Room {
	return func(ctx context.Context, backend string) storage.Room {
		last := disks.Room(backend).Room
		if last.Data >= 0 {
			return last
		}
		if now, err := mirror.AskRoom(ctx, backend, false); err == nil {
			return now
		}
		return last
	}
}
