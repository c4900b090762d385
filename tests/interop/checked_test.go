//go:build interop

package interop_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/testkit/disktest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// checkedSite is a server with two backends. It reads from the first, which is the one that gets damaged.
type checkedSite struct {
	t         *testing.T
	ctx       context.Context
	dir, file string // of the first backend
	conf      string
	server    *raid
}

func checkedFile(name, dir string) string {
	return fmt.Sprintf("<filestorage %s>\n path %s/Data.fs\n blob-dir %[2]s/blobs\n</filestorage>", name, dir)
}

// newCheckedSite configures a file backend in dir, and the section second.
func newCheckedSite(t *testing.T, dir, second string) *checkedSite {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	t.Cleanup(cancel)
	s := &checkedSite{t: t, ctx: ctx, dir: dir, file: filepath.Join(dir, "Data.fs"), conf: filepath.Join(t.TempDir(), "zeo.conf")}
	testutil.Must(t, os.WriteFile(s.conf, fmt.Appendf(nil, `<zeo>
  address %s
</zeo>
<admin>
  address %s
</admin>
<raidstorage 1>
  read-policy primary-first
  cache-size off
  state-dir %s/state
%s
%s
</raidstorage>
`, freeAddress(t), freeAddress(t), filepath.Dir(s.conf), checkedFile("first", dir), second), 0o600))
	return s
}

func (s *checkedSite) start() { s.startProgram(build(s.ctx, s.t)) }

func (s *checkedSite) startProgram(program string) {
	s.t.Helper()
	s.server = serveProgram(s.ctx, s.t, program, "-config", s.conf)
	s.await("an optimal mirror", func(m admin.Mirror) bool { return m.Condition == "optimal" })
}

func (s *checkedSite) stop() { s.server.stop(s.ctx, s.t) }

func (s *checkedSite) status() admin.Mirror {
	s.t.Helper()
	status, err := admin.Client{URL: s.server.admin}.Status(s.ctx)
	testutil.Must(s.t, err)
	return status.Mirrors[0]
}

func (s *checkedSite) await(what string, done func(admin.Mirror) bool) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.ctx, time.Minute)
	defer cancel()
	if !testutil.Poll(ctx, 50*time.Millisecond, func() bool { return done(s.status()) }) {
		s.t.Fatalf("timed out waiting for %s:\n%s", what, s.server.output())
	}
}

// awaitResync waits until damage that the first backend has found is gone.
func (s *checkedSite) awaitResync() {
	s.t.Helper()
	s.await("the resync", func(m admin.Mirror) bool {
		return m.Backends[0].Counters.ChecksumErrors > 0 && m.Condition == "optimal" && len(m.Warnings) == 0
	})
}

// python runs steps of checked.py on a directory or a server.
func (s *checkedSite) python(place string, steps ...string) {
	s.t.Helper()
	pythonOutput(s.ctx, s.t, "checked.py", append([]string{place}, steps...)...)
}

// wantRepairs checks that the first backend has had n faults, all repaired, and that nothing else has happened. Each
// attempt to read a bad sector counts as an error.
func (s *checkedSite) wantRepairs(n int64) {
	s.t.Helper()
	m := s.status()
	for _, b := range m.Backends {
		if c := b.Counters; c.ChecksumErrors < n || n == 0 && c.ChecksumErrors > 0 || c.Repairs != n || c.Faults != 0 {
			s.t.Fatalf("backend %s has the counters %+v, want %d errors and repairs:\n%s", b.Name, c, n, s.server.output())
		}
		n = 0
	}
	if m.Condition != "optimal" || len(m.Warnings) > 0 {
		s.t.Fatalf("the mirror is %s, with the warnings %v:\n%s", m.Condition, m.Warnings, s.server.output())
	}
}

// locate returns the offset of a record that "write:name" has stored, and the path of its blob.
func (s *checkedSite) locate(name string) (offset int, blob string) {
	s.t.Helper()
	text := []byte("<" + name + " 5>")
	offset = bytes.Index(read(s.t, s.file), text)
	paths, err := filepath.Glob(s.dir + "/blobs" + strings.Repeat("/0x*", 8) + "/*.blob")
	testutil.Must(s.t, err)
	for _, path := range paths {
		if offset > 0 && bytes.HasPrefix(read(s.t, path), text) {
			return offset, path
		}
	}
	s.t.Fatalf("%s lacks the record or the blob with %s", s.dir, text)
	return 0, ""
}

// remember returns a function that checks that a file has its present contents.
func (s *checkedSite) remember(path string) func() {
	want := read(s.t, path)
	return func() {
		s.t.Helper()
		if !s.t.Failed() && !bytes.Equal(read(s.t, path), want) {
			s.t.Fatalf("%s was not repaired:\n%s", path, s.server.output())
		}
	}
}

// zero clears the aligned size bytes of the log that contain offset.
func (s *checkedSite) zero(offset, size int) {
	s.t.Helper()
	f, err := os.OpenFile(s.file, os.O_WRONLY, 0)
	testutil.Must(s.t, err)
	defer f.Close()
	_, err = f.WriteAt(make([]byte, size), int64(offset/size*size))
	testutil.Must(s.t, err)
}

// wantHealing starts the server, which must adopt the data without an alarm. It then zeroes size bytes at a
// record of "write:name" and cuts its blob, which a client must not notice.
func (s *checkedSite) wantHealing(name string, size int) {
	s.t.Helper()
	s.start()
	s.server.expect(s.ctx, s.t, 0, "identical", "verify", "-blobs")
	s.wantRepairs(0)

	offset, blob := s.locate(name)
	defer s.remember(s.file)()
	defer s.remember(blob)()
	s.zero(offset, size)
	testutil.Must(s.t, os.Chmod(blob, 0o600))
	testutil.Must(s.t, os.Truncate(blob, 100))

	s.python(s.server.zeo, "read:"+name)
	s.wantRepairs(2)
	s.stop()
}

func TestDataThatPythonWritesBetweenRunsHeals(t *testing.T) {
	t.Parallel()
	second := t.TempDir()
	s := newCheckedSite(t, t.TempDir(), checkedFile("second", second))
	s.start()
	s.python(s.server.zeo, "write:ours")
	s.stop()

	s.python(s.dir, "write:appended")
	s.wantHealing("appended", 4096)

	s.python(second, "pack")
	s.python(s.dir, "pack", "write:longer", "write:than before")
	s.wantHealing("ours", 1)

	// Python's pack has kept the outdated checksums of our transactions. No other copy can supply those
	// bytes, so the loss of a whole block takes a resync.
	s.start()
	offset, _ := s.locate("ours")
	s.zero(offset, 4096)
	s.python(s.server.zeo, "read:ours")
	s.awaitResync()
	s.stop()
	s.python(s.dir, "read:ours", "read:longer")
}

func TestFileHealsFromAPythonServer(t *testing.T) {
	t.Parallel()
	python := newRunzeo(t, t.TempDir())
	s := newCheckedSite(t, t.TempDir(), fmt.Sprintf("<zeoclient second>\n server %s\n</zeoclient>", python.address))
	s.python(python.dir, "write:packed", "pack", "write:later")
	testutil.Must(t, os.CopyFS(s.dir, os.DirFS(python.dir)))
	python.start(s.ctx, t)
	s.wantHealing("packed", 4096)
	s.wantHealing("later", 4096)
}

// newBadSectorSite returns a running site with data. Read errors come from the device below ext4, so the
// kernel's read-ahead and partial writes meet them too.
func newBadSectorSite(t *testing.T) (*checkedSite, *disktest.Disk) {
	disk := disktest.NewSlow(t, 512<<20)
	s := newCheckedSite(t, disk.Dir, checkedFile("second", t.TempDir()))
	s.start()
	s.python(s.server.zeo, "write:ours")
	return s, disk
}

func TestBadSectorsAreRewritten(t *testing.T) {
	t.Parallel()
	s, disk := newBadSectorSite(t)
	offset, blob := s.locate("ours")
	for _, stopped := range []bool{false, true} {
		if stopped {
			s.stop()
		}
		wantSameLog, wantSameBlob := s.remember(s.file), s.remember(blob)
		disk.BreakSector(s.file, int64(offset))
		disk.BreakSector(blob, 5000)
		if stopped {
			s.start()
		}
		s.python(s.server.zeo, "read:ours")
		s.wantRepairs(2)
		disk.Evict()
		wantSameLog()
		wantSameBlob()
	}
}

// The kernel must read a block to overwrite a part of it, so the last block needs a repair of its own.
func TestBadSectorsAtTheEndOfTheLogCostNoResync(t *testing.T) {
	t.Parallel()
	for _, state := range []string{"running", "stopped"} {
		t.Run(state, func(t *testing.T) {
			s, disk := newBadSectorSite(t)
			if state == "stopped" {
				s.stop()
			}
			disk.BreakSector(s.file, int64(len(read(t, s.file))-8))
			if state == "stopped" {
				s.start()
			}
			s.python(s.server.zeo, "read:ours", "write:more")
			s.wantRepairs(1)
			s.stop()
			disk.Evict()
			s.python(s.dir, "read:ours", "read:more")
		})
	}
}
