//go:build long

package main

import (
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestManualRestoresBehindAPackAndTakesThatBack(t *testing.T) {
	t.Parallel()
	s := newDamagedSite(t)
	s.do("pack", "-to", minuteTID(50).String())
	s.follow(manual.Find(t, "guide/restore.md", "1. Preview the restore > zeoraid restore"))
	s.wantFolder(false)
	result := s.follow(manual.Find(t, "guide/restore.md", "2. Apply the restore > zeoraid restore"))
	awaitCommitAfter(t, s.server.zeo, s.last)
	s.wantFolder(true)
	s.checkTheResult()

	saved := s.dir + "/var/first/Data.fs.tr0"
	if out := s.do("restore", "-from", saved); !strings.Contains(out, "restores  saved history "+saved) {
		t.Errorf("the saved history cannot be selected:\n%s", out)
	}
	back := manual.Find(t, "guide/restore.md", "-at 040c5ed2a1b2c3d4")
	if !strings.HasSuffix(result, s.local(back.Text)) {
		t.Errorf("the manual does not continue with the printed command:\n%s", result)
	}
	preview := s.follow(back)
	if !strings.Contains(preview, "another history") {
		t.Errorf("the preview lacks the warning that the manual announces:\n%s", preview)
	}
	s.confirm(preview)
	s.wantFolder(false)
}

func TestManualReplacesALostServer(t *testing.T) {
	t.Parallel()
	s := newDamagedSite(t)
	last := commitOne(t, s.server.zeo, 20)
	s.stop()
	testutil.Must(t, os.RemoveAll(s.dir+"/var"), os.Mkdir(s.dir+"/var", 0o700))
	s.follow(manual.Find(t, "guide/restore.md", "2. Preview the replacement > zeoraid restore"))
	s.follow(manual.Find(t, "guide/restore.md", "3. Download the database > zeoraid restore"))
	s.start()
	wantOne(t, s.server.zeo, 20, last)
	s.checkTheResult()
	if log := s.server.log.String(); strings.Contains(log, "forced") || strings.Contains(log, "previous owner still runs") {
		t.Errorf("the restored server reports a forced start, or repeats the command's question:\n%s", log)
	}
}

func TestManualRestoresAutomaticallyAndReturnsToTheOldServer(t *testing.T) {
	t.Parallel()
	s := newDamagedSite(t)
	s.stop()
	testutil.Must(t, os.Rename(s.dir+"/var", s.dir+"/old"), os.MkdirAll(s.dir+"/var/first", 0o700), os.Mkdir(s.dir+"/var/second", 0o700))
	s.start()
	awaitArchived(t, s.server.admin, commitOne(t, s.server.zeo, 20))
	s.wantFolder(false)
	s.stop()
	if log := s.server.log.String(); !strings.Contains(log, "restored from the backup") {
		t.Errorf("the log does not record the restore:\n%s", log)
	}

	testutil.Must(t, os.RemoveAll(s.dir+"/var"), os.Rename(s.dir+"/old", s.dir+"/var"))
	s.start()
	if err := tryCommit(t, s.server.zeo, 20); err == nil {
		t.Error("the replaced server accepts a commit")
	}
	expectOutput(t, exitFindings, "has been replaced", "status", "-admin", s.server.admin)
	s.follow(manual.Find(t, "guide/restore.md", "If the old server returns > zeoraid backup adopt").WithoutOutput())
	awaitCondition(t, "a commit after the adoption", func() bool { return tryCommit(t, s.server.zeo, 20) == nil })
}
