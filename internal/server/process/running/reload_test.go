package running_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// reloadFile returns a configuration with the given backends and keys in its mirror, followed by
// more.
func reloadFile(dir, mirror, more string) string {
	text := "<zeo>\n address 127.0.0.1:0\n</zeo>\n<raidstorage main>\n state-dir " + filepath.Join(dir, "state") + "\n"
	for line := range strings.SplitSeq(mirror, ";") {
		line = strings.TrimSpace(line)
		if n, ok := strings.CutPrefix(line, "file "); ok {
			line = fmt.Sprintf("<filestorage %s>\n path %s\n</filestorage>", n[:1], filepath.Join(dir, strings.TrimSpace(n[1:])+".fs"))
		}
		if n, ok := strings.CutPrefix(line, "role "); ok { // applies to backend 2, whose file is b
			line = fmt.Sprintf("<filestorage 2>\n path %s\n role %s\n</filestorage>", filepath.Join(dir, "b.fs"), strings.ReplaceAll(n[2:], " bandwidth", "\n bandwidth"))
		}
		text += line + "\n"
	}
	return text + "</raidstorage>\n" + more
}

func TestDiffListsReloadableAndFixedChanges(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	old := "file 1 a; file 2 b"
	for what, test := range map[string]struct {
		mirror, more string
		changes      []string
		fixed        string
	}{
		"nothing":            {mirror: old},
		"added":              {mirror: old + "; file 3 c", changes: []string{"add backend 3: file DIR/c.fs"}},
		"removed":            {mirror: "file 2 b", changes: []string{"remove backend 1: file DIR/a.fs"}},
		"replaced":           {mirror: "file 1 c; file 2 b", changes: []string{"replace backend 1: file DIR/c.fs instead of file DIR/a.fs"}},
		"order":              {mirror: "file 2 b; file 1 a", changes: []string{"order of backends"}},
		"quorum":             {mirror: old + "; write-quorum 2", changes: []string{"write-quorum: 2 instead of the default"}},
		"policy":             {mirror: old + "; read-policy primary-first", changes: []string{"read-policy: primary first instead of round robin"}},
		"timeouts":           {mirror: old + "; vote-timeout 5s", changes: []string{"vote-timeout: 5s instead of the default"}},
		"pack-timeout":       {mirror: old + "; pack-timeout 2h", changes: []string{"pack-timeout: 2h0m0s instead of the default"}},
		"pack-compare-rate":  {mirror: old + "; pack-compare-rate 1MB", fixed: "storage main: changing pack-compare-rate requires a restart"},
		"role":               {mirror: "file 1 a; role 2 async", changes: []string{"role of backend 2: async instead of full"}},
		"bandwidth":          {mirror: "file 1 a; role 2 async bandwidth 10KB", changes: []string{"role of backend 2: async instead of full", "bandwidth of backend 2: 10240 instead of 0 bytes per second (0 is unlimited)"}},
		"auto-recover":       {mirror: old + "; auto-recover false", fixed: "storage main: changing auto-recover requires a restart"},
		"catch-up-ratio":     {mirror: old + "; catch-up-ratio off", fixed: "storage main: changing catch-up-ratio requires a restart"},
		"scrub-interval":     {mirror: old + "; scrub-interval 1d", fixed: "storage main: changing scrub-interval requires a restart"},
		"scrub-repair":       {mirror: old + "; scrub-repair on", fixed: "storage main: changing scrub-repair requires a restart"},
		"scrub-rate":         {mirror: old + "; scrub-rate 1MB", fixed: "storage main: changing scrub-rate requires a restart"},
		"on-event":           {mirror: old + "; on-event /bin/sh", changes: []string{"on-event: /bin/sh instead of none"}},
		"free-space-warning": {mirror: old + "; free-space-warning off", changes: []string{"free-space-warning: off instead of the default"}},
		"spare-after":        {mirror: old + "; spare-after 1h", fixed: "storage main: changing spare-after requires a restart"},
		"catch-up-max-delay": {mirror: old + "; catch-up-max-delay 1", fixed: "storage main: changing catch-up-max-delay requires a restart"},
		"storage":            {mirror: old, more: "<mappingstorage other/>\n", fixed: "storage other: adding a storage requires a restart"},
		"log":                {mirror: old, more: "<eventlog>\n level debug\n</eventlog>\n", fixed: "eventlog: changes require a restart"},
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			d := config.Diff(configtest.Load(t, reloadFile(dir, old, ""), nil),
				configtest.Load(t, reloadFile(dir, test.mirror, test.more), nil))
			for i := range d.Changes {
				d.Changes[i] = strings.ReplaceAll(d.Changes[i], dir, "DIR")
			}
			if !slices.Equal(d.Changes, test.changes) || strings.Join(d.Fixed, "; ") != test.fixed {
				t.Errorf("Diff reports the changes %q and the fixed settings %q", d.Changes, d.Fixed)
			}
			if configtest.IsEmpty(d) != (test.changes == nil && test.fixed == "") {
				t.Errorf("Empty is %v", configtest.IsEmpty(d))
			}
		})
	}
}

func TestReloadIsAllOrNothing(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	old := configtest.Load(t, reloadFile(dir, "file 1 a; file 2 b", ""), nil)
	o := configtest.Open(t, old)
	m := o.Mirrors["main"]
	backends := func(want ...string) {
		t.Helper()
		var got []string
		for _, b := range m.Status().Backends {
			got = append(got, b.Name)
		}
		if !slices.Equal(got, want) {
			t.Errorf("members are %v, want %v", got, want)
		}
	}
	invalid := configtest.Load(t, reloadFile(dir, "file 1 a; file 2 b; file 3 c", "<mappingstorage other/>\n"), nil)
	if _, err := o.Reload(t.Context(), old, invalid, nil, false); !isInvalid(err) || !strings.Contains(err.Error(), "storage other") {
		t.Errorf("Reload returned %v, want an InvalidError that names the storage", err)
	}
	few := configtest.Load(t, reloadFile(dir, "file 3 c; file 4 d", ""), nil)
	var unavailable *raidstorage.UnavailableError
	if _, err := o.Reload(t.Context(), old, few, nil, false); !errors.As(err, &unavailable) {
		t.Errorf("Reload returned %v, want an UnavailableError", err)
	}
	backends("1", "2")
	more := configtest.Load(t, reloadFile(dir, "file 1 a; file 2 b; file 3 c; write-quorum 2", ""), nil)
	if d, err := o.Reload(t.Context(), old, more, nil, true); err != nil || len(d.Changes) != 2 {
		t.Errorf("the dry run returned %q, %v; want two changes", d.Changes, err)
	}
	backends("1", "2")
	if _, err := o.Reload(t.Context(), old, more, nil, false); err != nil {
		t.Fatal(err)
	}
	backends("1", "2", "3")
	if err := m.Recover(t.Context(), "3"); err != nil {
		t.Fatal(err)
	}
	fewer := configtest.Load(t, reloadFile(dir, "file 3 c; file 2 b; write-quorum 2", ""), nil)
	if _, err := o.Reload(t.Context(), more, fewer, nil, false); err != nil {
		t.Fatal(err)
	}
	backends("3", "2")
	if s := m.Status(); s.WriteQuorum != 2 || s.Condition != raidstorage.Optimal {
		t.Errorf("write quorum is %d, the mirror %v: %s", s.WriteQuorum, s.Condition, s.Reason)
	}
}

// Changing a role in the file does not replace the backend.
func TestReloadOfARole(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	old := configtest.Load(t, reloadFile(dir, "file 1 a; file 2 b", ""), nil)
	o := configtest.Open(t, old)
	m := o.Mirrors["main"]
	follows := configtest.Load(t, reloadFile(dir, "file 1 a; role 2 async bandwidth 1MB", ""), nil)
	d, err := o.Reload(t.Context(), old, follows, nil, false)
	if err != nil || len(d.Changes) != 2 {
		t.Fatalf("Reload returned %q, %v; want two changes", d.Changes, err)
	}
	if b := m.Status().Backends[1]; b.Role != raidstorage.RoleAsync || b.Configured != raidstorage.RoleAsync {
		t.Errorf("the backend has the role %v after the reload, want async as its current and configured role", b.Role)
	}
	if r := m.Status().Membership; len(r.New) > 0 || !slices.Equal(r.InSync, []string{"1"}) {
		t.Errorf("the record is %+v", r)
	}
	if c := m.Settings(); c.Backends[1].Bandwidth != 1<<20 {
		t.Errorf("the bandwidth is %d", c.Backends[1].Bandwidth)
	}
	if _, err := o.Reload(t.Context(), follows, old, nil, false); err != nil {
		t.Fatal(err)
	}
	if err := m.Recover(t.Context(), "2"); err != nil {
		t.Fatal(err)
	}
	if s := m.Status(); s.Condition != raidstorage.Optimal || len(s.Membership.InSync) != 2 {
		t.Errorf("the mirror is %v, in sync %v", s.Condition, s.Membership.InSync)
	}
}

func isInvalid(err error) bool {
	_, ok := errors.AsType[*raidstorage.InvalidError](err)
	return ok
}

// Changes to one mirror are not hidden by any changes to another.
func TestDiffReportsTheChangesOfEachMirror(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	both := func(first, second string) *config.Config {
		other := reloadFile(dir, second, "")
		other = strings.ReplaceAll(other[strings.Index(other, "<raidstorage"):], "raidstorage main", "raidstorage other")
		other = strings.ReplaceAll(other, "/state", "/state2")
		return configtest.Load(t, reloadFile(dir, first, other), nil)
	}
	old := both("file 1 a; file 2 b", "file 1 d; file 2 e")
	for _, second := range []string{"file 2 e; file 1 d", "file 1 d; file 2 e; write-quorum 2"} {
		d := config.Diff(old, both("file 1 a; file 2 b; file 3 c", second))
		if d.Mirror != "main" || len(d.Changes) != 1 || !strings.Contains(d.Changes[0], "add backend 3") || len(d.Fixed) != 1 {
			t.Errorf("%s: Diff reports mirror %q, changes %q, fixed %q", second, d.Mirror, d.Changes, d.Fixed)
		}
	}
}

// Moved lines, comments and other spellings of a path are not changes.
func TestDiffIgnoresMovedLinesAndComments(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	text := reloadFile(dir, "file 1 a; file 2 b", "<eventlog>\n level info\n</eventlog>\n")
	client := "<zeoclient 3>\n server 127.0.0.1:9999\n</zeoclient>\n</raidstorage>"
	text = strings.Replace(text, "</raidstorage>", client, 1)
	d := config.Diff(configtest.Load(t, text, nil), configtest.Load(t, "# edited\n\n"+strings.ReplaceAll(text, "\n", "\n# x\n"), nil))
	if !configtest.IsEmpty(d) {
		t.Errorf("Diff reports changes %q, fixed %q; want none", d.Changes, d.Fixed)
	}
}

// Another spelling of a path names the same files, so no backend is replaced for it.
func TestDiffIgnoresEquivalentPaths(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	text := reloadFile(dir, "file 1 a; file 2 b; temp-dir "+dir+"/temp", "")
	text = strings.Replace(text, "</filestorage>", " blob-dir "+dir+"/blobs\n</filestorage>", 1)
	other := strings.NewReplacer("/a.fs", "//a.fs", "/b.fs", "/./b.fs", "/blobs", "/blobs/", "/state", "/state/", "/temp", "/temp/").Replace(text)
	if d := config.Diff(configtest.Load(t, text, nil), configtest.Load(t, other, nil)); !configtest.IsEmpty(d) {
		t.Errorf("Diff reports changes %q, fixed %q; want none", d.Changes, d.Fixed)
	}
}

// A database may move together with its state. A backend that moves alone is not trusted.
func TestADatabaseMayMoveWithItsState(t *testing.T) {
	t.Parallel()
	for _, what := range []string{"all", "exchanged", "other blobs"} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			from := filepath.Join(t.TempDir(), "from")
			if err := os.Mkdir(from, 0o755); err != nil {
				t.Fatal(err)
			}
			cfg := configtest.Load(t, reloadFile(from, "file 1 a; file 2 b", ""), nil)
			o, err := running.Open(t.Context(), cfg, nil)
			if err != nil {
				t.Fatal(err)
			}
			if err := errors.Join(o.Mirrors["main"].Disable(t.Context(), "2", "x"), o.Close()); err != nil {
				t.Fatal(err)
			}
			to := from + " moved"
			if err := os.Rename(from, to); err != nil {
				t.Fatal(err)
			}
			if what == "all" {
				configtest.Open(t, configtest.Load(t, reloadFile(to, "file 1 a; file 2 b", ""), nil))
				return
			}
			after := reloadFile(to, "file 1 b; file 2 a", "")
			if what == "other blobs" {
				after = reloadFile(to, "file 1 a; file 2 b", "")
				for _, name := range []string{"a", "b"} {
					path := "path " + to + "/" + name + ".fs\n"
					after = strings.Replace(after, path, path+" blob-dir "+to+"/"+name+"-blobs\n", 1)
					blob := filepath.Join(to, name+"-blobs", "0x01", "0x01.blob")
					if err := errors.Join(os.MkdirAll(filepath.Dir(blob), 0o700), os.WriteFile(blob, nil, 0o600)); err != nil {
						t.Fatal(err)
					}
				}
			}
			o, err = running.Open(t.Context(), configtest.Load(t, after, nil), nil)
			if err == nil {
				o.Close()
			}
			if _, ok := errors.AsType[*raidstorage.StartError](err); !ok {
				t.Errorf("Open returned %v, want a StartError", err)
			}
		})
	}
}

// A backend that gets another blob directory keeps its file. The file cannot be opened twice, so
// the old storage is closed first.
func TestReloadChangesTheBlobDirOfAnOpenBackend(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file := func(blobs string) string {
		backends := ""
		for _, m := range []string{"1", "2"} {
			backends += fmt.Sprintf("<filestorage %s>\n path %s/%[1]s.fs\n blob-dir %[2]s/%[1]s%[3]s\n</filestorage>\n", m, dir, blobs)
			blobs = "" // only the first backend's directory changes
		}
		return "<zeo>\n address 1\n</zeo>\n<raidstorage main>\n state-dir " + dir + "/state\n" + backends + "</raidstorage>\n"
	}
	old, moved := configtest.Load(t, file(""), nil), configtest.Load(t, file("moved"), nil)
	o := configtest.Open(t, old)
	m := o.Mirrors["main"]
	oid := configtest.Commit(t, m, "kept")
	if _, err := o.Reload(t.Context(), old, moved, nil, false); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := m.Recover(ctx, "1"); err != nil {
		t.Fatal(err)
	}
	if s := m.Status(); s.Condition != raidstorage.Optimal {
		t.Errorf("the mirror is %v: %s", s.Condition, s.Reason)
	}
	if _, err := os.Stat(dir + "/1moved"); err != nil {
		t.Errorf("the old storage is still in use: %v", err)
	}
	configtest.CheckData(t, m, oid, "kept")
}

// A new event program needs no restart, and is notified of existing problems.
func TestReloadOfTheEventProgram(t *testing.T) {
	t.Setenv("PATH", testutil.Path())             // for the program false
	synctest.Test(t, testReloadOfTheEventProgram) // an alert is sent after 10 s
}

func testReloadOfTheEventProgram(t *testing.T) {
	file := func(more string) string {
		return "<zeo>\n address 1\n</zeo>\n<raidstorage main>\n state-dir " + t.TempDir() + "\n <mappingstorage a/>\n <mappingstorage b/>\n" + more + "</raidstorage>\n"
	}
	old := configtest.Load(t, file(""), nil)
	told := configtest.Load(t, file(" on-event false\n"), nil)
	told.Storages[0].Kind.(*config.Mirror).StateDir = old.Storages[0].Kind.(*config.Mirror).StateDir
	r, w := io.Pipe()
	o, err := running.Open(t.Context(), old, slog.New(slog.NewTextHandler(w, nil)))
	if err != nil {
		t.Fatal(err)
	}
	defer o.Close()
	defer r.Close() // the log is no longer read
	if err := o.Mirrors["main"].Disable(t.Context(), "b", "a test"); err != nil {
		t.Fatal(err)
	}
	if _, err := o.Reload(t.Context(), old, told, nil, false); err != nil {
		t.Fatal(err)
	}
	for lines := bufio.NewScanner(r); lines.Scan(); {
		if strings.Contains(lines.Text(), "on-event program failed") {
			if !strings.Contains(lines.Text(), "event=member-disabled backend=b") {
				t.Error(lines.Text())
			}
			return
		}
	}
	t.Error("the program was not called")
}
