package running_test

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
)

// standalone returns the configuration of a standalone server, with its databases and state in dir.
func standalone(t *testing.T, dir, backends string) *config.Config {
	t.Helper()
	return configtest.Load(t,
		fmt.Sprintf("<zeo>\naddress 1\n</zeo>\n<raidstorage main>\nstate-dir %s/state\n%s</raidstorage>\n", dir, backends), nil)
}

// hosted returns the configuration that makes the same server host one of a cluster.
func hosted(t *testing.T, dir, backends string) *config.Config {
	t.Helper()
	text := "<zeo>\naddress 1\n</zeo>\n<cluster>\netcd http://127.0.0.1:1\n<host one>\naddress 10.99.0.1:8200\n</host>\n</cluster>\n"
	c, err := configtest.LoadHost(t, text+fmt.Sprintf("<raidstorage main>\nstate-dir %s/state\n%s</raidstorage>\n", dir, backends), "one")
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func file(dir, name, more string) string {
	return fmt.Sprintf("<filestorage %s>\npath %s/%[1]s.fs\n%[3]s</filestorage>\n", name, dir, more)
}

// serveStandalone opens the mirror, and commits to it.
func serveStandalone(t *testing.T, c *config.Config) raidstorage.Membership {
	t.Helper()
	o, err := running.Open(t.Context(), c, nil)
	if err != nil {
		t.Fatal(err)
	}
	configtest.Commit(t, o.Storages["main"], "x")
	record := o.Mirrors["main"].Status().Membership
	if err := o.Close(); err != nil {
		t.Fatal(err)
	}
	return record
}

func adopt(t *testing.T, c *config.Config, to raidstorage.Register) error {
	t.Helper()
	return running.Adopt(t.Context(), c, "main", to, slog.New(slog.DiscardHandler))
}

func recordOf(t *testing.T, r raidstorage.Register) raidstorage.Membership {
	t.Helper()
	record, err := r.Load(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return record
}

// No host could lead with a record whose backends have all moved. The server can then continue
// standalone.
func TestAdoptionIsRefusedIfAllInSyncBackendsHaveMoved(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	before := standalone(t, dir, file(dir, "a", ""))
	serveStandalone(t, before)
	to := new(raidstorage.MemoryRegister)
	err := adopt(t, hosted(t, dir, file(dir+"/new", "a", "host one\n")), to)
	const want = "a was file ../a.fs, and is file ../new/a.fs now; configure one of them with its previous name and paths"
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("%v, want %q", err, want)
	}
	if got := recordOf(t, to); got.Epoch != 0 {
		t.Errorf("the cluster has the record %+v", got)
	}
	serveStandalone(t, before)
}

// The cluster's configuration may add blob directories that a server without blobs did not need.
func TestAdoptionAllowsANewBlobDirectory(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	serveStandalone(t, standalone(t, dir, file(dir, "a", "")))
	to := new(raidstorage.MemoryRegister)
	blobs := "blob-dir " + dir + "/blobs\n"
	if err := adopt(t, hosted(t, dir, file(dir, "a", "host one\n"+blobs)), to); err != nil {
		t.Fatal(err)
	}
	if got, want := recordOf(t, to).Identities["a"], fmt.Sprintf("file %s/a.fs with blobs in %[1]s/blobs on host one", dir); got != want {
		t.Errorf("the record has it as %q, want %q", got, want)
	}
}

// The record may have been stored although the adoption reported an error. If the server then
// continues standalone, its later record wins at the next adoption.
func TestAdoptionUsesTheLatestRecordAfterFailedAttempts(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	before := standalone(t, dir, file(dir, "a", "")+file(dir, "b", ""))
	serveStandalone(t, before)
	state := filepath.Join(dir, "state")
	kept := filepath.Join(dir, "kept")
	if err := os.CopyFS(kept, os.DirFS(state)); err != nil {
		t.Fatal(err)
	}
	to := new(raidstorage.MemoryRegister)
	after := hosted(t, dir, file(dir, "a", "host one\n")+file(dir, "b", "host one\n"))
	for range 3 {
		if err := adopt(t, after, to); err != nil {
			t.Fatal(err)
		}
		if err := os.RemoveAll(state); err != nil {
			t.Fatal(err)
		}
		if err := os.CopyFS(state, os.DirFS(kept)); err != nil { // as if it had crashed before renaming its files
			t.Fatal(err)
		}
	}
	last := serveStandalone(t, standalone(t, dir, file(dir, "a", ""))) // without backend b
	if err := adopt(t, after, to); err != nil {
		t.Fatal(err)
	}
	if got := recordOf(t, to).InSync; len(last.InSync) != 1 || len(got) != 1 || got[0] != "a" {
		t.Errorf("whole are %v by the cluster, and %v by the server that was alone", got, last.InSync)
	}
}

// An old unit file must not make a host accept commits outside its cluster.
func TestClusterHostCannotServeStandalone(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	before := standalone(t, dir, file(dir, "a", ""))
	serveStandalone(t, before)
	after := hosted(t, dir, file(dir, "a", "host one\n"))
	if err := adopt(t, after, new(raidstorage.MemoryRegister)); err != nil {
		t.Fatal(err)
	}
	if err := running.WasAdopted(after); err != nil {
		t.Error(err)
	}
	if err := running.WasAdopted(hosted(t, t.TempDir(), file(dir, "a", "host one\n"))); err == nil ||
		!strings.Contains(err.Error(), "no membership record of a standalone server in ") {
		t.Errorf("with another state directory: %v", err)
	}
	state := filepath.Join(dir, "state")
	if says, want := configtest.OpenFails(t, before), fmt.Sprintf("run here: mv %s %[1]s.cluster", state); !strings.HasSuffix(says, want) {
		t.Errorf("%s, want %q", says, want)
	}
	if err := os.Rename(state, state+".cluster"); err != nil {
		t.Fatal(err)
	}
	serveStandalone(t, before)
}
