package config

import (
	"log/slog"
	"time"

	"github.com/zeoraid/raidstorage/internal/autopack"
	"github.com/zeoraid/raidstorage/storage"
)

// packSchedule reads the settings of scheduled packs, which are off without pack-schedule.
func (b *builder) packSchedule(s *section) (v autopack.Schedule) {
	if b.mirrorDepth > 1 {
		for _, key := range []string{"pack-schedule", "pack-retention", "pack-window"} {
			s.reject(key, "this key belongs in the outermost <raidstorage>")
		}
		return v
	}
	schedulePos, _ := read(s, "pack-schedule", &v.Calendar, func(text string) (autopack.Calendar, error) {
		if lower(text) == "off" {
			return autopack.Calendar{}, nil
		}
		return autopack.ParseCalendar(text)
	})
	retentionPos, _ := s.duration("pack-retention", &v.Retention, ParseRetention, autopack.MinRetention, maxDuration)
	s.duration("pack-window", &v.Window, parseInterval, 10*time.Minute, autopack.MaxWindow)
	switch on := v.Calendar.String() != ""; {
	case on && retentionPos.Line == 0: // a pack cannot be undone, so there is no default
		s.fault(schedulePos, "pack-schedule: the key pack-retention is missing; set it to the history to keep, such as 7d")
	case on && b.config.Server.ReadOnly:
		s.fault(schedulePos, "pack-schedule: a pack changes the database, but <zeo> has read-only")
	case on:
		return v
	case schedulePos.Line == 0 && retentionPos.Line != 0:
		b.warnings.add(retentionPos, "pack-retention has no effect without pack-schedule", "")
	}
	return autopack.Schedule{}
}

// startScheduler starts the pack scheduler of an open mirror, after its monitor and backups. It runs
// even without a schedule, because a reload may add one.
func (o *Opened) startScheduler(name string, k *Mirror, logger *slog.Logger) error {
	disks := o.Monitors[name]
	s, err := autopack.New(autopack.Config{
		Mirror: o.Mirrors[name], Schedule: k.PackSchedule, PackLimit: o.backups[name].packLimit, Logger: logger.With("storage", name),
		DiskUsage: func(backend string) storage.Room { return disks.Room(backend).Room },
	})
	if err != nil {
		return err
	}
	if o.Schedulers == nil {
		o.Schedulers = make(map[string]*autopack.Scheduler)
	}
	o.Schedulers[name], o.closers = s, append(o.closers, s)
	return nil
}
