//go:build interop

package interop_test

import (
	"bufio"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// startResult is what a start does with files that an offline tool has treated.
type startResult int

const (
	bothServe startResult = iota
	firstStaysOut
	startRefused // until the operator forces the first backend
)

func TestOfflineTools(t *testing.T) {
	t.Parallel()
	python := os.Getenv("RAIDSTORAGE_TOOLS")
	if python == "" {
		t.Fatal("set RAIDSTORAGE_TOOLS to a Python with .ci/requirements-tools.txt installed")
	}
	for _, c := range []struct {
		tools    string // of offline.py
		one, all startResult
	}{
		{"fsrecover", bothServe, bothServe},
		{"lose fsrecover", firstStaysOut, bothServe},
		{"salvage", bothServe, bothServe},
		{"lose salvage", firstStaysOut, bothServe},
		{"lose fsrecover pack", firstStaysOut, bothServe},
		{"pack", bothServe, bothServe},
		{"zodbupdate", bothServe, startRefused},
		{"zodbupdate pack", bothServe, startRefused},
		{"zodbconvert", bothServe, bothServe},
		{"compress", firstStaysOut, startRefused},
		{"repozo", bothServe, bothServe},
		{"cp", bothServe, bothServe},
		{"rsync", bothServe, bothServe},
	} {
		t.Run(c.tools+" on one", func(t *testing.T) { testOfflineTools(t, python, c.tools, 1, c.one) })
		t.Run(c.tools+" on all", func(t *testing.T) { testOfflineTools(t, python, c.tools, 2, c.all) })
	}
}

func testOfflineTools(t *testing.T, python, tools string, treated int, want startResult) {
	t.Parallel()
	root := t.TempDir()
	dirs := []string{filepath.Join(root, "first"), filepath.Join(root, "second")}
	for _, dir := range dirs {
		testutil.Must(t, os.Mkdir(dir, 0o700))
	}
	s := newCheckedSite(t, dirs[0], checkedFile("second", dirs[1]))
	s.start()
	s.python(s.server.zeo, "write:site")
	s.stop()
	for _, dir := range dirs[:treated] {
		cmd := command(s.ctx, python, append([]string{"testdata/offline.py", dir}, strings.Fields(tools)...)...)
		cmd.Env = append(os.Environ(), "ZEORAID="+s.server.program)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", tools, err, out)
		}
	}

	objects := s.reachableIn(dirs[0])
	switch want {
	case bothServe:
		s.start()
	case firstStaysOut:
		objects = s.reachableIn(dirs[1])
		s.server = serve(s.ctx, t, "-config", s.conf)
		s.wantObjects(objects, dirs[1])
		s.await("the advice", func(m admin.Mirror) bool { return strings.Contains(m.Backends[0].Hint, "-rollback") })
		s.server.expect(s.ctx, t, 0, "in sync", "recover", "-rollback", "-wait", "first")
	case startRefused:
		s.wantRefusedStart()
		s.server = serve(s.ctx, t, "-config", s.conf, "-force", "first")
		s.await("an optimal mirror", func(m admin.Mirror) bool { return m.Condition == "optimal" })
	}
	s.wantObjects(objects, dirs...)
	for range 2 {
		s.server.expect(s.ctx, t, 0, "pack", "pack", "-days", "0")
	}
	s.wantObjects(objects, dirs...)
	s.server.expect(s.ctx, t, 0, "identical", "verify", "-blobs")
	if isPlainAndComplete := treated == 1 || !strings.Contains(tools, "lose") && tools != "compress"; isPlainAndComplete {
		s.python(s.server.zeo, "read:site")
	}
}

func (s *checkedSite) wantRefusedStart() {
	s.t.Helper()
	p := start(s.t, command(s.ctx, s.server.program, "serve", "-config", s.conf))
	if isReady := bufio.NewScanner(p.stdout).Scan(); isReady {
		s.t.Fatalf("the server has started:\n%s", p.output())
	}
	if !testutil.Poll(s.ctx, 50*time.Millisecond, func() bool { return strings.Contains(p.output(), "first") }) {
		s.t.Fatalf("the refusal names no backend:\n%s", p.output())
	}
}

// wantObjects checks what a client and the files in dirs can reach.
func (s *checkedSite) wantObjects(want map[storage.OID]string, dirs ...string) {
	s.t.Helper()
	client, err := zeoclient.Open(s.ctx, zeoclient.Options{Addresses: []string{s.server.zeo}})
	testutil.Must(s.t, err)
	if got := s.reachable(client); !maps.Equal(got, want) {
		s.t.Fatalf("a client reads other data, in %d of %d objects:\n%s", len(got), len(want), s.server.output())
	}
	for _, dir := range dirs {
		if got := s.reachableIn(dir); !maps.Equal(got, want) {
			s.t.Fatalf("%s has other data, in %d of %d objects:\n%s", dir, len(got), len(want), s.server.output())
		}
	}
}

func (s *checkedSite) reachableIn(dir string) map[storage.OID]string {
	s.t.Helper()
	file, err := filestorage.Open(s.ctx, filepath.Join(dir, "Data.fs"), filestorage.Options{ReadOnly: true})
	testutil.Must(s.t, err)
	return s.reachable(file)
}

// reachable returns the data of the objects that the root of db leads to, and closes db.
func (s *checkedSite) reachable(db storage.Storage) map[storage.OID]string {
	s.t.Helper()
	defer db.Close()
	var scanner pickleref.Scanner
	objects := make(map[storage.OID]string)
	for todo := []storage.OID{0}; len(todo) > 0; todo = todo[1:] { // the objects form a tree
		rev, err := db.LoadBefore(s.ctx, todo[0], storage.MaxTID)
		testutil.Must(s.t, err)
		objects[todo[0]] = string(rev.Data)
		todo, err = scanner.StrictReferences(todo, rev.Data)
		testutil.Must(s.t, err)
	}
	return objects
}
