package config

import "github.com/zeoraid/raidstorage/internal/server/process/autopack"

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
