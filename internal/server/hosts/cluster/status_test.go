package cluster_test

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/setup/diagnosis"
)

// warningLock is a leader lock that can warn that it is nearly full.
type warningLock struct {
	cluster.Election
	full atomic.Bool
	once atomic.Bool // only the next check returns a warning
}

func (s *warningLock) Warning(context.Context) (diagnosis.Report, error) {
	if s.full.Load() || s.once.Swap(false) {
		return diagnosis.Report{Text: "it is nearly full"}, nil
	}
	return diagnosis.Report{}, nil
}

func TestLeaderLogsAWarningOnce(t *testing.T) {
	simulate(t, func(t *simulation) {
		var log bytes.Buffer
		election := new(warningLock)
		one := t.host("one", func(c *cluster.Config) {
			election.Election = c.Election
			c.Election, c.Logger = election, slog.New(slog.NewTextHandler(&log, nil))
		})
		for _, full := range []bool{false, true, false} {
			election.full.Store(full)
			t.advance(5 * time.Minute)
			if got := one.Warning().Text; (got == "it is nearly full") != full {
				t.Errorf("full is %v: the status has %q", full, got)
			}
		}
		one.end()
		<-one.done
		if n := strings.Count(log.String(), "it is nearly full"); n != 1 {
			t.Errorf("the warning was logged %d times, want 1:\n%s", n, &log)
		}
	})
}

func TestStandbyReportsLastingWarningsOnly(t *testing.T) {
	simulate(t, func(t *simulation) {
		t.host("one")
		t.advance(10 * time.Second)
		election := new(warningLock)
		two := t.host("two", func(c *cluster.Config) { election.Election, c.Election = c.Election, election })
		election.once.Store(true)
		for range 10 {
			t.advance(time.Second)
			if got := two.Warning().Text; got != "" {
				t.Fatalf("a transient fault is reported: %q", got)
			}
		}
		election.full.Store(true)
		t.advance(5 * time.Second)
		if role, got := two.Status().Role, two.Warning().Text; role != cluster.StandsBy || got == "" {
			t.Errorf("role %q, warning %q; want a standby with a warning", role, got)
		}
	})
}
