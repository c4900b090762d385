//go:build long

package mirrortests

import (
	"bytes"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// interruptPack simulates a crash after the cut of a pack.
func (w *world) interruptPack() {
	w.T.Helper()
	m := w.Start()
	through := w.tree(m)[2]
	w.observe("b2", storagetest.CallEndPack, func() {
		w.Register.Cut()
		for _, b := range []string{"b1", "b2"} {
			w.Backend(b).CutOff()
		}
	})
	if err := m.Pack(w.T.Context(), raidstorage.PackOptions{Through: through, GC: true}); err == nil {
		w.T.Fatal("the pack of a dead process succeeded")
	}
	w.Crash(m)
}

// An interrupted pack that keeps failing is retried only a few times a day, because each attempt
// fills the disk. The operator gets one warning. The pack completes once the cause is gone.
func TestRetriesOfAnInterruptedPackBackOff(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name string
		call storagetest.Call
		err  error
		most int64
	}{
		{"disk full", storagetest.CallStagePack, syscall.ENOSPC, 7},
		{"disk full on another host, reported only as text", storagetest.CallStagePack, errors.New("no space left on device"), 17},
		{"damage", storagetest.CallFindGarbage, &raidstorage.CorruptError{Storage: "disk"}, 7},
	} {
		t.Run(c.name, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				var log bytes.Buffer
				w.Config.Logger = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
				w.Config.AutoRecover = raidstorage.AutoRecoverOn
				w.interruptPack()
				var attempts atomic.Int64
				w.OnOpen(func(name string, f *storagetest.FaultyStorage) {
					f.Inject(storagetest.Fault{Call: c.call, Err: c.err, Hook: func() {
						if name == "b1" {
							attempts.Add(1)
						}
					}})
				})
				log.Reset()
				w.Start()
				<-time.After(10 * time.Hour) // simulated time
				synctest.Wait()
				if n := attempts.Load(); n < 3 || n > c.most {
					t.Errorf("in ten hours it was tried %d times", n)
				}
				if n := strings.Count(log.String(), "cannot rerun interrupted pack"); n != 1 {
					t.Errorf("%d warnings:\n%s", n, log.String())
				}
				for _, name := range []string{"b1", "b2"} {
					w.Backend(name).Clear()
				}
				<-time.After(7 * time.Hour) // simulated time
				if r := w.Record(); r.Unfinished != nil || len(r.Unpacked) > 0 {
					t.Errorf("the membership record still has the unfinished pack %+v, unpacked %v", r.Unfinished, r.Unpacked)
				}
				w.WantInSync("b1", "b2")
			})
		})
	}
}
