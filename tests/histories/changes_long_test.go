//go:build long

package histories_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

// If the membership store fails during a reconfiguration, the old configuration and in-sync set
// stay in force, and no delayed update takes effect.
func TestFailedReconfigurationKeepsTheOldConfiguration(t *testing.T) {
	t.Parallel()
	for _, fault := range []mirrorfixture.RegisterFault{mirrorfixture.RegisterFails, mirrorfixture.RegisterLosesReply, mirrorfixture.RegisterIsLate} {
		for _, times := range []int{1, 2, 3} {
			t.Run(fmt.Sprintf("%d, %d times", fault, times), func(t *testing.T) {
				t.Parallel()
				scenarioIn(t, 4, func(t *testing.T, w *mirrorfixture.World) {
					m := w.StartOn(3)
					before := m.Settings()
					left := times
					w.Register.On(func(raidstorage.Membership) mirrorfixture.RegisterFault {
						if left--; left >= 0 {
							return fault
						}
						return mirrorfixture.RegisterWorks
					})
					c := w.Only(m, "b4", "b1")
					c.WriteQuorum, c.StartQuorum, c.ReadPolicy = 1, 1, raidstorage.PrimaryFirst
					mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "Change", m.Change(t.Context(), c))
					if diff := cmp.Diff(before, m.Settings()); diff != "" {
						t.Errorf("the settings changed:\n%s", diff)
					}
					<-time.After(time.Hour)
					for _, err := range w.Register.Deliver() {
						mirrorfixture.WantErr[*raidstorage.EpochError](t, "what is late", err)
					}
					if times == 1 { // the store recovers at once, so no backend is removed
						w.WantInSync("b1", "b2", "b3")
					}
					for _, name := range []string{"b2", "b3"} {
						if err := m.Recover(t.Context(), name); err != nil {
							t.Fatal(err)
						}
					}
					w.MustCommit(m, 1, "x")
					w.WantInSync("b1", "b2", "b3")
					w.WantEqual("b1", "b2", "b3")
					if r := w.Record(); !slices.Equal(r.Members, []string{"b1", "b2", "b3"}) || len(r.New) > 0 {
						t.Errorf("the record is %+v", r)
					}
					if err := m.Change(t.Context(), c); err != nil { // the retry succeeds
						t.Fatal(err)
					}
					w.WantInSync("b1")
				})
			})
		}
	}
}
