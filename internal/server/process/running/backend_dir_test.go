package running_test

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
)

func TestAHostCreatesItsBackendDirectoryOnlyOnce(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file, disk := filepath.Join(dir, "zeo.conf"), filepath.Join(dir, "disk")
	text := configtest.ClusterText("/srv/zeo", "$CONFIG_DIR/disk/zodb", "host one\n", "host one\ncreate-dir true\n")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	start := func(host string) (warned, created bool) {
		t.Helper()
		opts := configtest.Env(nil)
		opts.Host = host
		r, err := config.Check(file, opts)
		if err != nil || len(r.Errors) > 0 {
			t.Fatal(err, r)
		}
		for _, w := range r.Warnings {
			warned = warned || strings.Contains(w.Message, "mount its disk")
		}
		exporters, err := running.Export(t.Context(), r.Config, r.Config.StorageNames(), slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range exporters {
			e.Close()
		}
		_, err = os.Stat(filepath.Join(disk, "zodb"))
		return warned, err == nil
	}
	if warned, created := start("two"); !warned || created {
		t.Errorf("without the key: warned %v, created %v", warned, created)
	}
	if warned, created := start("one"); warned || !created {
		t.Errorf("first start: warned %v, created %v", warned, created)
	}
	if info, err := os.Stat(filepath.Join(disk, "zodb")); err != nil || info.Mode()&0o007 != 0 {
		t.Errorf("other users have access to the directory: %v, %v", info, err)
	}
	if err := os.Rename(disk, disk+".unmounted"); err != nil {
		t.Fatal(err)
	}
	if warned, created := start("one"); !warned || created {
		t.Errorf("start without the disk: warned %v, created %v", warned, created)
	}
}

func TestAFileMayDefineConfigDirItself(t *testing.T) {
	t.Parallel()
	cfg, err := configtest.LoadHost(t, "%define config_dir /elsewhere\n"+configtest.ClusterText("/srv/zeo", "$CONFIG_DIR"), "one")
	if err != nil {
		t.Fatal(err)
	}
	if got := cfg.Storages[0].Kind.(*config.Mirror).Members[0].Kind.(*config.FileStorage).Path; got != "/elsewhere/Data.fs" {
		t.Errorf("the path is %s", got)
	}
}
