package monitor_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/monitor"
)

func TestWarningsAreReportedWhenRaisedAndCleared(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		mirror, _, _, l := watched(t)
		mirror.SetWarning(raidstorage.Warning{Kind: "slow", Backend: "a", Message: "slow"})
		mirror.SetWarning(raidstorage.Warning{Kind: "brief", Message: "over in a second"})
		time.Sleep(time.Second)
		mirror.ClearWarning("brief", "")
		time.Sleep(time.Minute - time.Second)
		mirror.SetWarning(raidstorage.Warning{Kind: "slow", Backend: "a", Message: "slower"})
		time.Sleep(time.Hour)
		l.want(t, "10s warning a optimal")
		mirror.ClearWarning("slow", "a")
		time.Sleep(time.Hour)
		l.want(t, "1h1m10s warning-cleared a optimal")
	})
}

func TestLowSpaceAndLowInodesAreWarnings(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		mirror, disks, _, _ := watched(t)
		for _, step := range []struct {
			bytes, inodes int64
			want          string
		}{
			{50, 100, ""},
			{50, 99, "inodes-low backend a: only 99 of 1000 inodes are free at /blobs"},
			{50, 105, "inodes-low backend a: only 105 of 1000 inodes are free at /blobs"},
			{5, 110, "disk-low backend a: only 5 bytes of 100 bytes are free at /data"},
			{4, 110, "disk-low backend a: only 4 bytes of 100 bytes are free at /data"},
			{50, 105, ""},
		} {
			disks["a"].set(raidstorage.Room{Free: step.bytes, Disk: 100, Path: "/data", FreeInodes: step.inodes, Inodes: 1000, InodePath: "/blobs"}, nil)
			time.Sleep(time.Minute)
			synctest.Wait()
			got := ""
			for _, w := range mirror.Status().Warnings {
				got += w.Kind + " " + w.String()
			}
			if got != step.want {
				t.Errorf("with %d bytes and %d inodes free the warning is %q, want %q", step.bytes, step.inodes, got, step.want)
			}
		}
	})
}

func TestAHostWithoutAMirrorReportsItsWarnings(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := &listener{start: time.Now()}
		var state atomic.Pointer[monitor.HostState]
		state.Store(&monitor.HostState{Program: "told", Condition: "unknown", Warnings: []raidstorage.Warning{{Kind: "etcd", Message: "no quorum"}}})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go monitor.WatchHostWith(ctx, func() monitor.HostState { return *state.Load() }, l.call)
		time.Sleep(2*time.Minute - time.Millisecond)
		l.want(t, "10s warning  unknown")
		state.Store(&monitor.HostState{Program: "told", Condition: "optimal"})
		time.Sleep(time.Minute)
		l.want(t, "2m10s warning-cleared  optimal")
	})
}
