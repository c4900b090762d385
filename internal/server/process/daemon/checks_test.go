package daemon

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/setup/readiness"
)

func TestCheckThatHangsIsAFindingAndDelaysNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, outputs := &daemon{logger: slog.New(slog.DiscardHandler)}, make(chan string)
		defer close(outputs)
		var rounds atomic.Int32
		round := func() (string, error) {
			rounds.Add(1)
			return <-outputs, nil
		}
		stop := background.Go(t.Context(), func(ctx context.Context) {
			d.repeatChecks(ctx, func() time.Duration { return limits.CheckTurn }, func() func() (string, error) { return round })
		})
		defer stop() // while a round hangs
		want := func(kinds string) {
			t.Helper()
			synctest.Wait()
			var got []string
			for _, f := range d.checkResult().Findings {
				got = append(got, f.Kind)
			}
			if strings.Join(got, " ") != kinds {
				t.Errorf("findings %q; want %q", got, kinds)
			}
		}
		const broken = `{"findings": [{"kind": "config"}]}`
		outputs <- broken
		want("") // the file may be half written
		outputs <- broken
		want("config")
		time.Sleep(10 * checkTimeout)
		want("config hung")
		if n := rounds.Load(); n != 3 {
			t.Errorf("%d rounds have started; want none after the one that hangs", n)
		}
		outputs <- "{}"
		outputs <- "{}"
		want("")
		time.Sleep(2 * limits.CheckTurn)
	})
}

func TestChecksFollowTheNumberOfStorages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &daemon{Options: Options{Started: new(config.Config)}, logger: slog.New(slog.DiscardHandler)}
		var current atomic.Pointer[config.Config]
		var rounds atomic.Int32
		current.Store(d.Started)
		defer background.Go(t.Context(), func(ctx context.Context) {
			d.runChecks(ctx, current.Load, func(*readiness.Server) { rounds.Add(1) })
		})()
		for storages, want := range map[int]int32{1: 30, 50: 10} {
			current.Store(&config.Config{Storages: make([]config.Storage, storages)}) // as a reload does
			time.Sleep(time.Minute)
			synctest.Wait()
			rounds.Store(0)
			time.Sleep(time.Minute)
			synctest.Wait()
			if got := rounds.Load(); got != want {
				t.Errorf("%d storages: %d rounds in a minute, want %d", storages, got, want)
			}
		}
	})
}

func TestLeaderComparesTheChecksOfHosts(t *testing.T) {
	const leader = `{"secrets": ["new"], "archives": {"1/b": "x"}}`
	for name, c := range map[string]struct{ standby, finding, note string }{
		"equal":            {leader, "[]", "[]"},
		"older version":    {"", "[]", "[]"},
		"newer version":    {`{"secrets": ["new"], "more": 1, "findings": [{"kind": "novel", "text": "bad"}]}`, "on host two, bad", "[]"},
		"withdrawn secret": {`{"secrets": ["new", "old"]}`, "on host two, the server accepts a secret that host one does not", "[]"},
		"local archive":    {`{"secrets": ["new"], "archives": {"1/b": "y"}}`, "holds another archive", "[]"},
		"floating address": {`{"secrets": ["new"], "findings": [{"kind": "address", "subject": "203.0.113.9"}]}`, "[]", "203.0.113.9 moves"},
		"wrong address":    {`{"secrets": ["new"], "findings": [{"kind": "address", "subject": "203.0.113.8"}]}`, "on host two", "[]"},
	} {
		found, notes := clusterFindings([]cluster.Host{{Name: "one", Checks: leader}, {Name: "two", Checks: c.standby}}, "one", []string{"203.0.113.9"})
		if !strings.Contains(fmt.Sprint(found), c.finding) || !strings.Contains(fmt.Sprint(notes), c.note) {
			t.Errorf("%s: findings %v, notes %v", name, found, notes)
		}
	}
}
