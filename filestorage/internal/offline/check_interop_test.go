//go:build interop

package offline_test

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
)

func TestCheckFindsAllDamageThatPythonFinds(t *testing.T) {
	t.Parallel()
	var paths []string
	all := damages()
	for _, d := range all {
		paths = append(paths, d.place(t))
	}
	paths = append(paths, filefixture.Place(t, "tree.fs", "tree.fs.index"))
	byTest, byRefs := 0, 0
	for i, v := range filefixture.Judge(t, paths) {
		found, _ := filefixture.Check(t, paths[i], filestorage.InspectOptions{})
		if i == len(all) {
			if v.FSTest != "" || v.FSRefs != "" || len(found) > 0 {
				t.Errorf("the undamaged file: %+v, %v", v, found)
			}
			continue
		}
		if v.FSTest != "" {
			byTest++
		}
		if v.FSRefs != "" {
			byRefs++
		}
		if (v.FSTest != "" || v.FSRefs != "") && len(found) == 0 {
			t.Errorf("%s: Python complains, Check does not: %+v", all[i].name, v)
		}
		kinds := filefixture.KindsOf(found)
		// If fsrefs gets far enough to report dangling references, Check must report as many.
		if n := strings.Count(v.FSRefs, "\toid "); v.FSTest == "" && n > 0 && kinds["dangling"] != n && all[i].index == nil {
			t.Errorf("%s: fsrefs reports %d dangling references, Check reports %v:\n%s", all[i].name, n, found, v.FSRefs)
		}
	}
	t.Logf("of %d kinds of damage fstest sees %d, fsrefs %d, Check all", len(all), byTest, byRefs)
	if byTest < 25 || byRefs < 25 {
		t.Errorf("fstest sees %d kinds of damage, fsrefs %d: do they run?", byTest, byRefs)
	}
}

func TestPythonOpensWhatWasRecovered(t *testing.T) {
	t.Parallel()
	var paths, names []string
	for _, d := range damages() {
		fresh, _, _, err := filefixture.Salvage(t, d.place(t), filestorage.InspectOptions{})
		if d.none {
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		paths, names = append(paths, fresh), append(names, d.name)
	}
	for i, v := range filefixture.Judge(t, paths) {
		found, report := filefixture.Check(t, paths[i], filestorage.InspectOptions{})
		dangling := len(found) > 0 // no other kind of finding is possible
		if v.FSTest != "" || v.Read != "" || (v.FSRefs != "") != dangling || v.Records != int(report.Records) {
			t.Errorf("%s: Python reports %+v, Check reports %v", names[i], v, found)
		}
	}
}
