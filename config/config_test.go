package config_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/config"
)

// mirrorFile writes the file of a server with one mirror, which has the given keys, and returns its path.
func mirrorFile(t *testing.T, dir, keys string) string {
	t.Helper()
	text := "<zeo>\naddress $(ADDRESS)\n</zeo>\n<raidstorage main>\n<mappingstorage a/>\n<mappingstorage b/>\n" + keys + "\n</raidstorage>\n"
	path := filepath.Join(dir, "zeo.conf")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func options() config.Options {
	return config.Options{Getenv: func(name string) (string, bool) { return "127.0.0.1:0", name == "ADDRESS" }}
}

func TestProgramOpensAndReloadsAFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	old, err := config.Load(mirrorFile(t, dir, ""), options())
	if err != nil {
		t.Fatal(err)
	}
	o, err := old.Open(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer o.Close()
	if o.Storages["main"] == nil || o.Monitors["main"] == nil || o.Schedulers["main"] == nil {
		t.Errorf("the mirror is missing from %+v", o)
	}
	listeners, err := old.Server.Listen(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer listeners[0].Close()

	edited, err := config.Check(mirrorFile(t, dir, "write-quorum 2"), options())
	if err != nil || len(edited.Errors) > 0 {
		t.Fatal(edited, err)
	}
	d, err := o.Reload(t.Context(), old, edited.Config, nil, false)
	if quorum := o.Mirrors["main"].Status().WriteQuorum; err != nil || d.Mirror != "main" || quorum != 2 {
		t.Errorf("Reload: %+v, %v; the write quorum is %d, want 2", d, err, quorum)
	}
}

func TestFaultyFileGivesItsFaultsAndNoConfig(t *testing.T) {
	t.Parallel()
	path := mirrorFile(t, t.TempDir(), "write-quorum many")
	want := config.Pos{File: path, Line: 7}
	c, err := config.Load(path, options())
	if invalid, ok := errors.AsType[*config.Error](err); c != nil || !ok || invalid.Faults[0].Pos != want {
		t.Errorf("Load: %v, %v; want a fault at %v", c, err, want)
	}
	r, err := config.Check(path, options())
	if err != nil || r.Config != nil || len(r.Errors) != 1 || r.Errors[0].Pos != want {
		t.Errorf("Check: %+v, %v; want a fault at %v", r, err, want)
	}
}
