package main

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// An empty volume gets its directories; variables that are set stay, also if they are empty.
func TestPrepareCreatesDirectoriesAndKeepsSetVariables(t *testing.T) {
	root := t.TempDir()
	t.Setenv("ZEO_PORT", "8200")
	t.Setenv("ZEO_READ_ONLY", "")
	for _, name := range []string{"ZEORAID_STATE", "ZEO_INVALIDATION_QUEUE_SIZE", "ZEO_PACK_KEEP_OLD"} {
		t.Setenv(name, "") // so that it is set back
		if err := os.Unsetenv(name); err != nil {
			t.Fatal(err)
		}
	}
	for range 2 { // a restart finds what is there
		if err := prepare(root, false); err != nil {
			t.Fatal(err)
		}
	}
	for _, dir := range []string{"data/filestorage", "copy/blobstorage"} {
		if info, err := os.Stat(filepath.Join(root, dir)); err != nil || !info.IsDir() {
			t.Errorf("%s: %v", dir, err)
		}
	}
	for name, want := range map[string]string{"ZEO_PORT": "8200", "ZEO_READ_ONLY": "", "ZEO_INVALIDATION_QUEUE_SIZE": "100", "ZEO_PACK_KEEP_OLD": "true"} {
		if got, ok := os.LookupEnv(name); !ok || got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
}

// The disk of one copy is gone. Only a first start needs both.
func TestOnlyTheFirstStartNeedsBothDisks(t *testing.T) {
	root := t.TempDir()
	state := filepath.Join(root, "state")
	for _, name := range []string{"ZEO_PORT", "ZEO_READ_ONLY", "ZEO_INVALIDATION_QUEUE_SIZE", "ZEO_PACK_KEEP_OLD"} {
		t.Setenv(name, "")
	}
	t.Setenv("ZEORAID_STATE", state)
	if err := os.WriteFile(filepath.Join(root, "copy"), nil, 0o600); err != nil { // no directory can be made in it
		t.Fatal(err)
	}
	if err := prepare(root, false); err == nil {
		t.Error("the first start succeeded with only one disk")
	}
	if err := os.Mkdir(state, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(state, "membership.json"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := prepare(root, false); err != nil {
		t.Error(err)
	}
}

// The record is on a disk of its own if there is a volume for it, but never lost.
func TestMembershipRecordUsesItsOwnVolumeAndIsNeverLost(t *testing.T) {
	t.Parallel()
	const beside, apart = "data/zeoraid-state", "state/zeoraid-state"
	for _, test := range []struct {
		name    string
		volume  bool
		records []string
		want    string // empty: it is refused
	}{
		{"a new one", false, nil, beside},
		{"a new one with a volume", true, nil, apart},
		{"one that was made before there was a volume", true, []string{beside}, beside},
		{"one in the volume", true, []string{apart}, apart},
		{"two", true, []string{beside, apart}, ""},
	} {
		root := t.TempDir()
		for _, dir := range test.records {
			if err := os.MkdirAll(filepath.Join(root, dir), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(filepath.Join(root, dir, "membership.json"), nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if got, err := stateDir(root, test.volume); got != test.want || (err != nil) != (test.want == "") {
			t.Errorf("%s: %q, %v", test.name, got, err)
		}
	}
	root := t.TempDir()
	if err := errors.Join(os.WriteFile(filepath.Join(root, "data"), nil, 0o600), os.MkdirAll(filepath.Join(root, apart), 0o700),
		os.WriteFile(filepath.Join(root, apart, "membership.json"), nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	if got, err := stateDir(root, true); got != apart || err != nil {
		t.Errorf("one in the volume, and the disk of the first copy cannot be read: %q, %v", got, err)
	}
	if !isMount("/proc") || isMount("/proc/self") {
		t.Error("volumes are not known")
	}
}

func TestAPackScheduleNeedsARetention(t *testing.T) {
	t.Setenv(packSchedule, "sun 03:00")
	t.Setenv(packRetention, "")
	if err := selectOptions(t.TempDir()); err == nil || !strings.Contains(err.Error(), packRetention) {
		t.Errorf("the error is %v", err)
	}
}

func TestRestoreIfMissingNeedsABackup(t *testing.T) {
	t.Setenv(restoreIfMissing, "true")
	t.Setenv(backupURL, "")
	if err := selectOptions(t.TempDir()); err == nil || !strings.Contains(err.Error(), backupURL) {
		t.Errorf("the error is %v", err)
	}
	t.Setenv(backupURL, "/backup")
	if err := checkRestore([]byte("<backup own>\nurl $(ZEORAID_BACKUP_URL)\n</backup>")); err == nil {
		t.Error("the variable is accepted with a file that ignores it")
	}
}

func TestABackupKeyWithoutEffectIsRefused(t *testing.T) {
	own, err := os.ReadFile("../zeo.conf")
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv(backupKey, "/run/secrets/key")
	for _, test := range []struct{ url, conf, want string }{
		{"/backup", string(own), "<nil>"},
		{"", string(own), "needs " + backupURL},
		{"/backup", "url $(ZEORAID_BACKUP_URL)", "add key-file"},
		{"", "url /backup\nkey-file $(ZEORAID_BACKUP_KEY_FILE)", "<nil>"},
	} {
		t.Setenv(backupURL, test.url)
		if got := fmt.Sprint(checkKey([]byte(test.conf))); !strings.Contains(got, test.want) {
			t.Errorf("URL %q with %q: got %s, want %s", test.url, test.conf, got, test.want)
		}
	}
}

func TestAStandbyIsHealthy(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Zeoraid-Cluster-Host", "two")
		http.Error(w, "this host is a standby", http.StatusServiceUnavailable)
	}))
	defer server.Close()
	if err := healthy(server.Listener.Addr().String()); err != nil {
		t.Error(err)
	}
}

func TestHealthCheckPassesOnlyForAReadyServer(t *testing.T) {
	t.Parallel()
	reason := ""
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/readyz" || r.Host != "localhost" {
			http.NotFound(w, r)
		} else if reason != "" {
			http.Error(w, reason, http.StatusServiceUnavailable)
		}
	}))
	address := server.Listener.Addr().String()
	if err := healthy(address); err != nil {
		t.Errorf("ready: %v", err)
	}
	reason = "mirror 1: failed: no disk"
	if err := healthy(address); err == nil || !strings.Contains(err.Error(), reason) {
		t.Errorf("not ready: %v", err)
	}
	server.Close()
	if err := healthy(address); err == nil {
		t.Error("the health check passed, although no server is listening")
	}
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	hangUp := make(chan error, 1)
	go func() {
		conn, err := silent.Accept()
		if err == nil {
			err = conn.Close()
		}
		hangUp <- err
	}()
	if err := healthy(silent.Addr().String()); err == nil {
		t.Error("the health check passed, although the server closed the connection")
	}
	if err := <-hangUp; err != nil {
		t.Error(err)
	}
}
