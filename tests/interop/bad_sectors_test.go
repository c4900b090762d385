//go:build interop

package interop_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/testkit/disktest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// sector is a place that the device cannot read.
type sector struct {
	path   string
	offset int64
	// lost means that only the page cache can have a copy, and kept that no repair is tried. A warning then suffices.
	lost, kept bool
}

// newSectorSite returns a running site whose first backend and state directory are in a new directory of disk.
func newSectorSite(t *testing.T, disk *disktest.Disk) (s *checkedSite, stateDir string) {
	dir, err := os.MkdirTemp(disk.Dir, "site")
	testutil.Must(t, err)
	s = newCheckedSite(t, dir, checkedFile("second", t.TempDir()))
	stateDir = filepath.Join(dir, "state")
	testutil.Must(t,
		os.WriteFile(s.conf, []byte(strings.Replace(string(read(t, s.conf)), filepath.Dir(s.conf)+"/state", stateDir, 1)), 0o600))
	s.start()
	s.python(s.server.zeo, "write:ours")
	return s, stateDir
}

// firstData returns the first sector of a file that is not all zeros.
func firstData(t *testing.T, path string) sector {
	return sector{path: path, offset: int64(slices.IndexFunc(read(t, path), func(b byte) bool { return b != 0 }))}
}

// backendFiles returns a sector of each auxiliary file that a backend needs.
func (s *checkedSite) backendFiles() (all []sector) {
	for _, name := range []string{"Data.fs.index", "Data.fs.sums", "Data.fs.blobsums", "Data.fs.lock", "blobs/.raidstorage-id", "blobs/.layout"} {
		all = append(all, firstData(s.t, filepath.Join(s.dir, name)))
	}
	return all
}

// stateFiles returns a sector of every file in a state directory, so that no new kind is overlooked.
func stateFiles(t *testing.T, dir string) (all []sector) {
	entries, err := os.ReadDir(dir)
	testutil.Must(t, err)
	for _, e := range entries {
		if path := filepath.Join(dir, e.Name()); e.Type().IsRegular() && len(read(t, path)) > 0 {
			all = append(all, sector{path: path, lost: e.Name() == "server.json" || e.Name() == "growth.log"})
		}
	}
	return all
}

// wantScrubToFind breaks the sectors, which must bring a scrub forward unless one is due, and checks the result of that.
func (s *checkedSite) wantScrubToFind(disk *disktest.Disk, cached bool, sectors func() []sector) {
	t, before := s.t, s.status()
	testutil.Must(t, s.server.Signal(syscall.SIGSTOP)) // so that the scrub begins after the last
	broken := sectors()
	for _, x := range broken {
		disk.BreakSectorBelow(x.path, x.offset, cached)
		if !disk.HasBadSector(x.path) {
			t.Errorf("%s is still readable", x.path)
		}
	}
	testutil.Must(t, s.server.Signal(syscall.SIGCONT))
	s.await("a scrub", func(m admin.Mirror) bool { return m.Scrub != nil && m.Scrub.Runs > 0 })

	after := s.status()
	// The warning names the first place and counts the others, which the scrub's report lists.
	warned := slices.ContainsFunc(after.Warnings, func(w raidstorage.Warning) bool {
		return w.Kind == raidstorage.WarningDamage && strings.Contains(w.Message, s.dir)
	})
	for _, x := range broken {
		named := warned && slices.ContainsFunc(after.Scrub.Last.Listed, func(f admin.Finding) bool {
			return !f.Repaired && (strings.Contains(f.Detail, x.path+" ") || strings.Contains(f.Detail, x.path+":"))
		})
		switch mayStay := x.kept || x.lost && !cached; {
		case !disk.HasBadSector(x.path):
		case !mayStay:
			t.Errorf("%s was not rewritten (sector at %d)", x.path, x.offset)
		case !named:
			t.Errorf("no warning names %s", x.path)
		}
	}
	logIsBad := disk.HasBadSector(s.file) // a load from that sector then fails the backend, whose resync is the only repair
	if s.python(s.server.zeo, "read:ours", "write:more", "read:more"); !logIsBad {
		after.Backends = s.status().Backends
	}
	for i, b := range after.Backends {
		if b.Counters.Faults != before.Backends[i].Counters.Faults || b.State != before.Backends[i].State {
			t.Errorf("backend %s has left service", b.Name)
		}
	}
	if t.Failed() {
		t.Logf("warnings: %v\nfindings: %+v\n%s", after.Warnings, after.Scrub.Last.Listed, s.server.output())
	}
}

func TestBadSectorsInEveryKindOfFile(t *testing.T) {
	t.Parallel()
	disk := disktest.NewSlow(t, 512<<20)
	for _, cached := range []bool{true, false} {
		t.Run(fmt.Sprint("with sums, cached=", cached), func(t *testing.T) {
			t.Parallel()
			s, stateDir := newSectorSite(t, disk)
			s.server.expect(s.ctx, t, 0, "", "pack", "-days", "0")
			s.stop() // which saves the index and the checkpoint
			testutil.Must(t, os.WriteFile(s.file+".damaged0", []byte("what a repair has replaced"), 0o600))
			testutil.Must(t, os.WriteFile(s.file+".tr0", read(t, s.file), 0o600))
			s.start()
			middle, blob := s.locate("ours")
			s.wantScrubToFind(disk, cached, func() []sector {
				return slices.Concat(s.backendFiles(), stateFiles(t, stateDir), []sector{
					{path: s.file + ".old", kept: true}, {path: s.file + ".damaged0", kept: true}, {path: s.file + ".tr0", kept: true},
					{path: blob, offset: 5000}, {path: s.file, offset: int64(middle)},
				})
			})
			s.await("sums for all blobs", func(m admin.Mirror) bool {
				return m.Backends[0].CheckedBlobs != nil && *m.Backends[0].CheckedBlobs == 1
			})
		})
		t.Run(fmt.Sprint("ends of the log, cached=", cached), func(t *testing.T) {
			t.Parallel()
			s, _ := newSectorSite(t, disk)
			size := int64(len(read(t, s.file)))
			s.wantScrubToFind(disk, cached, func() []sector { return []sector{{path: s.file, offset: size - 8}, {path: s.file}} })
		})
		for _, place := range []string{"middle", "first block"} { // the latter hides what follows it in a short log
			t.Run(fmt.Sprint(place, " without sums, cached=", cached), func(t *testing.T) {
				t.Parallel()
				s, _ := newSectorSite(t, disk)
				s.stop()
				middle, blob := s.locate("ours")
				blobs, err := filepath.Glob(filepath.Dir(filepath.Dir(blob)) + "/*/*.blob")
				testutil.Must(t, errors.Join(err, os.Remove(s.file+".sums"), os.Remove(s.file+".blobsums")))
				s.start()
				s.wantScrubToFind(disk, cached, func() []sector {
					if place != "middle" {
						return []sector{{path: s.file, lost: true}}
					}
					return []sector{{path: blobs[len(blobs)-1], offset: 5000, lost: true}, {path: s.file, offset: int64(middle), lost: true}}
				})
			})
		}
	}
}

func TestBadSectorsInAuxiliaryFilesPreventNoStart(t *testing.T) {
	t.Parallel()
	disk := disktest.NewSlow(t, 512<<20)
	s, stateDir := newSectorSite(t, disk)
	s.stop()
	for _, x := range append(s.backendFiles(), stateFiles(t, stateDir)...) {
		// Without these two, a start could choose an outdated backend, or reuse ids.
		if name := filepath.Base(x.path); name != "membership.json" && name != "marks.json" {
			disk.BreakSectorBelow(x.path, x.offset, false)
		}
	}
	s.start()
	s.python(s.server.zeo, "read:ours", "write:more")
	record := filepath.Join(stateDir, "membership.json")
	disk.BreakSectorBelow(record, 0, false)
	s.server.expect(s.ctx, t, 0, "", "disable", "second") // a running server has a copy of the record
	s.stop()
	s.python(s.dir, "read:ours", "read:more")

	disk.BreakSectorBelow(record, 0, false)
	if out, failure, status := output(t, s.dir, build(s.ctx, t), "serve", "-config", s.conf); status == 0 || !strings.Contains(out+failure, "mv "+record) {
		t.Errorf("a start without the membership record has the status %d, and lacks the remedy:\n%s%s", status, out, failure)
	}
}

// The health check must not take a disk that has failed for one with bad sectors.
func TestBadSectorsEverywhereFailAnIdleBackend(t *testing.T) {
	t.Parallel()
	s, disk := newBadSectorSite(t)
	disk.Fail()
	s.await("the failure", func(m admin.Mirror) bool { return m.Backends[0].State == raidstorage.StateFailed.String() })
	if m := s.status(); m.Backends[0].Counters.Faults == 0 || m.Backends[1].State != raidstorage.StateInSync.String() {
		t.Errorf("the backends are %+v", m.Backends)
	}
	s.python(s.server.zeo, "read:ours")
}

func TestBadSectorsInAnArchiveAreNamedAndReplaced(t *testing.T) {
	t.Parallel()
	disk := disktest.NewSlow(t, 512<<20)
	dir := filepath.Join(disk.Dir, "archive")
	s := newCheckedSite(t, t.TempDir(), checkedFile("second", t.TempDir())+"\n<backup safe>\n url "+dir+"\n interval 100ms\n</backup>")
	backup := func(args ...string) (string, int) {
		out, failure, status := output(t, s.dir, build(s.ctx, t), append([]string{"backup"}, args...)...)
		return out + failure, status
	}
	find := func(pattern string) []string {
		paths, err := filepath.Glob(filepath.Join(dir, pattern))
		testutil.Must(t, err)
		return paths
	}
	backup("init", dir)
	s.python(s.dir, "write:ours")
	s.start()
	s.await("a verified backup", func(admin.Mirror) bool { return len(find("base/*/verified-*")) > 0 })
	s.stop()

	header, blob, segment := filepath.Join(dir, "archive.json"), find("blobs/*/*")[0], find("base/*/*.tar.zst")[0]
	wantNamed := func(paths ...string) {
		t.Helper()
		out, status := backup("verify", dir)
		for _, path := range paths {
			if status == 0 || !strings.Contains(out, strings.TrimPrefix(path, dir+"/")+" is damaged") {
				t.Errorf("backup verify has the status %d, and does not name %s:\n%s", status, path, out)
			}
		}
	}
	disk.BreakSectorBelow(header, 0, true)
	disk.BreakSectorBelow(blob, 0, true)
	wantNamed(header, blob)

	for _, result := range append(find("base/*/verified-*"), find("base/*/failed-*")...) { // the server's verification is then due
		testutil.Must(t, os.Remove(result))
	}
	s.start()
	s.await("the next verification", func(admin.Mirror) bool { return len(find("base/*/verified-*")) > 0 })
	s.stop()
	if disk.HasBadSector(header) || disk.HasBadSector(blob) {
		t.Errorf("the server has not replaced the header and the blob:\n%s", s.server.output())
	}

	disk.BreakSectorBelow(segment, 0, false)
	wantNamed(segment)
}
