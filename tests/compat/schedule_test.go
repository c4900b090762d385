package compat

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
)

// scheduledRun is the first time of testdata/schedule.conf on the clock of package synctest, and
// scheduleEnd is when the recorded server stopped.
var (
	scheduledRun = time.Date(2000, 1, 2, 3, 0, 0, 0, time.UTC)
	scheduleEnd  = scheduledRun.Add(30 * time.Minute)
)

// TestScheduleState checks that a server continues the pack schedule and the growth history in the
// state directory of a release.
func TestScheduleState(t *testing.T) {
	t.Parallel()
	if dir := recording(); dir != "" {
		makeSchedule(t, filepath.Join(dir, "schedule"))
	}
	for _, fixture := range released(t, "schedule") {
		dir := t.TempDir()
		testutil.Must(t, os.CopyFS(dir, os.DirFS(fixture)))
		synctest.Test(t, func(t *testing.T) {
			time.Sleep(time.Until(scheduleEnd.Add(time.Minute))) // simulated time, within the window of the run
			c := openScheduled(t, dir)
			synctest.Wait()
			st := c.server.Status().Mirrors[0].PackSchedule
			if st == nil || st.Last == nil || st.Last.Result != "ok" || !st.Last.Due.Equal(scheduledRun) ||
				st.LastSuccess.Before(scheduledRun) || st.LastSuccess.After(scheduleEnd) || !st.Next.Equal(scheduledRun.AddDate(0, 0, 7)) {
				t.Errorf("%s: the schedule is %+v", fixture, st)
			}
			if want := listing(t, filepath.Join(fixture, "growth.txt")); len(want) == 0 || !slices.Equal(c.growth(t), want) {
				t.Errorf("%s: the growth history is %q, want %q", fixture, c.growth(t), want)
			}
			keep(t, "schedule-metrics", only(`^zeoraid_scheduled_`, metrics(t, c.ask(t, "GET", "/metrics", "").Body.String())))
		})
	}
}

// only returns the lines that match pattern.
func only(pattern string, lines []string) []string {
	wanted := regexp.MustCompile(pattern)
	return slices.DeleteFunc(lines, func(line string) bool { return !wanted.MatchString(line) })
}

// makeSchedule saves the files of a server that has run for some hours and completed a scheduled pack.
func makeSchedule(t *testing.T, to string) {
	t.Helper()
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(scheduledRun.Add(-3 * time.Hour))) // simulated time
		c := openScheduled(t, dir)
		for _, text := range []string{"first", "second"} {
			storagetest.Commit(t, c.mirror, map[raidstorage.OID]string{0: storagetest.Pickled(text)})
		}
		time.Sleep(time.Until(scheduleEnd))
		writeListing(t, filepath.Join(dir, "growth.txt"), c.growth(t))
	})
	saveMirrors(t, to, dir)
}

// openScheduled opens the mirror whose files are in dir, and its admin API, until the test ends.
func openScheduled(t *testing.T, dir string) *adminFixture {
	t.Helper()
	cfg, err := config.Load("testdata/schedule.conf", config.Options{Getenv: func(name string) (string, bool) { return dir, name == "DIR" }})
	testutil.Must(t, err)
	opened, err := cfg.Open(t.Context(), nil)
	testutil.Must(t, err)
	t.Cleanup(func() { testutil.Must(t, opened.Close()) })
	server, err := admin.New(admin.Config{
		Mirrors: opened.Mirrors, Monitors: opened.Monitors, Schedulers: opened.Schedulers,
		StateDirs: map[string]string{"main": filepath.Join(dir, "state")},
	})
	testutil.Must(t, err)
	t.Cleanup(func() { testutil.Must(t, server.Shutdown(context.Background())) })
	c := &adminFixture{mirror: opened.Mirrors["main"], server: server}
	c.ask(t, "GET", "/", "") // the first request for the page starts the history
	return c
}

// growth returns the times and sizes of the web page's growth chart.
func (c *adminFixture) growth(t *testing.T) (lines []string) {
	t.Helper()
	var all map[string]struct {
		Growth struct{ Times, Sizes []json.Number }
	}
	testutil.Must(t, json.Unmarshal(c.ask(t, "GET", "/page/hour", "").Body.Bytes(), &all))
	for i, at := range all["main"].Growth.Times {
		lines = append(lines, string(at+" "+all["main"].Growth.Sizes[i]))
	}
	return lines
}
