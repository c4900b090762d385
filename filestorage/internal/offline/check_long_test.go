//go:build long

package offline_test

import (
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
)

func TestCheckFindsEachDamage(t *testing.T) {
	t.Parallel()
	names := map[string]bool{}
	for _, d := range damages() {
		if names[d.name] {
			t.Errorf("two are named %q", d.name)
		}
		names[d.name] = true
		t.Run(d.name, func(t *testing.T) {
			t.Parallel()
			path := d.place(t)
			before := filefixture.Read(t, path)
			all, _ := filefixture.Check(t, path, filestorage.InspectOptions{})
			kinds := filefixture.KindsOf(all)
			for _, kind := range d.kinds {
				if kinds[kind] == 0 {
					t.Errorf("no finding of kind %q, but %v", kind, all)
				}
			}
			for _, f := range all {
				if f.Text == "" || f.Offset < -1 || f.Offset > int64(len(before))+100 || f.Length < 0 {
					t.Errorf("bad finding %+v", f)
				}
			}
			if string(filefixture.Read(t, path)) != string(before) {
				t.Error("the file changed")
			}
			beside, err := filepath.Glob(path + ".*")
			if err != nil || d.index == nil && len(beside) > 0 {
				t.Errorf("there are %v (%v)", beside, err)
			}
		})
	}
	if len(names) < 30 {
		t.Errorf("there are %d kinds of damage only", len(names))
	}
}
