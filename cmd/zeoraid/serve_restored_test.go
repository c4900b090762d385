//go:build long

package main

import (
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// Without rule O4: An operator restores B1 to the time before an accident, and the supervisor starts
// the server. B1 is resynced, which undoes hours of restoring. On a new machine, the restore is
// interrupted, and the server creates an empty database beside it.
func TestOrdinaryStartLeavesARestoreAlone(t *testing.T) {
	t.Parallel()
	archiveDir, tid := lostServer(t)
	dir := emptyMachine(t, "open-timeout 1s")
	file := dir + "/a/Data.fs"
	testutil.Must(t, os.WriteFile(file+".partial", []byte("FS30"), 0o600))
	for _, force := range [][]string{nil, {"-force", "a"}} {
		status, _, errs := runContext(t.Context(), append([]string{"serve", "-config", dir + "/zeo.conf", "-admin", "none"}, force...)...)
		if _, err := os.Stat(file); status == exitClean || err == nil || !strings.Contains(errs, "unfinished restore") {
			t.Fatalf("a first start %v beside an unfinished restore: status %d, %v\n%s", force, status, err, errs)
		}
	}
	restore := func() {
		testutil.Must(t, os.RemoveAll(dir+"/a"), os.Mkdir(dir+"/a", 0o700))
		expectOutput(t, exitClean, "copied", "restore", "-at", tid.String(), "-blob-dir", dir+"/a/blobs", archiveDir, file)
	}

	restore() // as a new site
	s, stop := serveMachine(t, dir)
	awaitStatusText(t, s, exitClean, "optimal")
	commitOne(t, s.zeo, archivedOID+1)
	stop()

	restore()
	s, stop = serveMachine(t, dir)
	awaitStatusText(t, s, 2, "restored to an earlier time")
	if _, out, _ := runContext(t.Context(), "status", "-json", "-admin", s.admin); !strings.Contains(out, "only to overwrite this backend") {
		t.Errorf("the hint does not say that recover undoes the restore:\n%s", out)
	}
	stop()

	s, _ = serveMachine(t, dir, "-force", "a")
	awaitStatusText(t, s, exitClean, "optimal")
	if _, err := client(t, s.zeo).OpenBlob(t.Context(), archivedOID, tid); err != nil {
		t.Error(err)
	}
	commitOne(t, s.zeo, archivedOID+1) // conflicts if the later commit is back
}

// Without rule O9: The volume with B1 and the state directory returns to yesterday's snapshot. B2 looks
// as if another program had written to it, so B1 is resynced, and the mirror reports no problem.
func TestRestoredVolumeWarnsUntilAcknowledged(t *testing.T) {
	t.Parallel()
	dir, snapshot := emptyMachine(t, ""), t.TempDir()
	s, stop := serveMachine(t, dir)
	tid := commitOne(t, s.zeo, 1)
	stop()
	testutil.Must(t, os.CopyFS(snapshot, os.DirFS(dir)))
	s, stop = serveMachine(t, dir)
	commitOne(t, s.zeo, 2)
	stop()
	for _, name := range []string{"/a", "/1-state"} {
		testutil.Must(t, os.RemoveAll(dir+name), os.Rename(snapshot+name, dir+name))
	}
	for _, acknowledge := range []bool{false, true} {
		s, stop = serveMachine(t, dir)
		awaitStatusText(t, s, 1, "older state")
		// Status does not wait for the log, which may be on a hung disk.
		awaitCondition(t, "a logged hint that rewinds to the snapshot", func() bool {
			return strings.Contains(s.log.String(), "zeoraid rewind -to "+tid.String())
		})
		if acknowledge {
			expectOutput(t, exitClean, "in sync", "recover", "-admin", s.admin, "-wait", "a")
		}
		stop()
	}
	s, _ = serveMachine(t, dir)
	awaitStatusText(t, s, exitClean, "optimal")
}

func TestRefusedStartOffersThePreviewOfARecovery(t *testing.T) {
	t.Parallel()
	dir := emptyMachine(t, "open-timeout 1m")
	s, stop := serveMachine(t, dir)
	commitOne(t, s.zeo, 0)
	awaitStatusText(t, s, exitClean, "optimal")
	expectOutput(t, exitClean, "disabled", "disable", "-admin", s.admin, "a")
	commitOne(t, s.zeo, 1)
	stop()
	conf, err := os.ReadFile(dir + "/zeo.conf")
	impatient := strings.Replace(string(conf), "open-timeout 1m", "open-timeout 2s", 1)
	testutil.Must(t, err, os.WriteFile(dir+"/zeo.conf", []byte(impatient), 0o600), os.Remove(dir+"/b/Data.fs"))
	awaitCondition(t, "the hint", func() bool { // on a busy machine, the other backend may time out too
		status, _, errs := runContext(t.Context(), "serve", "-config", dir+"/zeo.conf", "-admin", "none")
		t.Logf("status %d\n%s", status, errs)
		return status != exitClean && strings.Contains(errs, "preview a recovery, run: zeoraid restore")
	})
}
