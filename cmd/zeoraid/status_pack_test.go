package main

import (
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/server/process/autopack"
	"github.com/zeoraid/raidstorage/storage"
)

func TestStatusShowsRunningJobs(t *testing.T) {
	t.Parallel()
	now := time.Now()
	got := renderTable(200, admin.Mirror{
		Verify: &admin.RunningVerify{Verify: admin.Verify{Phase: "log", Done: 0.25, Left: storage.Duration(9 * time.Minute)}, Started: now.Add(-3 * time.Minute)},
		Usage:  &admin.RunningUsage{UsageProgress: admin.UsageProgress{Phase: "waiting"}, Started: now},
	}, now)
	if want := "running verification: phase log, 25% done, started 3 min ago, about 9 min left\nrunning usage scan: phase waiting, started 0 s ago\n"; !strings.Contains(got, want) {
		t.Errorf("got:\n%s", got)
	}
}

func TestStatusShowsTheTimeLeftOfAPack(t *testing.T) {
	t.Parallel()
	now := time.Now()
	m := admin.Mirror{
		Pack:         &admin.Pack{Phase: "prepare", Started: now.Add(-3 * time.Minute), Left: storage.Duration(12 * time.Minute)},
		PackSchedule: &admin.PackSchedule{State: autopack.StateRunning, Last: &admin.PackRun{Result: autopack.ResultFailed, Reason: "\x1b[2J"}},
	}
	if got := renderTable(200, m, now); !strings.Contains(got, "started 3 min ago, about 12 min left") || strings.Contains(got, "\x1b") {
		t.Errorf("got:\n%s", got)
	}
}
