//go:build long

package mirrortests

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Each of these starts is refused, or leaves b1 out. The test fails each read of the start in turn. The mirror may then
// start without the backend that has failed, but no log may change, and the missing answer never counts as agreement,
// not even at the next start.
func TestFailedReadDuringAStartConfirmsNoLog(t *testing.T) {
	t.Parallel()
	type step = func(*world, []rewriteMark)
	serveAlone := func(i int) step {
		return func(w *world, _ []rewriteMark) { letPass(time.Minute); w.commitStandalone(i, 1) }
	}
	force := func(names ...string) step { return func(w *world, _ []rewriteMark) { w.Config.Force = names } }
	loseRecord := func(w *world, _ []rewriteMark) { w.Config.Membership = new(raidstorage.MemoryRegister) }
	falsify := func(w *world, marks []rewriteMark) { w.falsifyDisk(0, marks) }
	markOther := func(_ *world, marks []rewriteMark) { marks[1].isSet.Store(true) }
	empty := func(w *world, _ []rewriteMark) { w.swapInEmptyDisk(0) }
	disable := func(w *world, _ []rewriteMark) {
		m := w.Start()
		wantSame(w.T, "disable", errors.Join(m.Disable(w.T.Context(), "b1", "test"), m.Close()), nil)
	}
	rename := func(w *world, _ []rewriteMark) { w.Config.Backends[0].Name = "renamed" }
	for name, c := range map[string]struct {
		steps    []step
		mayServe []string // alone
	}{
		"diverged":                    {[]step{serveAlone(0), serveAlone(1)}, []string{"b1", "b2"}},
		"diverged, and both forced":   {[]step{serveAlone(0), serveAlone(1), force("b1", "b2")}, nil},
		"diverged, without a record":  {[]step{serveAlone(0), serveAlone(1), loseRecord}, nil},
		"renamed, and ahead":          {[]step{serveAlone(0), rename}, []string{"b2"}},
		"disabled, and ahead":         {[]step{disable, serveAlone(0)}, []string{"b2"}},
		"empty, and forced":           {[]step{empty, force("b1")}, nil},
		"rewritten":                   {[]step{falsify}, []string{"b2"}},
		"both rewritten":              {[]step{falsify, markOther}, nil},
		"rewritten, and both forced":  {[]step{falsify, force("b1", "b2")}, nil},
		"rewritten, without a record": {[]step{falsify, loseRecord}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for _, failing := range []string{"b1", "b2"} {
				for n, hasFailed := 0, true; hasFailed; n++ {
					scenarioIn(t, 2, func(t *testing.T, w *world) {
						marks := w.markableDisks()
						w.startWithThreeObjects().Close()
						for _, step := range c.steps {
							step(w, marks)
						}
						before := [][]storagetest.LogTransaction{w.Log("b1"), w.Log("b2")}
						var fired atomic.Bool
						w.OnOpen(func(name string, f *storagetest.FaultyStorage) {
							if name == failing {
								f.Inject(storagetest.Fault{After: n, Times: 1, Hook: func() { fired.Store(true) }})
							}
						})
						m, err := raidstorage.Open(t.Context(), w.Config)
						if hasFailed = fired.Load(); err == nil {
							inSync := m.Status().Membership.InSync
							isUnproven := inSync[0] == failing && len(c.mayServe) > 1
							if len(inSync) != 1 || !slices.Contains(c.mayServe, inSync[0]) || isUnproven {
								t.Errorf("call %d of %s has failed, and the mirror starts with %v", n, failing, inSync)
							}
							m.Close()
						}
						if w.OnOpen(nil); name != "rewritten" {
							w.refused(fmt.Sprintf("the start after call %d of %s has failed", n, failing))
						}
						if diff := cmp.Diff(before, [][]storagetest.LogTransaction{w.Log("b1"), w.Log("b2")}); diff != "" {
							t.Errorf("call %d of %s has failed, and the logs have changed:\n%s", n, failing, diff)
						}
					})
				}
			}
		})
	}
}
