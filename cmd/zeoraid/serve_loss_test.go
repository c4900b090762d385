//go:build long || interop

package main

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/zeoraid/raidstorage/archive"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

var twoMirrors = []string{"main", "catalog"}

// twoDatabases is a server with the mirrors main and catalog. Each has the backends a and b, and an archive.
type twoDatabases struct {
	t             *testing.T
	dir, archives string
}

// newTwoDatabases returns a stopped server whose mirrors have archived a few commits.
func newTwoDatabases(t *testing.T) *twoDatabases {
	d := &twoDatabases{t: t, dir: t.TempDir(), archives: t.TempDir()}
	for _, mirror := range twoMirrors {
		expectOutput(t, exitClean, "created", "backup", "init", d.archives+"/"+mirror)
	}
	d.install()
	s, stop := serveMachine(t, d.dir)
	for _, mirror := range twoMirrors {
		commitTo(t, s.zeo, mirror, 0)
		commitTo(t, s.zeo, mirror, 1)
		a, err := archive.Open(t.Context(), archive.Dir(d.archives+"/"+mirror), archive.Options{})
		testutil.Must(t, err)
		awaitCondition(t, "the first base", func() bool { // a stop does not wait for it
			_, err := a.Resolve(t.Context(), archive.Target{})
			return err == nil
		})
	}
	stop() // it completes the archives
	return d
}

// install creates the configuration and empty disks.
func (d *twoDatabases) install() {
	text := "<zeo>\naddress 127.0.0.1:0\n</zeo>\n"
	for _, mirror := range twoMirrors {
		text += fmt.Sprintf("<raidstorage %s>\nstate-dir %s/%[1]s-state\n<backup offsite>\nurl %[3]s/%[1]s\n%[4]s\n</backup>\n", mirror, d.dir, d.archives, shortClaim)
		for _, backend := range []string{"a", "b"} {
			text += fmt.Sprintf("<filestorage %s>\npath %s\n</filestorage>\n", backend, d.file(mirror+"/"+backend))
			testutil.Must(d.t, os.MkdirAll(filepath.Dir(d.file(mirror+"/"+backend)), 0o700))
		}
		text += "</raidstorage>\n"
	}
	testutil.Must(d.t, os.WriteFile(d.dir+"/zeo.conf", []byte(text), 0o600))
}

func (d *twoDatabases) file(backend string) string { return filepath.Join(d.dir, backend, "Data.fs") }

func (d *twoDatabases) empty(backend string) {
	dir := filepath.Dir(d.file(backend))
	testutil.Must(d.t, os.RemoveAll(dir), os.Mkdir(dir, 0o700))
}

func (d *twoDatabases) restore(mirror, backend string) {
	expectOutput(d.t, exitClean, "copied", "restore", d.archives+"/"+mirror, d.file(backend))
}

// contents returns all data files, membership records and archived objects.
func (d *twoDatabases) contents() map[string]string {
	all := make(map[string]string)
	for _, root := range []string{d.dir, d.archives} {
		testutil.Must(d.t, filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error {
			if err != nil || e.IsDir() || root == d.dir && e.Name() != "Data.fs" && e.Name() != "membership.json" {
				return err
			}
			data, err := os.ReadFile(path)
			all[path] = string(data)
			return err
		}))
	}
	return all
}

// wantRefusal checks that a start gives the reason and changes nothing. It returns the message.
func (d *twoDatabases) wantRefusal(reason string, flags ...string) string {
	d.t.Helper()
	before := d.contents()
	ctx, cancel := context.WithTimeout(d.t.Context(), time.Minute)
	defer cancel()
	status, out, errs := runContext(ctx, append([]string{"serve", "-config", d.dir + "/zeo.conf", "-admin", "none"}, flags...)...)
	if status != exitFindings || !strings.Contains(errs, reason) {
		d.t.Fatalf("status %d, want %d with %q\n%s%s", status, exitFindings, reason, out, errs)
	}
	if diff := cmp.Diff(before, d.contents()); diff != "" {
		d.t.Errorf("the refused start has changed files:\n%s", diff)
	}
	return errs
}

// wantServed starts the server, and checks that both mirrors have the first commits.
func (d *twoDatabases) wantServed(flags ...string) {
	d.t.Helper()
	s, stop := serveMachine(d.t, d.dir, flags...)
	defer stop()
	for _, mirror := range twoMirrors {
		wantCommitted(d.t, s.zeo, mirror, 1)
	}
}

func openMirrorClient(t *testing.T, address, mirror string) *zeoclient.Storage {
	t.Helper()
	c, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{address}, Storage: mirror})
	testutil.Must(t, err)
	return c
}

func mirrorRecord(mirror string) []byte { return []byte("cm\nC\n.V" + mirror + "\n.") }

// commitTo creates an object that names its mirror.
func commitTo(t *testing.T, address, mirror string, oid raidstorage.OID) {
	t.Helper()
	c := openMirrorClient(t, address, mirror)
	defer c.Close()
	_, err := storage.Update(t.Context(), c, storage.Meta{}, func(txn storage.Txn) error {
		return txn.Store(t.Context(), oid, 0, mirrorRecord(mirror))
	})
	testutil.Must(t, err)
}

func wantCommitted(t *testing.T, address, mirror string, oid raidstorage.OID) {
	t.Helper()
	c := openMirrorClient(t, address, mirror)
	defer c.Close()
	if r, err := c.LoadBefore(t.Context(), oid, storage.MaxTID); err != nil || string(r.Data) != string(mirrorRecord(mirror)) {
		t.Errorf("object %v of %s is %q (%v)", oid, mirror, r.Data, err)
	}
}

// The restore has failed, and the operator has pasted the next line all the same.
func TestForcedEmptyBackendReplacesNoDatabase(t *testing.T) {
	t.Parallel()
	d := newTwoDatabases(t)
	d.empty("main/a")
	d.wantRefusal("would replace the database in backend b", "-force", "main/a")
	d.wantRefusal("would replace the database in backend b", "-force", "a")
	d.wantServed()
}

func TestSwappedRestoresAreRefused(t *testing.T) {
	t.Parallel()
	d := newTwoDatabases(t)
	d.empty("main/a")
	d.empty("catalog/a")
	d.restore("catalog", "main/a")
	d.restore("main", "catalog/a")
	d.wantRefusal("holds the database of storage catalog", "-force", "main/a,catalog/a")
}

// A lost server is replaced, and the operator forgets its second database.
func TestForgottenRestoreIsRefusedWithACommandThatWorks(t *testing.T) {
	if ranInChild(t) {
		return
	}
	d := newTwoDatabases(t)
	d.dir = t.TempDir() + "/new server"
	d.install()
	d.restore("main", "main/a")
	d.wantRefusal("storage catalog: the start is refused")
	said := d.wantRefusal("To preview a restore of the backup, run: zeoraid restore", "-force", "main/a")
	args, _, _ := strings.Cut(said[strings.LastIndex(said, ": zeoraid restore ")+len(": zeoraid"):], "\n")
	testutil.Shell(t, executable(t)+args+" -yes")
	d.wantServed()
}

func TestEmptyServerStartsOnlyBesideTheArchivesOwner(t *testing.T) {
	t.Parallel()
	d := newTwoDatabases(t)
	original := d.dir
	d.dir = t.TempDir()
	d.install()
	d.wantRefusal("backup offsite holds a database")
	slowly := func(dir string) { // a loaded machine needs time to answer
		text, err := os.ReadFile(dir + "/zeo.conf")
		testutil.Must(t, err, os.WriteFile(dir+"/zeo.conf", []byte(strings.ReplaceAll(string(text), shortClaim, longClaim)), 0o600))
	}
	slowly(original)
	s, _ := serveMachine(t, original)
	for _, mirror := range twoMirrors {
		commitTo(t, s.zeo, mirror, 2)
		awaitCondition(t, "the backup of "+mirror, func() bool {
			status, _, _ := runContext(t.Context(), "backup", "status", "-mirror", mirror, "-admin", s.admin)
			return status == exitClean
		})
	}
	serveMachine(t, d.dir)
}

func TestRevertedVolumeIsReportedWithTheRunThatHasTheRest(t *testing.T) {
	t.Parallel()
	d := newTwoDatabases(t)
	snapshot := t.TempDir()
	testutil.Must(t, os.CopyFS(snapshot, os.DirFS(d.dir)))
	s, stop := serveMachine(t, d.dir)
	commitTo(t, s.zeo, "main", 2)
	stop()
	testutil.Must(t, os.RemoveAll(d.dir), os.CopyFS(d.dir, os.DirFS(snapshot)))
	s, stop = serveMachine(t, d.dir)
	stop()
	hint := regexp.MustCompile(`level=WARN .* restore the backup with -run ([\w-]+)`).FindAllStringSubmatch(s.log.String(), -1)
	if len(hint) != 1 {
		t.Fatalf("want one warning:\n%s", s.log)
	}
	d.empty("main/a")
	expectOutput(t, exitClean, "copied", "restore", "-run", hint[0][1], d.archives+"/main", d.file("main/a"))
	s, _ = serveMachine(t, d.dir, "-force", "main/a")
	wantCommitted(t, s.zeo, "main", 2)
}

// The only current disk is lost. The archive has what the other one lacks.
func TestRefusalsOfferTheBackupBeforeAStaleBackend(t *testing.T) {
	t.Parallel()
	d := newTwoDatabases(t)
	s, stop := serveMachine(t, d.dir)
	expectOutput(t, exitClean, "", "disable", "b", "-mirror", "main", "-admin", s.admin)
	commitTo(t, s.zeo, "main", 2)
	stop()
	d.empty("main/a")
	addKey(t, d.dir+"/zeo.conf", "<raidstorage main>", "open-timeout 1s")
	expectOutput(t, exitFindings, "\nBackup offsite reaches", "serve", "-config", d.dir+"/zeo.conf", "-admin", "none")
	d.wantRefusal("\nBackup offsite reaches", "-force", "main/a")
}

func TestStaleSurvivorDoesNotBecomeTheLatestBackupUnasked(t *testing.T) {
	t.Parallel()
	d := newTwoDatabases(t)
	stale, err := os.ReadFile(d.file("main/b"))
	s, stop := serveMachine(t, d.dir)
	commitTo(t, s.zeo, "main", 2)
	stop()
	d.dir = t.TempDir()
	d.install()
	testutil.Must(t, err, os.WriteFile(d.file("main/b"), stale, 0o600))
	d.restore("catalog", "catalog/a")
	d.wantRefusal("but the backup reaches")
	expectOutput(t, exitClean, "", "backup", "adopt", d.archives+"/main")
	d.wantRefusal("but the backup reaches")
	d.wantServed("-force", "main/b")
}

// Without rule O6: The -force that restores one database also selects a stale backend of another, which
// loses its latest commits. A forced takeover discards commits that a reachable host holds.
func TestUnqualifiedForceSparesAnotherDatabase(t *testing.T) {
	t.Parallel()
	d := newTwoDatabases(t)
	s, stop := serveMachine(t, d.dir)
	expectOutput(t, exitClean, "", "disable", "a", "-mirror", "catalog", "-admin", s.admin)
	commitTo(t, s.zeo, "catalog", 2)
	stop()
	d.wantRefusal("as in -force main/a", "-force", "a")
	s, stop = serveMachine(t, d.dir, "-force", "main/a")
	wantCommitted(t, s.zeo, "catalog", 2)

	// If the name is stale in both mirrors, the hint offers neither.
	expectOutput(t, exitClean, "", "recover", "b", "-wait", "-mirror", "main", "-admin", s.admin)
	expectOutput(t, exitClean, "", "disable", "a", "-mirror", "main", "-admin", s.admin)
	stop()
	d.wantRefusal("Start without -force", "-force", "a")
}

// The operator forces a stale host to lead, although another survivor has more.
func TestForcedTakeoverContinuesWithTheNewestReachableLog(t *testing.T) {
	t.Parallel()
	s := newSite(t, 150, "three")
	addKey(t, s.conf, "<raidstorage 1>", "write-quorum 1")
	addKey(t, s.conf, "<host three>", "priority 2")
	addKey(t, s.conf, "<host two>", "never-lead true")
	three, two, one := s.start("three", nil), s.start("two", nil), s.start("one", nil)
	s.awaitStatus("three", "3 of 3 backends in sync")
	one.stop()
	s.awaitStatus("three", "2 of 3 backends in sync")
	acknowledged := commitOne(t, s.ports["three zeo"], 1)
	two.stop()
	commitOne(t, s.ports["three zeo"], 2) // it is lost with host three
	three.stop()

	s.start("two", nil).awaitLine("zeoraid: host two")
	one = s.start("one", nil)
	s.awaitStatus("one", "could not lead")
	expectOutput(t, exitClean, "now the leader", "switchover", "-force", "-admin", s.ports["one admin"])
	one.awaitLine("zeoraid: ready: zeo")
	wantOne(t, s.ports["one zeo"], 1, acknowledged)
}

func TestForcedTakeoverWithAnEmptyDiskIsRefused(t *testing.T) {
	t.Parallel()
	s := newSite(t, 151)
	one, two := s.start("one", nil), s.start("two", nil)
	s.awaitStatus("one", "2 of 2 backends in sync")
	s.awaitStatus("two", "standing by") // each host knows the other
	one.stop()
	s.awaitStatus("two", "led by two")
	two.awaitLine("zeoraid: ready: zeo")
	tid := commitOne(t, s.ports["two zeo"], 2)
	two.stop()
	testutil.Must(t, os.RemoveAll(s.dir+"/one/blobs"), os.Remove(s.dir+"/one/Data.fs"), os.RemoveAll(s.dir+"/one/Data.fs.index"))
	file, err := filestorage.Open(t.Context(), s.dir+"/one/Data.fs", filestorage.Options{BlobDir: s.dir + "/one/blobs"})
	testutil.Must(t, err)
	testutil.Must(t, file.Close())

	// The flag stops the host, and is not used up.
	for range 2 {
		if err := <-s.start("one", forceOne).ended; err == nil || !strings.Contains(err.Error(), "of-one holds no data") {
			t.Fatalf("the forced host has ended with %v", err)
		}
	}
	s.start("one", nil)
	s.awaitStatus("one", "could not lead")
	expectOutput(t, exitFindings, "of-one holds no data", "switchover", "-force", "-admin", s.ports["one admin"])
	s.start("two", nil)
	s.awaitStatus("two", "led by")
	awaitCommitAfter(t, s.ports["two zeo"], tid-1)
	wantOne(t, s.ports["two zeo"], 2, tid)
}
