//go:build long

package mirrortests

import (
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// If ZEO servers would now find different garbage, an interrupted pack is not retried forever. An
// operator's pack to a later time completes it.
func TestAnInterruptedPackThatIsRefusedIsLeftToTheOperator(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.MakeZEOLike("b2")
		w.Config.WriteQuorum, w.Config.StartQuorum = 2, 2
		m := w.Start()
		through := w.tree(m)[2]
		w.wait(m)
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallPack, Times: 1})
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallSwitch, Times: 1, Hook: func() {
			w.Register.Cut()
			for _, b := range []string{"b1", "b2"} {
				w.Backend(b).CutOff()
			}
		}})
		if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true}); err == nil {
			t.Fatal("the pack of a dead process succeeded")
		}
		w.Crash(m)
		m = w.Start()
		w.MustCommit(m, 0, storagetest.Pickled("root", 1, 10)) // neither was packed
		<-time.After(time.Minute)                              // tids are ahead of the clock after a restart
		w.wait(m)
		m.Close()
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		m = w.Start()
		<-time.After(10 * time.Hour) // simulated time
		if n := count(w.Backend("b1"), storagetest.CallFindGarbage); n != 1 {
			t.Errorf("the pack was tried %d times", n)
		}
		if r := w.Record(); r.Unfinished == nil || len(r.Unpacked) != 2 || r.Lock != nil {
			t.Errorf("the record is %+v", r)
		}
		mustPack(t, m, raidstorage.MaxTID)
		w.WantEqual("b1", "b2")
		w.wantPacked(w.Record().PackHorizon)
		if r := w.Record(); r.Unfinished != nil {
			t.Errorf("unfinished is still %+v", r.Unfinished)
		}
		mirrorfixture.WantData(t, m, 11, storagetest.Pickled("below garbage"))
	})
}
