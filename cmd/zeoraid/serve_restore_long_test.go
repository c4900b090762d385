//go:build long || interop

package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// wantRefusedStart checks that the server gives the reason, and creates neither a database nor a record.
func wantRefusedStart(t *testing.T, dir, reason string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if status, out, errs := runContext(ctx, "serve", "-config", dir+"/zeo.conf", "-admin", "none"); status != exitFindings || !strings.Contains(errs, reason) {
		t.Fatalf("status %d, want %d with %q\n%s%s", status, exitFindings, reason, out, errs)
	}
	for _, name := range []string{"a/Data.fs", "b/Data.fs", "1-state/membership.json"} {
		if _, err := os.Stat(filepath.Join(dir, name)); err == nil {
			t.Errorf("the refused start has created %s", name)
		}
	}
}

func TestRestoreIfMissingResumesAfterItsCopyWasComplete(t *testing.T) {
	t.Parallel()
	archiveDir, tid := lostServer(t)
	dir := emptyMachine(t, restoringSection(archiveDir, shortClaim))
	file := dir + "/a/Data.fs"
	expectOutput(t, exitClean, "copied", "restore", "-blob-dir", dir+"/a/blobs", archiveDir, file)
	testutil.Must(t, os.Rename(file, file+".partial"), os.WriteFile(file+".partial.blob-dir", []byte(dir+"/a/blobs"), 0o600), os.WriteFile(file, []byte("FS30"), 0o600))
	s, _ := serveMachine(t, dir)
	wantOne(t, s.zeo, archivedOID, tid)
}

// Without rule B14: A copy of an idle server takes its archive, at once or at its next outage.
// Clients are let back in, onto a stale replica. A leader with a new disk overrules the state that
// an operator restored on another host. After a crash, half a database is served.
func TestRestoreIfMissingLeavesARunningServerItsArchive(t *testing.T) {
	t.Parallel()
	archiveDir := t.TempDir() + "/archive"
	expectOutput(t, exitClean, "created", "backup", "init", archiveDir)
	section := restoringSection(archiveDir, longClaim)
	s, stop := serveMachine(t, emptyMachine(t, section))
	awaitArchived(t, s.admin, commitOne(t, s.zeo, 0))
	staging := emptyMachine(t, section)
	wantRefusedStart(t, staging, "still runs")
	awaitArchived(t, s.admin, commitOne(t, s.zeo, 1))
	stop()
	wantRefusedStart(t, staging, "at an earlier start") // its supervisor restarts it during an outage
}

func TestServerWithoutItsKeyFileKeepsItsArchive(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	expectOutput(t, exitClean, "created", "backup", "init", dir+"/archive", "-key-file", dir+"/key")
	owner := emptyMachine(t, restoringSection(dir+"/archive", longClaim+"\nkey-file "+dir+"/key"))
	s, stop := serveMachine(t, owner)
	awaitArchived(t, s.admin, commitOne(t, s.zeo, 0))
	stop()
	testutil.Must(t, os.Rename(dir+"/key", dir+"/copied"))
	serveMachine(t, owner)
	wantRefusedStart(t, emptyMachine(t, restoringSection(dir+"/archive", "key-file "+dir+"/copied")), "still runs")
}

func TestRefusalForOneMirrorLeavesTheOtherArchiveAlone(t *testing.T) {
	t.Parallel()
	archiveDir, _ := lostServer(t)
	dir := emptyMachine(t, restoringSection(archiveDir, shortClaim))
	addKey(t, dir+"/zeo.conf", "</raidstorage>", "<raidstorage 2>\n"+restoringSection(archiveDir+".unmounted", "")+
		"\n<filestorage a>\npath "+t.TempDir()+"/Data.fs\n</filestorage>\n</raidstorage>")
	wantRefusedStart(t, dir, "storage 2: restore-if-missing")

	// Both sections are named main.
	expectOutput(t, exitUnknown, "2/main", "backup", "verify", "-config", dir+"/zeo.conf", "main")
	expectOutput(t, exitClean, "verified", "backup", "verify", "-config", dir+"/zeo.conf", "1/main")
}

func TestRestoredBackendFollowsTheUmask(t *testing.T) {
	if ranInChild(t) {
		return
	}
	archiveDir, _ := lostServer(t)
	dir := emptyMachine(t, restoringSection(archiveDir, shortClaim))
	addKey(t, dir+"/zeo.conf", "</raidstorage>", "<runner>\numask 007\n</runner>")
	cmd, out, log := start(t, executable(t), "serve", "-config", dir+"/zeo.conf", "-admin", "127.0.0.1:0")
	(&server{log: log, exit: make(chan int, 1)}).await(t, out)
	defer signalAndWait(t, cmd, syscall.SIGTERM)
	for path, want := range map[string]os.FileMode{"/a/Data.fs": 0o660, "/a/blobs": 0o770} {
		info, err := os.Stat(dir + path)
		if testutil.Must(t, err); info.Mode().Perm() != want {
			t.Errorf("%s has mode %v, want %v", path, info.Mode().Perm(), want)
		}
	}
}

func TestRestoreIfMissingNeverStartsEmpty(t *testing.T) {
	t.Parallel()
	for reason, harm := range map[string]func(archiveDir, dir string) error{
		"the backup cannot be read": func(archiveDir, _ string) error { return os.Rename(archiveDir, archiveDir+".unmounted") },
		"blobs are missing":         func(archiveDir, _ string) error { return os.RemoveAll(archiveDir + "/blobs") },
		"no complete base":          func(archiveDir, _ string) error { return os.RemoveAll(archiveDir + "/base") },
		"mount its disk":            func(_, dir string) error { return os.Remove(dir + "/b") },
		"is not empty":              func(_, dir string) error { return os.MkdirAll(dir+"/b/blobs/0x00", 0o700) },
	} {
		t.Run(reason, func(t *testing.T) {
			t.Parallel()
			archiveDir, _ := lostServer(t)
			dir := emptyMachine(t, restoringSection(archiveDir, shortClaim))
			testutil.Must(t, harm(archiveDir, dir))
			wantRefusedStart(t, dir, reason)
		})
	}
}

func TestRestoreIfMissingDoesNotTakeAnUnmountedDiskForALoss(t *testing.T) {
	t.Parallel()
	archiveDir, tid := lostServer(t)
	dir := emptyMachine(t, restoringSection(archiveDir, shortClaim))

	// Repeat the last run as that of a server with a disk at dir/b.
	expectOutput(t, exitClean, "copied", "restore", "-blob-dir", dir+"/former-blobs", archiveDir, dir+"/former.fs")
	expectOutput(t, exitClean, "", "backup", "adopt", archiveDir)
	former, err := filestorage.Open(t.Context(), dir+"/former.fs", filestorage.Options{BlobDir: dir + "/former-blobs"})
	testutil.Must(t, err)
	archiver, err := archive.NewArchiver(archive.Dir(archiveDir), archive.Config{Interval: 10 * time.Millisecond, Replaceable: true,
		Mounts: []string{dir + "/b"}, FlushTimeout: time.Minute})
	testutil.Must(t, err)
	stopped, cancel := context.WithCancel(t.Context())
	cancel()
	testutil.Must(t, archiver.Run(stopped, archive.Source{Storage: former, ID: "former"}), former.Close())

	wantRefusedStart(t, dir, "nothing is mounted at")
	expectOutput(t, exitClean, "", "backup", "adopt", archiveDir)
	s, stop := serveMachine(t, dir)
	wantOne(t, s.zeo, archivedOID, tid)
	awaitCondition(t, "both backends are in sync", func() bool { // until then b is new, and may be created
		_, out, _ := runContext(t.Context(), "status", "-admin", s.admin)
		return strings.Contains(strings.ToLower(out), "optimal")
	})
	stop()

	// With its membership record, the machine waits for its disks.
	for _, disk := range []string{dir + "/a", dir + "/b"} {
		testutil.Must(t, os.Rename(disk, disk+".unmounted"), os.Mkdir(disk, 0o700))
	}
	addKey(t, dir+"/zeo.conf", "<raidstorage 1>", "open-timeout 1s")
	expectOutput(t, exitFindings, "not restoring", "serve", "-config", dir+"/zeo.conf", "-admin", "none")
	if files, _ := filepath.Glob(dir + "/[ab]/Data.fs*"); len(files) > 0 {
		t.Errorf("the start has created %v", files)
	}
}

// The second backend is stale, or an operator has restored an earlier state into it.
func TestSurvivingBackendIsNeitherOverwrittenNorServedUnasked(t *testing.T) {
	t.Parallel()
	archiveDir := t.TempDir() + "/archive"
	expectOutput(t, exitClean, "created", "backup", "init", archiveDir)
	section := restoringSection(archiveDir, shortClaim)
	s, stop := serveMachine(t, emptyMachine(t, section))
	kept := commitOne(t, s.zeo, 0)
	awaitArchived(t, s.admin, kept)
	awaitArchived(t, s.admin, commitOne(t, s.zeo, 1))
	stop()
	dir := emptyMachine(t, section)
	expectOutput(t, exitClean, "copied", "restore", "-at", kept.String(), "-blob-dir", dir+"/b/blobs", archiveDir, dir+"/b/Data.fs")
	serve := []string{"serve", "-config", dir + "/zeo.conf", "-admin", "none"}
	expectOutput(t, exitFindings, "backend b ends at "+kept.String(), serve...)
	expectOutput(t, exitFindings, "only backend b has data", append(serve, "-force", "a")...)
	addKey(t, dir+"/zeo.conf", "<filestorage b>", "role async")
	expectOutput(t, exitFindings, "only backend b has data", serve...)
	s, _ = serveMachine(t, dir, "-force", "b")
	wantOne(t, s.zeo, 0, kept)
	if _, err := client(t, s.zeo).LoadBefore(t.Context(), 1, storage.MaxTID); err == nil {
		t.Error("the server has restored the later commit")
	}
}

func TestOnlyOneBackupRestoresIfMissing(t *testing.T) {
	t.Parallel()
	archives := t.TempDir()
	second := strings.Replace(restoringSection(archives+"/2", ""), "<backup main>", "<backup c>", 1)
	dir := emptyMachine(t, restoringSection(archives+"/1", "")+"\n"+second)
	expectOutput(t, exitUnknown, "only one <backup>", "serve", "-config", dir+"/zeo.conf")
}

// The runbook for a lost server, followed by a return to an earlier time, which is then taken back.
func TestStoppedServerIsReplacedRestoredAndTakenBack(t *testing.T) {
	if ranInChild(t) {
		return
	}
	const serve, restore = "zeoraid serve -config etc/zeoraid.conf", "zeoraid restore -config etc/zeoraid.conf"
	replaceLostServer(t, 1, []string{restore + " -yes", serve}, []string{restore + " -at 10:41", restore + " -at 10:41 -yes", serve},
		[]string{restore + " -from 1/second", restore + " -from var/filestorage/Data.fs.tr0 -yes", serve})
}

func TestReleasedRunbookReplacesALostServer(t *testing.T) {
	if ranInChild(t) {
		return
	}
	const force = "zeoraid serve -config etc/zeoraid.conf -force 1/first"
	// The server cannot know where these files have come from, so they begin a timeline.
	replaceLostServer(t, 2, []string{
		"mkdir -p var/filestorage var/second",
		"zeoraid restore -config etc/zeoraid.conf -blob-dir var/blobstorage offsite var/filestorage/Data.fs",
		"zeoraid backup adopt -config etc/zeoraid.conf offsite", force,
	}, []string{
		"mkdir var/before", "mv var/filestorage/Data.fs var/blobstorage var/before",
		"zeoraid restore -at 10:41 -blob-dir var/blobstorage /mnt/backup/plone var/filestorage/Data.fs", force,
	}, []string{"zeoraid restore -config etc/zeoraid.conf -from Data.fs.tr0 -yes", force})
}

func replaceLostServer(t *testing.T, timelines int, runbook, again, back []string) {
	archiveDir, tid := lostServer(t)
	lost, dir := storage.TIDFromTime(time.Now()), t.TempDir()
	t.Chdir(dir)
	conf := fmt.Sprintf("<zeo>\naddress 127.0.0.1:0\n</zeo>\n<raidstorage 1>\n<backup offsite>\nurl %[2]s\ninterval 10ms\n</backup>\n"+
		"<filestorage first>\npath %[1]s/var/filestorage/Data.fs\nblob-dir %[1]s/var/blobstorage\n</filestorage>\n"+
		"<filestorage second>\npath %[1]s/var/second/Data.fs\nblob-dir %[1]s/var/second/blobs\n</filestorage>\n</raidstorage>\n", dir, archiveDir)
	testutil.Must(t, os.Mkdir("etc", 0o700), os.WriteFile("etc/zeoraid.conf", []byte(conf), 0o600))
	serve := func(args []string, check func(*server)) {
		s, end := startServer(t, append(args, "-admin", "127.0.0.1:0")...)
		runExpecting(t, 0, "", "recover", "second", "-wait", "-admin", s.admin)
		check(s)
		end()
		s.exitStatus(t)
	}
	typeAll := func(commands []string, check func(*server)) {
		for _, command := range commands {
			words := strings.Fields(strings.NewReplacer("/mnt/backup/plone", archiveDir, "10:41", tid.String(), " &&", "").Replace(command))
			if words[0] != "zeoraid" {
				testutil.Shell(t, strings.Join(words, " "))
			} else if words[1] == "serve" {
				serve(words[1:], check)
			} else {
				runExpecting(t, 0, "", words[1:]...)
			}
		}
	}
	typeAll(runbook, func(s *server) {
		wantOne(t, s.zeo, archivedOID, tid)
		awaitCommitAfter(t, s.zeo, lost)
		awaitArchived(t, s.admin, commitOne(t, s.zeo, 1))
	})
	wantTimelines(t, archiveDir, timelines)
	serve([]string{"serve", "-config", "etc/zeoraid.conf"}, func(*server) {})
	typeAll(again, func(s *server) {
		if _, err := client(t, s.zeo).LoadBefore(t.Context(), 1, storage.MaxTID); err == nil {
			t.Error("the second restore was ignored")
		}
	})
	typeAll(back, func(s *server) {
		if _, err := client(t, s.zeo).LoadBefore(t.Context(), 1, storage.MaxTID); err != nil {
			t.Errorf("the restore was not taken back: %v", err)
		}
	})
}

// emptyCluster returns a new cluster of two hosts, of which one is preferred.
func emptyCluster(t *testing.T, n int, archiveDir string) *site {
	s := newSite(t, n)
	addKey(t, s.conf, "<raidstorage 1>", restoringSection(archiveDir, shortClaim))
	addKey(t, s.conf, "<host one>", "priority 2")
	return s
}

func TestEmptyClusterRestoresItself(t *testing.T) {
	t.Parallel()
	archiveDir, tid := lostServer(t)
	lost := storage.TIDFromTime(time.Now())
	s := emptyCluster(t, 141, archiveDir)

	awaitLog := func(text string, hosts ...*runningHost) {
		logged := func(h *runningHost) bool { return strings.Contains(h.log.String(), text) }
		awaitCondition(t, "the log message "+text, func() bool { return slices.ContainsFunc(hosts, logged) })
	}

	// An absent host may have the data. Without the archive, leaders then create empty files on each other.
	testutil.Must(t, os.Rename(archiveDir, archiveDir+".away"))
	one := s.start("one", nil)
	awaitLog("cannot determine whether backend of-two is empty", one)
	two := s.start("two", nil)
	awaitLog("the backup cannot be read", one, two)
	testutil.Must(t, os.Rename(archiveDir+".away", archiveDir))

	s.awaitStatus("one", "2 of 2 backends in sync")
	for _, host := range []string{"one", "two"} {
		awaitCommitAfter(t, s.ports[host+" zeo"], lost)
		wantOne(t, s.ports[host+" zeo"], archivedOID, tid)
	}
	awaitArchived(t, s.ports["one admin"], commitOne(t, s.ports["two zeo"], 1))
	wantTimelines(t, archiveDir, 1)
}

func TestLeaderWithAnEmptyDiskUsesTheDataOfAnotherHost(t *testing.T) {
	t.Parallel()
	archiveDir, tid := lostServer(t)
	s := emptyCluster(t, 142, archiveDir)
	expectOutput(t, exitClean, "copied", "restore", "-blob-dir", s.dir+"/two/blobs", archiveDir, s.dir+"/two/Data.fs")
	addKey(t, s.conf, "<host two>", "never-lead true")
	// A resync fills an empty file, and a restore replaces it.
	file, empty := s.dir+"/one/Data.fs", s.dir+"/empty.fs"
	testutil.Must(t, os.WriteFile(empty, []byte("FS30"), 0o600), os.Link(empty, file))
	s.start("two", nil)
	s.start("one", nil)
	s.awaitStatus("one", "2 of 2 backends in sync")
	awaitCommitAfter(t, s.ports["one zeo"], tid)
	wantOne(t, s.ports["one zeo"], archivedOID, tid)
	if readText(t, empty) == "FS30" {
		t.Error("the leader has restored the backup")
	}
}

func TestHostWithoutRestoreIfMissingDoesNotStartTheClusterEmpty(t *testing.T) {
	t.Parallel()
	s := newSite(t, 143)
	text, err := os.ReadFile(s.conf)
	stale := *s
	stale.conf = s.dir + "/two.conf"
	testutil.Must(t, err, os.WriteFile(stale.conf, text, 0o600))
	addKey(t, s.conf, "<raidstorage 1>", restoringSection(t.TempDir()+"/unmounted", shortClaim))
	one := s.start("one", nil)
	awaitCondition(t, "the first attempt to lead", func() bool { return strings.Contains(one.log.String(), "cannot determine") })
	two := stale.start("two", nil)
	awaitCondition(t, "the refusal", func() bool { return strings.Contains(two.log.String(), "host one has restore-if-missing") })
	one.stop()
	two.stop()
	last, err := s.election.Last(t.Context())
	testutil.Must(t, err, s.election.Wait(t.Context()))
	term, err := s.election.Take(t.Context(), cluster.Host{Name: "observer"}, last.Term)
	testutil.Must(t, err)
	if record, err := term.Register("1").Load(t.Context()); err != nil || record.Epoch != 0 {
		t.Errorf("the cluster has started empty: %+v, %v", record, err)
	}
}

func TestForcedTakeoverDoesNotServeLessThanTheArchive(t *testing.T) {
	t.Parallel()
	archiveDir, tid := lostServer(t)
	s := emptyCluster(t, 144, archiveDir)
	expectOutput(t, exitClean, "copied", "restore", "-at", (tid - 1).String(), "-blob-dir", s.dir+"/one/blobs", archiveDir, s.dir+"/one/Data.fs")
	one := s.start("one", nil)
	awaitCondition(t, "the first attempt to lead", func() bool { return strings.Contains(one.log.String(), "cannot determine") })
	ctx, cancel := context.WithCancel(t.Context())
	var command sync.WaitGroup
	defer command.Wait()
	defer cancel()
	command.Go(func() { runContext(ctx, "switchover", "-force", "-admin", s.ports["one admin"]) })
	awaitCondition(t, "the refusal", func() bool { return strings.Contains(one.log.String(), "but the backup reaches") })
}
