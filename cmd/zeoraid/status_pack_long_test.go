//go:build long

package main

import (
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/daemon"
)

// awaitScheduledPack schedules a pack for the next seconds by editing and reloading the file at path,
// and returns the status after it has run. It tries again if the reload comes too late.
func awaitScheduledPack(t *testing.T, path, address string) admin.Mirror {
	t.Helper()
	original, poll := readText(t, path), time.NewTicker(50*time.Millisecond)
	defer poll.Stop()
	for attempt := range 5 {
		at := time.Now().UTC().Add(2 * time.Second << attempt).Truncate(time.Second)
		calendar := "daily " + at.Format(time.TimeOnly) + " UTC"
		writeText(t, path, strings.Replace(original, "</raidstorage>", "pack-schedule "+calendar+"\npack-retention 7d\n</raidstorage>", 1))
		runExpecting(t, exitClean, calendar, "reload", "-admin", address)
		for late := false; !late; <-poll.C {
			st, err := (&admin.Client{URL: address}).Status(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			m := st.Mirrors[0]
			if m.PackSchedule.Last != nil {
				return m
			}
			if time.Since(at) > time.Minute {
				t.Fatalf("the scheduled pack has not ended: %+v", m.PackSchedule)
			}
			late = m.PackSchedule.Next.Equal(at.AddDate(0, 0, 1))
		}
	}
	t.Fatal("no scheduled pack has run")
	return admin.Mirror{}
}

func TestScheduledPackInAProcess(t *testing.T) {
	if ranInChild(t) {
		return
	}
	dir := t.TempDir()
	path := writeCheckedConfig(t, dir, "token-file DIR/token", "", "open-timeout 1", "")
	file, err := filestorage.Open(t.Context(), filepath.Join(dir, "a/Data.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "a/blobs")})
	if err != nil {
		t.Fatal(err)
	}
	var tids []raidstorage.TID
	for _, days := range []int{-10, -8, -6, 0} {
		tids = append(tids, commitAt(t, file, time.Now().AddDate(0, 0, days)))
	}
	if err := file.Close(); err != nil {
		t.Fatal(err)
	}
	cmd, out, log := start(t, executable(t), "serve", "-config", path)
	defer signalAndWait(t, cmd, syscall.SIGTERM)
	s := &server{log: log}
	s.await(t, out)
	(&site{t: t, ports: map[string]string{"it admin": s.admin}}).awaitStatus("it", "optimal")

	m := awaitScheduledPack(t, path, s.admin)
	c := client(t, s.zeo)
	for i, tid := range tids {
		if hasRevision(t, c, tid) != (i > 0) { // the second was current seven days ago
			t.Errorf("revision %d is wrongly kept or removed: %+v", i, m.PackSchedule.Last)
		}
	}
	if table := renderTable(200, m, time.Now()); !strings.Contains(table, "last scheduled pack: ok") || !strings.Contains(table, "keeps 7 days") {
		t.Errorf("the table lacks the schedule:\n%s", table)
	}
	response, err := http.Get(s.admin + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	if text, _ := io.ReadAll(response.Body); !strings.Contains(string(text), `zeoraid_scheduled_pack_last_success_timestamp_seconds{mirror="1"}`) {
		t.Error("the metrics lack the last success")
	}
}

// The standby learns the schedule from the leader's reload, and the result from the membership store.
func TestScheduledPackSurvivesFailover(t *testing.T) {
	if ranInChild(t) {
		return
	}
	s := newSite(t, 32)
	addKey(t, s.conf, "<host one>", "priority 2")
	one := s.start("one", nil)
	two := s.start("two", nil)
	one.awaitLine("zeoraid: ready")
	s.awaitStatus("one", "optimal")
	before := awaitScheduledPack(t, s.conf, "http://"+s.ports["one admin"]).PackSchedule
	poll := time.NewTicker(50 * time.Millisecond)
	defer poll.Stop()
	await := func(what string, ok func() bool) {
		for start := time.Now(); !ok(); <-poll.C {
			if time.Since(start) > time.Minute {
				t.Fatal("timed out waiting for " + what)
			}
		}
	}
	await("the standby's reload", func() bool { return strings.Contains(two.log.String(), "applied the leader's configuration") })
	one.stop()
	await("the earlier result on the new leader", func() bool {
		st, err := (&admin.Client{URL: "http://" + s.ports["two admin"]}).Status(t.Context())
		if err != nil || len(st.Mirrors) == 0 || st.Mirrors[0].PackSchedule == nil {
			return false
		}
		after := st.Mirrors[0].PackSchedule
		return after.Last != nil && after.Last.Ended.Equal(before.Last.Ended) && after.Next.Equal(before.Next)
	})
}

func TestWarningOfHostsWithOtherPackSchedules(t *testing.T) {
	s := newSite(t, 33)
	addKey(t, s.conf, "<host one>", "priority 2")
	without, err := s.load("two")
	if err != nil {
		t.Fatal(err)
	}
	addKey(t, s.conf, "<raidstorage 1>", "pack-schedule sun 03:00 UTC\npack-retention 7d")
	s.start("one", nil)
	s.start("two", func(o *daemon.Options) {
		o.Started, o.Load = without, func() (*config.Config, error) { return without, nil }
	})
	s.awaitStatus("one", "pack schedule or retention of host")
	s.awaitStatus("one", "standing by") // the difference does not prevent a failover
}
