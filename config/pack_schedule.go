package config

import (
	"context"
	"log/slog"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/mirror/autopack"
	"github.com/zeoraid/raidstorage/monitor"
	"github.com/zeoraid/raidstorage/storage"
)

// The types of scheduled packs.
type (
	// PackSchedule says when a mirror is packed (Calendar), how much history is kept (Retention), and how
	// late a pack may start (Window). The zero value turns scheduled packs off.
	PackSchedule = autopack.Schedule
	// PackCalendar is the time of day and the days of a [PackSchedule].
	PackCalendar = autopack.Calendar
	// PackScheduler runs the scheduled packs of one mirror. Its method Status describes them.
	PackScheduler = autopack.Scheduler
)

// scheduleKey returns the reader for a key of scheduled packs, which a nested mirror cannot have.
func scheduleKey[T any](parse func(string) (T, error)) reader[T] {
	return func(s *section, key string, field *T) {
		if s.b.mirrorDepth > 1 {
			s.reject(key, "this key belongs in the outermost <raidstorage>")
		} else {
			read(s, key, field, parse)
		}
	}
}

func parseCalendar(text string) (autopack.Calendar, error) {
	if lower(text) == "off" {
		return autopack.Calendar{}, nil
	}
	return autopack.ParseCalendar(text)
}

// checkSchedule returns v if it is complete and turned on, and otherwise only its retention.
func (b *builder) checkSchedule(s *section, v autopack.Schedule) autopack.Schedule {
	schedulePos, retentionPos := s.first("pack-schedule").pos, s.first("pack-retention").pos
	switch on := v.Calendar.String() != ""; {
	case on && retentionPos.Line == 0: // a pack cannot be undone, so there is no default
		s.fault(schedulePos, "pack-schedule: the key pack-retention is missing; set it to the history to keep, such as 7d")
	case on && b.config.Server.ReadOnly:
		s.fault(schedulePos, "pack-schedule: a pack changes the database, but <zeo> has read-only")
	case on:
		return v
	case schedulePos.Line == 0 && retentionPos.Line != 0 && b.mirrorDepth == 1:
		b.warnings.add(retentionPos, "pack-retention has no effect without pack-schedule, except that a pack which keeps less causes a warning", "")
	}
	return autopack.Schedule{Retention: v.Retention}
}

// startScheduler starts the pack scheduler of an open mirror, after its monitor and backups. It runs
// even without a schedule, because a reload may add one.
func (o *Opened) startScheduler(name string, k *Mirror, logger *slog.Logger) error {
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
