package running_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
)

// buildout is a site that zc.buildout has created, with a mirror in a part's configuration.
type buildout struct{ root, part, conf string }

func newBuildout(t *testing.T) buildout {
	t.Helper()
	root := configtest.MakeDirs(t, "var/filestorage", "second")
	b := buildout{root, filepath.Join(root, "parts/zeoserver"), filepath.Join(root, "parts/zeoserver/etc/zeo.conf")}
	if err := os.WriteFile(filepath.Join(root, ".installed.cfg"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	b.run(t, "a", "b")
	return b
}

// run recreates the part as the recipe does after a package change, with the backends in this
// order.
func (b buildout) run(t *testing.T, backends ...string) {
	t.Helper()
	text := "<zeo>\n  address 127.0.0.1:0\n</zeo>\n<raidstorage main>\n"
	for _, name := range backends {
		dir := map[string]string{"a": "var/filestorage", "b": "second", "c": "var"}[name]
		text += "  <filestorage " + name + ">\n    path " + filepath.Join(b.root, dir, "Data.fs") + "\n  </filestorage>\n"
	}
	if err := errors.Join(os.RemoveAll(b.part), os.MkdirAll(filepath.Dir(b.conf), 0o700),
		os.WriteFile(b.conf, []byte(text+"</raidstorage>\n"), 0o600)); err != nil {
		t.Fatal(err)
	}
}

func (b buildout) load(t *testing.T) *config.Config {
	t.Helper()
	c, err := config.Load(b.conf, configtest.Env(nil))
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func stateDirOf(c *config.Config) string { return c.Storages[0].Kind.(*config.Mirror).StateDir }

// A disabled replica must not pass for an up-to-date one because buildout has run.
func TestMembershipRecordSurvivesABuildoutRun(t *testing.T) {
	t.Parallel()
	site := newBuildout(t)
	o := configtest.Open(t, site.load(t))
	if err := o.Mirrors["main"].Disable(t.Context(), "b", ""); err != nil {
		t.Fatal(err)
	}
	oid := configtest.Commit(t, o.Storages["main"], "only in a")
	if err := o.Close(); err != nil {
		t.Fatal(err)
	}
	for _, backends := range [][]string{{"a", "b"}, {"b", "a"}, {"c", "b", "a"}} { // unchanged, reordered, and with a new first backend
		site.run(t, backends...)
		c := site.load(t)
		if got, want := stateDirOf(c), filepath.Join(site.root, "var/zeoserver-main-state"); got != want || len(c.Warnings) > 0 {
			t.Errorf("members %v: the state is in %s, want %s; %v", backends, got, want, c.Warnings)
		}
		o := configtest.Open(t, c)
		if disabled := o.Mirrors["main"].Status().Membership.Disabled; len(disabled) != 1 || disabled[0] != "b" {
			t.Errorf("members %v: disabled are %v", backends, disabled)
		}
		configtest.CheckData(t, o.Storages["main"], oid, "only in a")
		if err := o.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// An earlier version kept the record in the part's directory. It remains valid there, and following
// the warning moves it to a persistent location.
func TestMembershipRecordInABuildoutPartStaysValid(t *testing.T) {
	t.Parallel()
	site := newBuildout(t)
	old := filepath.Join(filepath.Dir(site.conf), "main-state")
	c := site.load(t)
	persistent := stateDirOf(c)
	c.Storages[0].Kind.(*config.Mirror).StateDir = old
	o := configtest.Open(t, c)
	oid := configtest.Commit(t, o.Storages["main"], "kept")
	if err := o.Close(); err != nil {
		t.Fatal(err)
	}
	c = site.load(t)
	if warnings := configtest.Messages(c.Warnings); stateDirOf(c) != old || len(warnings) != 1 ||
		!strings.Contains(warnings[0], "which buildout deletes") {
		t.Fatalf("the state is in %s, want %s; %v", stateDirOf(c), old, warnings)
	}
	if err := configtest.Open(t, c).Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(old); err != nil {
		t.Fatal(err)
	}
	c = site.load(t)
	o = configtest.Open(t, c)
	if inSync := o.Mirrors["main"].Status().Membership.InSync; stateDirOf(c) != persistent || len(inSync) != 2 || len(c.Warnings) > 0 {
		t.Errorf("the state is in %s, want %s; in sync are %v; %v", stateDirOf(c), persistent, inSync, c.Warnings)
	}
	configtest.CheckData(t, o.Storages["main"], oid, "kept")
}

// Only the operator knows which of two records belongs to the mirror.
func TestTwoRecordsAreRefused(t *testing.T) {
	t.Parallel()
	site := newBuildout(t)
	old, persistent := filepath.Join(filepath.Dir(site.conf), "main-state"), stateDirOf(site.load(t))
	for _, dir := range []string{old, persistent} {
		c := site.load(t)
		c.Storages[0].Kind.(*config.Mirror).StateDir = dir
		if err := configtest.Open(t, c).Close(); err != nil {
			t.Fatal(err)
		}
	}
	_, err := config.Load(site.conf, configtest.Env(nil))
	if err == nil || !strings.Contains(err.Error(), old) || !strings.Contains(err.Error(), persistent) || !strings.Contains(err.Error(), "state-dir") {
		t.Errorf("the error is %v", err)
	}
}

// A directory named parts does not prove a buildout. An existing record counts, even if buildout's
// own files are gone.
func TestStateDirMovesOnlyForBuildoutParts(t *testing.T) {
	t.Parallel()
	site := newBuildout(t)
	beside, persistent := filepath.Join(filepath.Dir(site.conf), "main-state"), stateDirOf(site.load(t))
	if err := os.Remove(filepath.Join(site.root, ".installed.cfg")); err != nil {
		t.Fatal(err)
	}
	if got := stateDirOf(site.load(t)); got != beside {
		t.Errorf("without buildout the state is in %s, want %s", got, beside)
	}
	c := site.load(t)
	c.Storages[0].Kind.(*config.Mirror).StateDir = persistent
	if err := configtest.Open(t, c).Close(); err != nil {
		t.Fatal(err)
	}
	if got := stateDirOf(site.load(t)); got != persistent {
		t.Errorf("the record in %s is not found; the state is in %s", persistent, got)
	}
}

// defaultMirror returns the configuration that serve uses without a file, and its mirror.
func defaultMirror(t *testing.T, dir string) (*config.Config, *config.Mirror) {
	t.Helper()
	c, err := config.Default(dir, "127.0.0.1:0", "", "")
	if err != nil {
		t.Fatal(err)
	}
	return c, c.Storages[0].Kind.(*config.Mirror)
}

func TestNewDirectoriesAreForTheirOwnerAlone(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "new", "data")
	c, _ := defaultMirror(t, dir)
	configtest.Open(t, c)
	for _, path := range []string{filepath.Dir(dir), dir, dir + "/state", dir + "/1", dir + "/2"} {
		if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o700 {
			t.Errorf("%s: %v, %v", path, info.Mode(), err)
		}
	}
}

// The directory of an unmounted disk is empty or missing. A backend that was in sync is not
// recreated in it.
func TestMissingInSyncBackendIsNotRecreated(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	c, _ := defaultMirror(t, dir)
	if err := configtest.Open(t, c).Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(filepath.Join(dir, "2"), filepath.Join(dir, "unmounted")); err != nil {
		t.Fatal(err)
	}
	c, mirror := defaultMirror(t, dir)
	mirror.AutoRecover = false // a recovery would recreate it
	o := configtest.Open(t, c)
	if status := o.Mirrors["1"].Status(); len(status.Membership.InSync) != 1 {
		t.Errorf("in sync: %v", status.Membership.InSync)
	}
	if _, err := os.Stat(filepath.Join(dir, "2")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the member's directory was made: %v", err)
	}
}
