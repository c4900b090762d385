package restore

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
)

func TestRenameIsOfferedOnlyWhereItEqualsTheRestore(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		change func(m *Mirror, path string) error
		target string // of the rename; empty if there is none
	}{
		"the file is missing":     {func(*Mirror, string) error { return nil }, "Data.fs"},
		"its link dangles":        {func(_ *Mirror, path string) error { return os.Symlink("real.fs", path) }, "real.fs"},
		"another file is there":   {change: func(_ *Mirror, path string) error { return os.WriteFile(path, nil, 0o600) }},
		"a restore has saved it":  {change: func(m *Mirror, _ string) error { m.Chosen.Rescued = false; return nil }},
		"it is not in sync":       {change: func(m *Mirror, _ string) error { m.record.InSync = []string{"b"}; return nil }},
		"an earlier time is due":  {change: func(m *Mirror, _ string) error { m.Choice.End--; return nil }},
		"clients have seen later": {change: func(m *Mirror, _ string) error { m.record.Last.TID++; return nil }},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			path, saved := dir+"/Data.fs", dir+"/Data.fs.tr0"
			m := &Mirror{Chosen: &Source{Kind: Saved, Rescued: true, Last: 5, place: location.Location{Target: saved},
				member: &config.Storage{Name: "a", Kind: &config.FileStorage{Path: path}}}}
			m.Choice.End, m.record.Last.TID = 5, 5
			m.record.InSync = []string{"a"}
			if err := errors.Join(os.WriteFile(saved, nil, 0o600), test.change(m, path)); err != nil {
				t.Fatal(err)
			}
			hint := (&Plan{Mirrors: []*Mirror{m}}).renameHint(t.Context())
			if test.target == "" && hint != "" || test.target != "" && !strings.HasSuffix(hint, "run: mv -n "+saved+" "+dir+"/"+test.target) {
				t.Errorf("the hint is %q", hint)
			}
		})
	}
}
