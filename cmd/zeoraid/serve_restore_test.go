//go:build long || interop

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// A claim waits 200 intervals for the owner.
const (
	shortClaim = "interval 10ms"
	longClaim  = "interval 200ms"
)

// restoringSection is a backup of the archive in dir with restore-if-missing.
func restoringSection(dir, interval string) string {
	return "<backup main>\nurl " + dir + "\nrestore-if-missing yes\n" + interval + "\n</backup>"
}

// emptyMachine returns a directory with zeo.conf for a mirror of the new disks a and b.
func emptyMachine(t *testing.T, section string) string {
	t.Helper()
	dir := t.TempDir()
	text := "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<raidstorage 1>\n" + section + "\n"
	for _, name := range []string{"a", "b"} {
		text += fmt.Sprintf("<filestorage %s>\npath %s/%[1]s/Data.fs\nblob-dir %[2]s/%[1]s/blobs\n</filestorage>\n", name, dir)
		testutil.Must(t, os.Mkdir(filepath.Join(dir, name), 0o700))
	}
	testutil.Must(t, os.WriteFile(dir+"/zeo.conf", []byte(text+"</raidstorage>\n"), 0o600))
	return dir
}

func serveMachine(t *testing.T, dir string, flags ...string) (s *server, stop func()) {
	t.Helper()
	s, end := startServer(t, append([]string{"serve", "-config", dir + "/zeo.conf", "-admin", "127.0.0.1:0"}, flags...)...)
	return s, func() {
		end()
		if status := s.exitStatus(t); status != exitClean {
			t.Fatalf("exit status %d:\n%s", status, s.log)
		}
	}
}

func awaitArchived(t *testing.T, address string, tid storage.TID) {
	t.Helper()
	awaitBackupStatus(t, address, func(b admin.Backup) bool { return storage.TID(b.RestorableThrough) >= tid })
}

const archivedOID = 10

// lostServer returns an archive whose server has stopped, and the tid of the blob archivedOID.
func lostServer(t *testing.T) (archiveDir string, tid storage.TID) {
	t.Helper()
	archiveDir = t.TempDir() + "/archive"
	expectOutput(t, exitClean, "created", "backup", "init", archiveDir)
	s, stop := serveMachine(t, emptyMachine(t, restoringSection(archiveDir, shortClaim)))
	_, err := storage.Update(t.Context(), client(t, s.zeo), storage.Meta{}, func(txn storage.Txn) error {
		return txn.Store(t.Context(), 0, 0, []byte(storagetest.Pickled("root", archivedOID)))
	})
	testutil.Must(t, err)
	tid = commitOne(t, s.zeo, archivedOID)
	awaitArchived(t, s.admin, tid)
	stop()
	return archiveDir, tid
}

func wantTimelines(t *testing.T, archiveDir string, want int) {
	t.Helper()
	a, err := archive.Open(t.Context(), archive.Dir(archiveDir), archive.Options{})
	testutil.Must(t, err)
	if all, err := a.Timelines(t.Context()); err != nil || len(all) != want {
		t.Errorf("want %d timelines: %+v (%v)", want, all, err)
	}
}

// awaitCommitAfter waits for the commit that lets the clients of a lost server back in.
func awaitCommitAfter(t *testing.T, address string, lost storage.TID) {
	t.Helper()
	awaitCondition(t, "a commit after "+lost.String(), func() bool {
		c, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{address}})
		if err != nil {
			return false // a standby listens only once it follows the leader
		}
		defer c.Close()
		last, _ := c.LastTID(t.Context())
		return last > lost
	})
}

func TestEmptyServerRestoresItselfAndContinuesTheArchive(t *testing.T) {
	t.Parallel()
	archiveDir, tid := lostServer(t)
	lost := storage.TIDFromTime(time.Now())
	for oid := range raidstorage.OID(2) { // the replacement is lost too
		dir := emptyMachine(t, restoringSection(archiveDir, shortClaim))
		s, stop := serveMachine(t, dir)
		wantOne(t, s.zeo, archivedOID+oid, tid)
		awaitCommitAfter(t, s.zeo, lost)
		if oids, err := client(t, s.zeo).NewOIDs(t.Context(), 1); err != nil || oids[0] < limits.OIDGap {
			t.Errorf("new oids %v (%v) may be held by clients of the lost server", oids, err)
		}
		tid = commitOne(t, s.zeo, archivedOID+oid+1)
		awaitArchived(t, s.admin, tid)
		stop()
		lost = tid
	}
	wantTimelines(t, archiveDir, 1)
}
