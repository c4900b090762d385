package mirrortests

import (
	"fmt"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// The objects change after the snapshot, so the mirror must look up their earlier revisions.
func TestCurrentRecordsAreCompleteOrFail(t *testing.T) {
	t.Parallel()
	for call, fired := 0, true; fired; call++ {
		scenarioIn(t, 1, func(t *testing.T, w *world) {
			m := w.Start()
			storagetest.Commit(t, m, map[raidstorage.OID]string{1: "a", 2: "b", 3: "c"})
			b1 := w.Backend("b1")
			w.observe("b1", storagetest.CallCurrentRecords, func() {
				deleteObject(t, m, 1)
				w.MustCommit(m, 2, "later")
				b1.Inject(storagetest.FailCall(call))
			})
			got, failed := "", false
			for r, err := range m.CurrentRecords(t.Context(), 0) {
				if failed = err != nil; !failed {
					got += fmt.Sprintf("%s.", r.Data)
				}
			}
			if want := "a.b.c."; got != want && !(failed && strings.HasPrefix(want, got)) {
				t.Errorf("after a failure of call %d, the records are %q", call, got)
			}
			fired = b1.Fired() > 1 // the hook counts too
		})
	}
}
