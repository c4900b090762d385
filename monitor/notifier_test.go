package monitor_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/monitor"
	"github.com/zeoraid/raidstorage/storagetest"
)

// listener records the alerts that the event program would receive.
type listener struct {
	start time.Time

	mu   sync.Mutex // guards the fields below
	told []string
	err  error
}

func (l *listener) call(_ context.Context, n monitor.News) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.told = append(l.told, fmt.Sprintf("%v %s %s %s", time.Since(l.start).Truncate(time.Second), n.Event, n.Member, n.Condition))
	return l.err
}

func (l *listener) fails(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.err = err
}

// want checks the alerts since the previous call.
func (l *listener) want(t *testing.T, want ...string) {
	t.Helper()
	synctest.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	if diff := cmp.Diff(l.told, want); diff != "" {
		t.Errorf("alerts (-got +want):\n%s", diff)
	}
	l.told = nil
}

// watched returns a monitored mirror of a and b, with a listener for its alerts.
func watched(t *testing.T) (*raidstorage.Mirror, map[string]*disk, *monitor.Monitor, *listener) {
	t.Helper()
	disks := map[string]*disk{"a": {}, "b": {}}
	for _, d := range disks {
		d.set(raidstorage.Room{Free: 50, Disk: 100}, nil)
	}
	mirror := newMirror(t, disks)
	l := &listener{start: time.Now()}
	m, err := monitor.NewWith(monitor.Config{Mirror: mirror, Program: "told"}, l.call)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := m.Close(); err != nil {
			t.Error(err)
		}
	})
	return mirror, disks, m, l
}

func disable(t *testing.T, m *raidstorage.Mirror) {
	t.Helper()
	if err := m.Disable(t.Context(), "b", "for a test"); err != nil {
		t.Fatal(err)
	}
}

func restore(t *testing.T, m *raidstorage.Mirror) {
	t.Helper()
	if err := m.Recover(t.Context(), "b"); err != nil {
		t.Fatal(err)
	}
}

func TestStateChangesRaiseAlerts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		mirror, disks, _, l := watched(t)
		time.Sleep(time.Hour)
		l.want(t)
		disable(t, mirror)
		time.Sleep(time.Hour)
		l.want(t, "1h0m10s member-disabled b degraded")
		restore(t, mirror)
		time.Sleep(time.Hour)
		l.want(t, "2h0m10s member-works b optimal")
		disks["a"].set(raidstorage.Room{Free: 5, Disk: 100}, nil)
		time.Sleep(time.Hour)
		l.want(t, "3h0m40s disk-low a optimal")
		disks["a"].set(raidstorage.Room{Free: 50, Disk: 100}, nil)
		time.Sleep(time.Hour)
		l.want(t, "4h0m40s disk-enough a optimal")
	})
}

// A brief state change causes no alert, and a backend that flaps all night causes only a few. The
// final state is always reported.
func TestFlappingBackendCausesFewAlerts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		mirror, _, _, l := watched(t)
		for range 100 {
			disable(t, mirror)
			time.Sleep(3 * time.Second)
			restore(t, mirror)
			time.Sleep(3 * time.Second)
		}
		l.want(t)
		for range 8 * 60 { // a night
			disable(t, mirror)
			time.Sleep(31 * time.Second)
			restore(t, mirror)
			time.Sleep(29 * time.Second)
		}
		l.mu.Lock()
		if n := len(l.told); n < 2 || n > 25 {
			t.Errorf("%d calls in a night: %v", n, l.told)
		}
		l.told = nil
		l.mu.Unlock()
		disable(t, mirror)
		time.Sleep(time.Hour)
		l.mu.Lock()
		defer l.mu.Unlock()
		if n := len(l.told); n == 0 || l.told[n-1][len(l.told[n-1])-len("member-disabled b degraded"):] != "member-disabled b degraded" {
			t.Errorf("the last alert does not report the final state: %v", l.told)
		}
	})
}

// A failing program is retried a bounded number of times.
func TestAProgramThatFailsIsCalledAgain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		mirror, _, _, l := watched(t)
		l.fails(errors.New("no mail server"))
		disable(t, mirror)
		time.Sleep(24 * time.Hour)
		l.want(t, "10s member-disabled b degraded", "1m10s member-disabled b degraded", "3m10s member-disabled b degraded",
			"7m10s member-disabled b degraded", "15m10s member-disabled b degraded")
		l.fails(nil)
		restore(t, mirror)
		time.Sleep(time.Hour)
		l.want(t, "24h0m10s member-works b optimal")
	})
}

// While a program cannot be killed, no other is started, and that does not count as a failure of
// the next call. Closing does not wait for the program.
func TestAlertsWaitForAHungProgram(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		mirror, _, m, l := watched(t)
		l.fails(monitor.ErrHangs)
		disable(t, mirror)
		time.Sleep(24 * time.Hour)
		l.mu.Lock()
		l.told, l.err = nil, nil
		l.mu.Unlock()
		time.Sleep(time.Hour)
		l.want(t, "24h1m10s member-disabled b degraded")

		l.fails(monitor.ErrHangs)
		restore(t, mirror)
		time.Sleep(5 * time.Second)
		if err := m.Close(); err != nil {
			t.Error(err)
		}
		l.want(t, "25h0m5s member-works b optimal")
	})
}

// Close sends pending alerts, and waits for them.
func TestCloseSendsPendingAlerts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		mirror, _, m, l := watched(t)
		disable(t, mirror)
		time.Sleep(5 * time.Second)
		l.want(t)
		if err := m.Close(); err != nil {
			t.Error(err)
		}
		l.want(t, "5s member-disabled b degraded")
	})
}

// A newly configured program is notified of existing problems, and of nothing else.
func TestNewProgramIsNotifiedOfExistingProblems(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		mirror, _, m, l := watched(t)
		m.SetProgram("")
		disable(t, mirror)
		time.Sleep(time.Hour)
		l.want(t)
		m.SetProgram("another")
		time.Sleep(time.Hour)
		l.want(t, "1h0m10s member-disabled b degraded")
	})
}

// Commits stop although no backend has failed, because the backends contradict each other.
func TestStoppedCommitsRaiseAnAlert(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := mirrorfixture.NewWorld(t, 2)
		mirror := w.Start()
		l := &listener{start: time.Now()}
		m, err := monitor.NewWith(monitor.Config{Mirror: mirror, Program: "told"}, l.call)
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()
		w.MustCommit(mirror, 1, "one")
		time.Sleep(time.Minute + time.Second)
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallVote, Err: &raidstorage.ConflictError{OID: 1, Committed: 99}})
		_, err = mirrorfixture.Commit(mirror, 1, "two")
		mirrorfixture.WantErr[*raidstorage.ContradictionError](t, "the commit", err)
		time.Sleep(time.Hour)
		l.want(t, "1m40s mirror-failed  failed")
	})
}

// The mirror lacks a replica for as long as the recovery takes.
func TestSlowRecoveryRaisesAnAlert(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := mirrorfixture.NewWorld(t, 2)
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		mirror := w.Start()
		l := &listener{start: time.Now()}
		m, err := monitor.NewWith(monitor.Config{Mirror: mirror, Program: "told"}, l.call)
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()
		w.Fill(mirror, 100)
		w.OnOpen(func(_ string, f *storagetest.FaultyStorage) {
			f.Inject(storagetest.Fault{Call: storagetest.CallRestore, Kind: storagetest.Observe, Delay: 5 * time.Second})
		})
		w.Disks[1] = memstorage.New("b2") // its disk was emptied
		w.Backend("b2").CutOff()
		time.Sleep(time.Minute)
		synctest.Wait()
		l.mu.Lock()
		defer l.mu.Unlock()
		if len(l.told) != 1 || !strings.HasSuffix(l.told[0], "member-failed b2 recovering") {
			t.Errorf("got the alerts %v, want one for the recovering backend b2", l.told)
		}
	})
}

// The last replica's file was removed, but it stays in sync because there is no better one.
func TestLastReplicaAtRiskRaisesAnAlert(t *testing.T) {
	t.Parallel()
	last := raidstorage.BackendStatus{Name: "a", State: raidstorage.StateInSync, Reason: "the file was removed"}
	if text := monitor.BackendAlert(raidstorage.Status{Backends: []raidstorage.BackendStatus{last}}, "a"); text != "backend a has failed: the file was removed" {
		t.Errorf("the alert does not report the failure and its cause: %s", text)
	}
}

// A lost blob is not reported again after each verification. The backends are equal, and there may
// be no backup of the blob.
func TestLostBlobRaisesOneAlert(t *testing.T) {
	t.Parallel()
	verified := func(findings int64, ended time.Time) (value, text string) {
		return monitor.Verified(raidstorage.Status{Scrub: &raidstorage.ScrubStatus{Last: &raidstorage.VerifyReport{
			VerifyProgress: raidstorage.VerifyProgress{Findings: findings}, Ended: ended, Backends: []string{"a", "b"},
			LostBlobs: &raidstorage.LostBlobs{Count: 1, First: []raidstorage.LostBlob{{OID: 5, TID: 7}}},
		}}})
	}
	first, text := verified(2, time.Unix(1, 0))
	if again, _ := verified(2, time.Unix(2, 0)); again != first || !strings.Contains(text, "a blob is lost") || strings.Contains(text, "differ") {
		t.Errorf("the lost blob was reported as %q, then as %q: %s", first, again, text)
	}
	third, _ := verified(3, time.Unix(3, 0))
	if fourth, _ := verified(3, time.Unix(4, 0)); third == first || fourth == third {
		t.Error("differing backends do not raise a new alert after each verification")
	}
}

// An operator's own action must not cause a failure alert.
func TestDisabledBackendRaisesNoFailureAlertAfterARestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := mirrorfixture.NewWorld(t, 2)
		mirror := w.Start()
		if err := mirror.Disable(t.Context(), "b2", "maintenance"); err != nil {
			t.Fatal(err)
		}
		w.Fill(mirror, 100)
		mirror.Close()
		mirror = w.Start()
		l := &listener{start: time.Now()}
		m, err := monitor.NewWith(monitor.Config{Mirror: mirror, Program: "told"}, l.call)
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()
		time.Sleep(time.Minute)
		w.OnOpen(func(_ string, f *storagetest.FaultyStorage) {
			f.Inject(storagetest.Fault{Call: storagetest.CallRestore, Kind: storagetest.Observe, Delay: time.Second})
		})
		if err := mirror.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		l.mu.Lock()
		defer l.mu.Unlock()
		if told := strings.Join(l.told, "\n"); strings.Contains(told, monitor.MemberFailed) || !strings.Contains(told, monitor.MemberWorks) {
			t.Errorf("got these alerts, want one that the backend works and none that it failed:\n%s", told)
		}
	})
}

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

func TestReopenedMirrorIsReportedOnlyOnceItWorks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := &listener{start: time.Now()}
		var state atomic.Pointer[monitor.HostState]
		state.Store(&monitor.HostState{Program: "told", Condition: "failed", Failure: "closed"})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go monitor.WatchHostWith(ctx, func() monitor.HostState { return *state.Load() }, l.call)
		time.Sleep(time.Minute - time.Millisecond)
		state.Store(&monitor.HostState{Program: "told", Condition: "failed"})
		time.Sleep(time.Minute)
		l.want(t, "10s mirror-failed  failed")
		state.Store(&monitor.HostState{Program: "told", Condition: "optimal"})
		time.Sleep(time.Minute)
		state.Store(&monitor.HostState{Program: "told", Condition: "failed"}) // its own monitor reports that
		time.Sleep(10 * time.Minute)
		l.want(t, "2m10s mirror-works  optimal")
	})
}
