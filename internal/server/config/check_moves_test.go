package config_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/setup/readiness"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
)

func TestChecksFindAMoveThatWasNotApplied(t *testing.T) {
	t.Parallel()
	for _, edit := range []struct{ from, to, want string }{
		{":8200", ":820", "host one is elsewhere"},
		{"Data.fs", "Other.fs", "backend main/a is elsewhere"},
		{"1KB", "2KB", ""},
	} {
		watch := readiness.NewWatch()
		watch.Server.Shared = configtest.Load(t, layoutFile, nil).Shared()
		path := configtest.Write(t, map[string]string{"zeo.conf": strings.Replace(layoutFile, edit.from, edit.to, 1)})
		_, err := config.Check(path, config.Options{Host: "one", Watch: watch})
		found := fmt.Sprint(watch.Result.Findings)
		if err != nil || !strings.Contains(found, edit.want) || edit.want == "" && strings.Contains(found, "elsewhere") {
			t.Errorf("%+v: the findings are %s, %v", edit, found, err)
		}
	}
}

func TestChecksFindAnotherClusterName(t *testing.T) {
	t.Parallel()
	file, path := configtest.Load(t, layoutFile, nil).Cluster, configtest.Write(t, map[string]string{"zeo.conf": layoutFile})
	for _, running := range []string{file.Name, "other"} {
		watch := readiness.NewWatch()
		watch.Server.Election = readiness.Election(running, file.Etcd.URLs)
		_, err := config.Check(path, config.Options{Host: "one", Watch: watch})
		if found := fmt.Sprint(watch.Result.Findings); err != nil || strings.Contains(found, "name or etcd") != (running != file.Name) {
			t.Errorf("in cluster %s, the findings are %s, %v", running, found, err)
		}
	}
}
