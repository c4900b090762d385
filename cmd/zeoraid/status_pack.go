package main

import (
	"cmp"
	"fmt"
	"time"
	_ "time/tzdata" // for pack-schedule in containers, which have no zone files

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/server/process/autopack"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
)

// jobLines describes the running jobs of a mirror, and the last and the next scheduled pack.
func jobLines(m admin.Mirror, now time.Time) (lines []string) {
	add := func(job, phase string, started time.Time, done float64, left storage.Duration) {
		line := fmt.Sprintf("running %s: phase %s", job, cmp.Or(phase, "start"))
		if done > 0 {
			line += fmt.Sprintf(", %d%% done", int(100*done))
		}
		lines = append(lines, line+", started "+present.Duration(now.Sub(started))+" ago"+present.Left(time.Duration(left)))
	}
	if p := m.Pack; p != nil {
		add("pack", p.Phase, p.Started, p.Done, p.Left)
	}
	if v := m.Verify; v != nil {
		add("verification", v.Phase, v.Started, v.Done, v.Left)
	}
	if s := m.Scrub; s != nil && s.Running != nil && s.Waits == "" {
		add("scrub", s.Running.Phase, s.Started, s.Running.Done, s.Running.Left)
	}
	if u := m.Usage; u != nil {
		add("usage scan", u.Phase, u.Started, u.Done, u.Left)
	}
	return append(lines, scheduleLines(m.PackSchedule, now)...)
}

// scheduleLines describes the last and the next scheduled pack, each as "NAME: TEXT". s may be nil.
func scheduleLines(s *admin.PackSchedule, now time.Time) (lines []string) {
	if s == nil {
		return nil
	}
	if r := s.Last; r != nil {
		line := fmt.Sprintf("last scheduled pack: %s, %s ago", r.Result, present.Duration(now.Sub(r.Ended)))
		if r.FreedBytes > 0 {
			line += ", the database shrank by " + plaintext.Size(r.FreedBytes)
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
	return append(lines, fmt.Sprintf("next scheduled pack: %s (%s, keeps %s)", next, s.Schedule, present.Duration(time.Duration(s.Keep))))
}
