//go:build long

package main

import (
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// tryCommit stores a new object, and returns the error of the commit.
func tryCommit(t *testing.T, address string, oid storage.OID) error {
	t.Helper()
	_, err := storage.Update(t.Context(), client(t, address), storage.Meta{}, func(txn storage.Txn) error {
		return txn.Store(t.Context(), oid, 0, []byte(storagetest.Pickled("new")))
	})
	return err
}

func TestReplacedServerRefusesCommitsUntilAnOperatorDecides(t *testing.T) {
	t.Parallel()
	archiveDir := t.TempDir() + "/archive"
	expectOutput(t, exitClean, "created", "backup", "init", archiveDir)
	section := restoringSection(archiveDir, shortClaim)
	former := emptyMachine(t, section)
	s, stop := serveMachine(t, former)
	tid := commitOne(t, s.zeo, 0)
	awaitArchived(t, s.admin, tid)
	stop()
	successor, stopSuccessor := serveMachine(t, emptyMachine(t, section))
	awaitArchived(t, successor.admin, commitOne(t, successor.zeo, 1))
	stopSuccessor()

	testutil.Must(t, os.Rename(archiveDir, archiveDir+".unmounted"))
	s, stop = serveMachine(t, former)
	if err := tryCommit(t, s.zeo, 2); err != nil {
		t.Errorf("an unreadable archive blocks commits: %v", err)
	}
	stop()
	testutil.Must(t, os.Rename(archiveDir+".unmounted", archiveDir))

	s, _ = serveMachine(t, former)
	if err := tryCommit(t, s.zeo, 3); err == nil || !strings.Contains(err.Error(), "has been replaced") {
		t.Fatalf("a commit on the replaced server returned %v", err)
	}
	wantOne(t, s.zeo, 0, tid)
	expectOutput(t, exitFindings, "has been replaced", "status", "-admin", s.admin)
	awaitBackupStatus(t, s.admin, func(b admin.Backup) bool { return strings.Contains(b.Hint, "zeoraid backup adopt") })
	expectOutput(t, exitClean, "", "backup", "adopt", archiveDir)
	awaitCondition(t, "a commit after the adoption", func() bool { return tryCommit(t, s.zeo, 3) == nil })
	awaitArchived(t, s.admin, commitOne(t, s.zeo, 4))
}
