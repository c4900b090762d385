package main

import (
	"fmt"
	"time"
	_ "time/tzdata" // for pack-schedule in containers, which have no zone files

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/autopack"
)

// packLines describes the running pack of a mirror, and the last and the next scheduled one.
func packLines(m admin.Mirror, now time.Time) (lines []string) {
	if p := m.Pack; p != nil {
		line := fmt.Sprintf("running pack: phase %s, started %s ago", p.Phase, formatDuration(now.Sub(p.Started)))
		if p.Left > 0 {
			line += ", about " + formatDuration(p.Left) + " left"
		}
		lines = append(lines, line)
	}
	return append(lines, scheduleLines(m.PackSchedule, now)...)
}

// scheduleLines describes the last and the next scheduled pack, each as "NAME: TEXT". s may be nil.
func scheduleLines(s *admin.PackSchedule, now time.Time) (lines []string) {
	if s == nil {
		return nil
	}
	if r := s.Last; r != nil {
		line := fmt.Sprintf("last scheduled pack: %s, %s ago", r.Result, formatDuration(now.Sub(r.Ended)))
		if r.FreedBytes > 0 {
			line += ", freed " + formatBytes(r.FreedBytes) + " per backend"
		}
		if r.Reason != "" {
			line += ": " + r.Reason
		}
		lines = append(lines, line)
	}
	next := formatTime(s.Next)
	switch {
	case s.State == autopack.StateWaiting:
		next = "due, but " + s.Reason + "; next attempt at " + next
	case s.Next.IsZero():
		next = s.State
	}
	return append(lines, fmt.Sprintf("next scheduled pack: %s (%s, keeps %s)", next, s.Schedule, formatDuration(s.Keep)))
}
