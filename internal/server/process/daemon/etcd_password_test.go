package daemon

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/etcd"
)

func TestReloadReportsANewEtcdPassword(t *testing.T) {
	path := filepath.Join(t.TempDir(), "password")
	election, err := etcd.New(etcd.Options{Endpoints: []string{"http://127.0.0.1:2379"}, Cluster: "main", User: "me", Password: "old"})
	if err != nil {
		t.Fatal(err)
	}
	h := &host{daemon: new(daemon), election: election}
	h.Started = &config.Config{Cluster: &config.Cluster{Etcd: config.Etcd{PasswordFile: path}}}
	for password, want := range map[string]int{"old": 0, "new": 1} {
		if err := os.WriteFile(path, []byte(password+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		if lines := h.passwordChange(); len(lines) != want {
			t.Errorf("with the %s password in the file, the reload reports %q", password, lines)
		}
	}
}
