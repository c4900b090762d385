package config_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/internal/setup/readiness"
)

func TestChecksFindAMoveThatWasNotApplied(t *testing.T) {
	t.Parallel()
	for _, edit := range []struct{ from, to, want string }{
		{":8200", ":820", "host one is elsewhere"},
		{"Data.fs", "Other.fs", "backend main/a is elsewhere"},
		{"1KB", "2KB", ""},
	} {
		watch := readiness.NewWatch()
		watch.Server.Shared = load(t, layoutFile, nil).Shared()
		path := write(t, map[string]string{"zeo.conf": strings.Replace(layoutFile, edit.from, edit.to, 1)})
		_, err := config.Check(path, config.Options{Host: "one", Watch: watch})
		found := fmt.Sprint(watch.Result.Findings)
		if err != nil || !strings.Contains(found, edit.want) || edit.want == "" && strings.Contains(found, "elsewhere") {
			t.Errorf("%+v: the findings are %s, %v", edit, found, err)
		}
	}
}

func TestChecksFindAHostsRemovedDataFile(t *testing.T) {
	t.Parallel()
	watch := readiness.NewWatch()
	path := write(t, map[string]string{"zeo.conf": strings.ReplaceAll(layoutFile, "/missing", "$CONFIG_DIR"), "Data.fs.lock": ""})
	_, err := config.Check(path, config.Options{Host: "one", Watch: watch})
	if found := fmt.Sprint(watch.Result.Findings); err != nil || !strings.Contains(found, "was removed or renamed") {
		t.Errorf("the findings are %s, %v", found, err)
	}
}
