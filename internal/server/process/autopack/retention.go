package autopack

import (
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/replica/packtime"
)

// Retention returns [Schedule.Retention], even if scheduled packs are off. It returns 0 if s is nil.
func (s *Scheduler) Retention() time.Duration {
	if s == nil {
		return 0
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.schedule.Retention
}

// logPacksBeyondRetention logs the start of each pack that keeps less history than the retention, until
// events is closed. The mirror's events cover every source of packs.
func (s *Scheduler) logPacksBeyondRetention(cfg Config, events <-chan raidstorage.Event) {
	var seen time.Time
	for e := range events {
		running := e.Kind == raidstorage.EventPack && e.Pack.Phase != raidstorage.PackWaiting // its pack time is chosen
		if !running || e.Pack.Started.Equal(seen) {
			continue
		}
		seen = e.Pack.Started
		through, retention := e.Pack.Through, s.Retention()
		if uint64(through) != s.scheduled.Load() && packtime.BeyondRetention(through, cfg.Clock(), retention) != "" {
			cfg.Logger.Warn("pack goes beyond pack-retention",
				"tid", through, "pack_time", through.Time().Format(time.RFC3339), "retention", retention)
		}
	}
}
