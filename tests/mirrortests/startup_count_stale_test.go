package mirrortests

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

// loseBackend makes a backend fail and stay unreachable.
func (w *world) loseBackend(name string) {
	w.SetDown(true, name)
	w.Backend(name).CutOff()
}

// startWithStaleB3 returns a mirror of three backends in which b3 is down and lacks object 2.
func (w *world) startWithStaleB3() *raidstorage.Mirror {
	w.Config.CountStale, w.Config.AutoRecover = true, raidstorage.AutoRecoverOn
	m := w.Start()
	w.MustCommit(m, 1, "on all three")
	w.loseBackend("b3")
	w.MustCommit(m, 2, "on b1 and b2")
	w.WantInSync("b1", "b2")
	return m
}

// wantCommitsOnB2AndB3 checks that b3 is resynced, that commits resume, and that b1 can rejoin.
func (w *world) wantCommitsOnB2AndB3(m *raidstorage.Mirror) {
	w.T.Helper()
	w.WaitState(m, "b3", raidstorage.StateInSync)
	mirrorfixture.WantData(w.T, m, 2, "on b1 and b2")
	w.MustCommit(m, 3, "on b2 and b3")
	w.WantInSync("b2", "b3")
	w.SetDown(false, "b1")
	w.WaitState(m, "b1", raidstorage.StateInSync)
	w.WantEqual("b1", "b2", "b3")
}

// Without rule S14: Two of three hosts are up and one has every commit, but the cluster waits for
// an operator. With a plain quorum of one instead, an isolated leader shrinks I to itself and
// blocks failover.
func TestStartWithOneCurrentAndOneStaleBackend(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.Crash(w.startWithStaleB3())
		w.SetDown(true, "b1", "b2")
		w.SetDown(false, "b3")
		w.refused("only the stale backend is reachable")
		w.SetDown(true, "b3")
		w.SetDown(false, "b2")
		w.refused("only the current backend is reachable")
		w.SetDown(false, "b3")
		w.Config.CountStale = false
		w.refused("stale backends do not count")

		w.Config.CountStale, w.Config.AutoRecover = true, raidstorage.AutoRecoverOff
		m := w.Start()
		mirrorfixture.WantData(t, m, 2, "on b1 and b2")
		_, err := mirrorfixture.Commit(m, 3, "one copy")
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "commit before the resync", err)
		m.Close()
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		w.wantCommitsOnB2AndB3(w.Start())
	})
}

func TestStartWithOneCurrentAndOneEmptyBackend(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.startWithStaleB3().Close()
		w.swapInEmptyDisk(0)
		w.SetDown(false, "b1")
		m := w.Start()
		w.WaitState(m, "b1", raidstorage.StateInSync)
		w.MustCommit(m, 3, "on b1 and b2")
		w.WantEqual("b1", "b2")
	})
}

func TestStaleBackendRestoresTheQuorumOfARunningMirror(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.startWithStaleB3()
		if err := m.SetReadPolicy(t.Context(), raidstorage.PrimaryFirst); err != nil { // a change keeps CountStale
			t.Fatal(err)
		}
		w.loseBackend("b1")
		w.WaitState(m, "b1", raidstorage.StateSuspect)
		<-time.After(time.Hour)
		w.WantInSync("b1", "b2") // b1 and b3 must remain able to take over from an isolated b2
		w.SetDown(false, "b3")
		w.wantCommitsOnB2AndB3(m)
	})
}

func TestRetryCancelsTheBackoff(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.Config.RetryMax = 24 * time.Hour
		m := w.startWithStaleB3()
		<-time.After(20 * time.Minute) // simulated time; the next attempt is 14 minutes away
		m.Retry("no such backend")
		m.Retry("b3") // too early: this attempt fails, and the next one follows soon
		synctest.Wait()
		w.SetDown(false, "b3")
		<-time.After(5 * time.Second)
		w.WantInSync("b1", "b2", "b3")
	})
}
