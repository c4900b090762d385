package mirrortests

import (
	"os"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// onLostLastFile runs f for each way in which the last backend can lose its file. putBack returns the file.
func onLostLastFile(t *testing.T, f func(t *testing.T, d *disks, putBack func())) {
	t.Parallel()
	for name, lose := range map[string]func(*disks) (putBack func() error){
		"its disk is detached": func(d *disks) func() error {
			away := d.t.TempDir() + "/away"
			wantSame(d.t, "rename", os.Rename(d.dirs[0], away), nil)
			return func() error { return os.Rename(away, d.dirs[0]) }
		},
		"it is emptied": func(d *disks) func() error {
			data, err := os.ReadFile(d.file(0))
			wantSame(d.t, "read", err, nil)
			wantSame(d.t, "truncate", os.Truncate(d.file(0), 0), nil)
			return func() error { return os.WriteFile(d.file(0), data, 0o600) }
		},
	} {
		t.Run(name, func(t *testing.T) {
			onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
				d.fill()
				d.disable("b2")
				putBack := lose(d)
				letPass(time.Minute)
				if st := d.m.Status(); st.Condition != raidstorage.Failed || !st.Backends[0].MayBeLost() {
					t.Fatalf("the mirror is %v: %s", st.Condition, st.Reason)
				}
				f(t, d, func() { wantSame(t, "put back", putBack(), nil) })
				wantSame(t, "condition", d.m.Status().Condition, raidstorage.Degraded)
				_, err := mirrorfixture.Commit(d.m, 6, storagetest.Pickled("later"))
				wantSame(t, "commit", err, nil)
				d.wantObjectAndBlob()
			})
		})
	}
}

func TestLastBackendIsReopenedWhenItsFileIsBack(t *testing.T) {
	onLostLastFile(t, func(t *testing.T, d *disks, putBack func()) {
		putBack()
		letPass(time.Minute)
	})
}

func TestRecoverOfTheLastBackendSucceedsOnlyIfCommitsDo(t *testing.T) {
	onLostLastFile(t, func(t *testing.T, d *disks, putBack func()) {
		if d.m.Recover(t.Context(), "b1") == nil {
			t.Error("Recover succeeds without the file")
		}
		putBack()
		wantSame(t, "recover", d.m.Recover(t.Context(), "b1"), nil)
	})
}

// A backend without its blob directory could not be opened again.
func TestLastBackendServesReadsUntilAllOfItIsBack(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fill()
		d.disable("b2")
		blobs := d.dirs[0] + "/blobs"
		for _, names := range [][2]string{{d.file(0), d.file(0) + ".away"}, {blobs, blobs + ".away"}, {d.file(0) + ".away", d.file(0)}} {
			wantSame(t, "rename", os.Rename(names[0], names[1]), nil)
			letPass(time.Minute)
			wantSame(t, "condition", d.m.Status().Condition, raidstorage.Failed)
			mirrorfixture.WantData(t, d.m, 5, storagetest.Pickled("the last one"))
		}
	})
}
