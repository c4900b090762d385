//go:build long

package offline_test

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
	"github.com/zeoraid/raidstorage/storage"
)

func TestRecoverKeepsAllTransactionsOutsideTheDamage(t *testing.T) {
	t.Parallel()
	tids, want := transactionsOf(t, filefixture.Place(t, "tree.fs", ""))
	for _, whole := range []bool{false, true} {
		for _, d := range damages() {
			t.Run(fmt.Sprintf("%s, whole=%v", d.name, whole), func(t *testing.T) {
				t.Parallel()
				path := d.place(t)
				before := filefixture.Read(t, path)
				fresh, all, report, err := filefixture.Salvage(t, path, filestorage.InspectOptions{WholeOnly: whole})
				if d.none {
					filefixture.WantErr[*storage.InvalidError](t, err)
					if _, err := os.Stat(fresh); !errors.Is(err, fs.ErrNotExist) {
						t.Errorf("something is left: %v", err)
					}
					return
				}
				if err != nil {
					t.Fatal(err)
				}
				if string(filefixture.Read(t, path)) != string(before) {
					t.Error("the damaged file changed")
				}
				_, got := transactionsOf(t, fresh)
				if report.Transactions != int64(len(got)) {
					t.Errorf("the report counts %d transactions, there are %d", report.Transactions, len(got))
				}
				for i, tid := range tids {
					hit := slices.Contains(d.hit, i+1)
					if !hit && got[tid] != want[tid] {
						t.Errorf("transaction %d (-got +want):\n%s\n%v", i+1, cmp.Diff(got[tid], want[tid]), all)
					}
					// Damage that shows only in references is left to Check.
					if hit && got[tid] != want[tid] && len(all) == 0 && d.kinds[0] != "dangling" {
						t.Errorf("transaction %d changed, but no finding was reported", i+1)
					}
					delete(got, tid)
				}
				for tid := range got {
					t.Errorf("there is a transaction %v that never was", tid)
				}
				after, _ := filefixture.Check(t, fresh, filestorage.InspectOptions{})
				for _, f := range after {
					if f.Kind != "dangling" || len(d.hit) == 0 {
						t.Errorf("the new file has %+v", f)
					}
				}
			})
		}
	}
}
