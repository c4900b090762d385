package daemon

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
)

// loadCluster loads the file of a cluster with the given hosts, as the first of them.
func loadCluster(t *testing.T, dir string, hosts ...int) *config.Config {
	t.Helper()
	var sections, backends string
	for _, n := range hosts {
		sections += fmt.Sprintf("<host h%d>\naddress 127.0.0.1:820%[1]d\nzeo 127.0.0.1:810%[1]d\npriority %[1]d\n</host>\n", n)
		backends += fmt.Sprintf("<filestorage b%d>\nhost h%[1]d\npath %s/%[1]d.fs\n</filestorage>\n", n, dir)
	}
	path := filepath.Join(dir, "zeo.conf")
	text := "<zeo>\naddress 127.0.0.1:8100\n</zeo>\n<cluster>\netcd http://127.0.0.1:2379\n" + sections + "</cluster>\n<raidstorage 1>\n" + backends + "</raidstorage>\n"
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	cfg, err := config.Load(path, config.Options{Host: fmt.Sprint("h", hosts[0])})
	if err != nil {
		t.Fatal(err)
	}
	return cfg
}

// A new host first follows an agreed configuration that omits it.
func TestAddedHostKeepsTheSettingsOfItsFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file := loadCluster(t, dir, 3, 1, 2)
	h := &host{daemon: &daemon{logger: slog.New(slog.DiscardHandler)}, name: "h3", file: file}
	h.Started = file
	h.exports.current.Store(&exportSet{all: file})
	h.cfg.Store(file)
	var agreed *cluster.Agreed
	for _, hosts := range [][]int{{1, 2}, {1, 2, 3}} {
		leader := loadCluster(t, dir, hosts...)
		next, err := leader.Propose(leader, func(string) int { return len(hosts) })
		if err != nil {
			t.Fatal(err)
		}
		agreed = agreed.Next(next.Config, next.Data)
		h.follow(agreed)
		h.forgetForce()
	}
	reloaded, err := file.Following(agreed)
	if err != nil {
		t.Fatal(err)
	}
	if d := config.Diff(h.cfg.Load(), reloaded); len(d.Changes)+len(d.Hosts)+len(d.Sites)+len(d.Fixed) > 0 {
		t.Errorf("a reload of the unchanged file finds %+v", d)
	}
}

// The leader has applied the changes in two reloads, and the standby reads its file only afterwards.
func TestStandbyFollowsChangesToTwoMirrors(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	twoMirrors := func(change func(*config.Mirror)) *config.Config {
		c := loadCluster(t, dir, 1, 2)
		c.Storages = append(c.Storages, loadCluster(t, dir, 1, 2).Storages[0])
		c.Storages[1].Name = "2"
		for _, s := range c.Storages {
			change(s.Kind.(*config.Mirror))
		}
		return c
	}
	have := twoMirrors(func(*config.Mirror) {})
	if needsRestart(have, twoMirrors(func(m *config.Mirror) { m.Backups = []config.Backup{{Name: "main"}} })) {
		t.Error("a backup of each mirror needs a restart")
	}
	if !needsRestart(have, twoMirrors(func(m *config.Mirror) { m.TempDir = dir })) || !needsRestart(have, loadCluster(t, dir, 1, 2)) {
		t.Error("another temp-dir, or the removal of a mirror, needs no restart")
	}
}

func TestForcedTakeoverKeepsReloadedSettings(t *testing.T) {
	t.Parallel()
	started := loadCluster(t, t.TempDir(), 1, 2)
	h := &host{daemon: &daemon{logger: slog.New(slog.DiscardHandler)}, name: "h1", file: started}
	h.Started = started
	h.exports.current.Store(&exportSet{all: started})
	h.cfg.Store(started)
	agreed, err := started.Propose(started, func(string) int { return 2 })
	if err != nil {
		t.Fatal(err)
	}
	h.follow(agreed)
	reloaded := *started.Trusting(noBackends) // a copy of the mirrors too
	reloaded.Storages[0].Kind.(*config.Mirror).Backups = []config.Backup{{Name: "main"}}
	reloaded.Sites = []config.Site{{Name: "shop", Databases: []config.Database{{Name: "main", Storage: "1"}}}}
	h.useFile(&reloaded)
	if h.follow(agreed.Next("", nil)); sitesDigest(h.cfg.Load()) != sitesDigest(&reloaded) {
		t.Error("the host has returned to the sites of its start")
	}
	if backupDigests(h.cfg.Load()) == nil {
		t.Error("the host has dropped the backup")
	}
}

func TestRestartChangesPackGCDespiteAnAgreement(t *testing.T) {
	t.Parallel()
	file := loadCluster(t, t.TempDir(), 1, 2)
	agreed, err := file.Propose(file, func(string) int { return 2 })
	if err != nil {
		t.Fatal(err)
	}
	for _, v := range file.Storages[0].Kind.(*config.Mirror).Members {
		v.Kind.(*config.FileStorage).PackGC = false
	}
	cfg, err := file.Following(agreed)
	if err != nil {
		t.Fatal(err)
	}
	for _, v := range cfg.Storages[0].Kind.(*config.Mirror).Members {
		if v.Kind.(*config.FileStorage).PackGC {
			t.Errorf("the leader expects backend %s to collect garbage", v.Name)
		}
	}
}
