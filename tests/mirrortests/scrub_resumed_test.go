package mirrortests

import (
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestDisabledScrubDoesNotResume(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.scrubbed(time.Minute, 1000)
		m := w.Start()
		w.large(m, 200)
		<-time.After(time.Minute + 50*time.Second)
		m.Close()
		w.Config.Scrub = raidstorage.Scrub{}
		w.Config.AutoRecover = raidstorage.AutoRecoverOff
		m = w.Start()
		events := m.Watch(t.Context())
		go func() { time.Sleep(10 * time.Minute); m.Close() }()
		for e := range events {
			if e.Kind == raidstorage.EventScrub {
				t.Errorf("a scrub has run, which is off: %+v", e.Scrub.VerifyProgress)
			}
		}
	})
}

func TestScrubKeepsItsFindingsAcrossACrash(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.scrubbed(time.Minute, 1000)
		m := w.Start()
		w.large(m, 200)
		m.Close()
		w.forge(1, 2, func(txn *storagetest.LogTransaction) { txn.Records[0].Data += " rotten" })
		m = w.Start()
		<-time.After(time.Minute + 100*time.Second) // simulated time; the scrub has saved a checkpoint
		synctest.Wait()
		crashed := t.TempDir()
		if err := os.CopyFS(crashed, os.DirFS(w.Config.StateDir)); err != nil {
			t.Fatal(err)
		}
		m.Close()
		w.Config.StateDir = crashed
		m = w.Start()
		synctest.Wait()
		if p := scrub(t, m).Running; p == nil || p.Transactions < 10 {
			t.Fatalf("after the crash the scrub is at %+v", p)
		}
		if report := scrubRuns(t, m, 1); report.Findings != 2 || len(report.Listed) != 2 {
			t.Errorf("got %d findings, of which %d are listed; want 2 of each", report.Findings, len(report.Listed))
		}
		if !slices.ContainsFunc(m.Status().Warnings, func(w raidstorage.Warning) bool { return w.Kind == raidstorage.WarningDamage }) {
			t.Error("there is no warning about the damage")
		}
	})
}
