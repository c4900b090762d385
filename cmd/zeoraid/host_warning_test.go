package main

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/cluster"
	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/daemon"
	"github.com/zeoraid/raidstorage/config"
)

// troubledSeat is an election service with a warning.
type troubledSeat struct{ cluster.Seat }

func (troubledSeat) Warning(context.Context) (string, error) { return "an etcd member is down", nil }

func TestEveryHostReportsAnEtcdWarning(t *testing.T) {
	s := newSite(t, 61)
	calls := filepath.Join(s.dir, "calls")
	script := "#!/bin/sh\necho \"$* $ZEORAID_WARNING $ZEORAID_REASON\" >>'" + calls + "'\n"
	conf, err := os.ReadFile(s.conf)
	if err == nil {
		err = os.WriteFile(calls+".sh", []byte(script), 0o700)
	}
	if err == nil {
		err = os.WriteFile(s.conf, []byte(strings.Replace(string(conf), "  state-dir", "  on-event "+calls+".sh\n  state-dir", 1)), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"one", "two"} {
		s.start(name, func(o *daemon.Options) {
			o.Election = func(*config.Cluster) (cluster.Seat, error) { return troubledSeat{s.seat.Another()}, nil }
		}).says("zeoraid: host " + name + ": members ")
	}
	t.Parallel() // only now, so that the 15 s until the alert overlap with the sequential tests
	for start := time.Now(); ; <-time.After(100 * time.Millisecond) {
		text, _ := os.ReadFile(calls)
		if strings.Count(string(text), "warning 1 etcd an etcd member is down\n") == 2 {
			break
		}
		if time.Since(start) > 2*time.Minute {
			t.Fatalf("on-event was called with\n%s", text)
		}
	}
}
