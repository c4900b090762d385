package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
)

// clusterRoot returns the root of a container whose environment describes two hosts and a witness.
func clusterRoot(t *testing.T) string {
	t.Helper()
	root := t.TempDir()
	if err := os.CopyFS(filepath.Join(root, "app/include"), os.DirFS("../include")); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(filepath.Join(root, "app/var"), 0o700); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{stateVariable, backupURL, backupKey, adminSelector, restoreIfMissing, packSchedule, packRetention, "ZEORAID_INCLUDE_BACKUP", "ZEORAID_INCLUDE_PACK",
		"ZEO_PORT", "ZEO_READ_ONLY", "ZEO_INVALIDATION_QUEUE_SIZE", "ZEO_PACK_KEEP_OLD"} {
		t.Setenv(name, "") // restores it after the test
		os.Unsetenv(name)
	}
	for _, name := range []string{secretVariable, tokenVariable} {
		t.Setenv(name, filepath.Join(root, name))
		if err := os.WriteFile(os.Getenv(name), []byte(strings.Repeat(name, 2)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv(hostsVariable, "zeo-one, two=db.example:9200")
	t.Setenv(witnessesVariable, "three=2001:db8::3")
	t.Setenv("HOST", "two")
	return root
}

func TestTheEnvironmentDescribesACluster(t *testing.T) {
	root := clusterRoot(t)
	t.Setenv(packSchedule, "sun 03:00 UTC")
	t.Setenv(packRetention, "7d")
	if err := os.WriteFile(filepath.Join(root, "copy"), nil, 0o600); err != nil { // unusable, as in a read-only root
		t.Fatal(err)
	}
	path, err := setUp(root)
	if err != nil {
		t.Fatal(err)
	}
	r, err := config.Check(path, config.Options{})
	if err != nil || len(r.Errors)+len(r.Warnings) > 0 {
		t.Fatal(err, r)
	}
	c, m := r.Config.Cluster, r.Config.Storages[0].Kind.(*config.Mirror)
	var got []string
	for _, h := range c.Hosts {
		if got = append(got, h.Name+"="+h.Address.String()); h.NeverLead {
			got = append(got, "(witness)")
		}
	}
	for _, b := range m.Members {
		got = append(got, b.Host+":"+strings.TrimPrefix(b.Kind.(*config.FileStorage).Path, root))
	}
	const want = "zeo-one=zeo-one:8200 two=db.example:9200 three=[2001:db8::3]:8200 (witness) zeo-one:/data/filestorage/Data.fs two:/data/filestorage/Data.fs"
	if strings.Join(got, " ") != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if !c.Embedded() || c.ListenAddress == nil || !strings.Contains(fmt.Sprint(m.PackSchedule), "03:00") || r.Config.Server.InvalidationQueueSize != 10000 {
		t.Errorf("settings are missing: %+v %+v", c, m)
	}
}

func TestAnIncompleteClusterDoesNotStart(t *testing.T) {
	for cleared, want := range map[string]string{
		hostsVariable + " " + witnessesVariable: hostsVariable + " is empty",
		hostsVariable:                           "needs three hosts",
		witnessesVariable:                       "a third in " + witnessesVariable,
		secretVariable:                          "needs " + secretVariable,
		tokenVariable:                           tokenVariable,
		"HOST":                                  "variable HOST",
	} {
		t.Run(cleared, func(t *testing.T) {
			root := clusterRoot(t)
			for name := range strings.FieldsSeq(cleared) {
				t.Setenv(name, "")
			}
			if _, err := setUp(root); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		})
	}
}

// A restore with zeo.conf would treat the host's volume as that of a single server.
func TestAOneOffCommandReadsTheConfigurationOfTheCluster(t *testing.T) {
	for _, prefix := range []string{"", "-config="} {
		root := clusterRoot(t)
		args := []string{"restore", prefix + filepath.Join(root, confPath)}
		if err := setUpCommand(root, args); err != nil {
			t.Fatal(err)
		}
		path, kept := strings.CutPrefix(args[1], prefix)
		if cfg, err := config.Load(path, config.Options{}); err != nil || !kept || cfg.Cluster.Self != "two" {
			t.Errorf("%q: %v", args, err)
		}
	}
}
